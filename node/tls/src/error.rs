//! Errors of certificates and keys. Each message is one sentence that names the file.

use std::{error::Error, fmt, io, path::PathBuf};

#[derive(Debug)]
pub enum TlsError {
    Unreadable {
        file: PathBuf,
        error: io::Error,
    },
    /// A PEM block in the file cannot be decoded. The parser's error is left out, because it quotes
    /// the file and so may contain a private key.
    Pem {
        file: PathBuf,
    },
    Der {
        file: PathBuf,
    },
    Pfx {
        file: PathBuf,
    },
    NoCertificate {
        file: PathBuf,
    },
    /// The certificate is not X.509, or has content that TLS cannot use.
    Certificate {
        file: PathBuf,
    },
    NoKey {
        file: PathBuf,
    },
    KeyEncrypted {
        file: PathBuf,
    },
    /// A key of a kind that TLS cannot use.
    Key {
        file: PathBuf,
    },
    /// The key that signs assertions for an issuer is not an RSA key.
    NotRsa {
        file: PathBuf,
    },
    /// The file has no revocation list, or one that cannot be used.
    RevocationList {
        file: PathBuf,
    },
    NoListOfRoot {
        file: PathBuf,
    },
    KeyMismatch {
        key: PathBuf,
        certificate: PathBuf,
    },
    Expired {
        file: PathBuf,
        /// The expiry, in the form `2026-01-31 12:00:00 UTC`.
        on: String,
    },
    NotYetValid {
        file: PathBuf,
        /// The start of validity, in the form `2026-01-31 12:00:00 UTC`.
        from: String,
    },
    /// A CA has issued a certificate without the name that was ordered.
    OtherName {
        name: String,
    },
    /// No suite of TLS 1.2 in `ciphers` can be used with the key of this certificate.
    NoCipher {
        certificate: String,
        /// The type of the certificate's key, `ECDSA` or `RSA`, as the names of cipher suites spell
        /// it.
        kind: &'static str,
    },
    /// A listener with TLS lists no certificate.
    NoCertificates,
    /// `client_auth` without `client_ca`: nothing could check the callers' certificates.
    NoClientCa,
    /// The TLS server name is neither a DNS name nor an IP address that a certificate could carry.
    ServerName {
        name: String,
    },
    /// Any other error of rustls.
    Refused(rustls::Error),
}

impl From<rustls::Error> for TlsError {
    fn from(error: rustls::Error) -> Self {
        Self::Refused(error)
    }
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable { file, error } => {
                write!(f, "cannot read `{}`: {error}", file.display())
            }
            Self::Pem { file } => {
                write!(
                    f,
                    "`{}` is not valid PEM: expected base64 between a BEGIN line and an END line, \
                     each followed by a line break",
                    file.display()
                )
            }
            Self::Der { file } => write!(
                f,
                "`{}` is in DER format, not PEM; convert it with `openssl x509 -inform der` or \
                 `openssl pkey -inform der`",
                file.display()
            ),
            Self::Pfx { file } => write!(
                f,
                "`{}` is in PFX (PKCS #12) format, not PEM; convert it with `openssl pkcs12 \
                 -nodes`",
                file.display()
            ),
            Self::NoCertificate { file } => {
                write!(f, "no certificate found in `{}`", file.display())
            }
            Self::Certificate { file } => {
                write!(f, "cannot parse a certificate in `{}`", file.display())
            }
            Self::NoKey { file } => write!(f, "no private key found in `{}`", file.display()),
            Self::KeyEncrypted { file } => write!(
                f,
                "private key `{}` is encrypted; use an unencrypted key",
                file.display()
            ),
            Self::Key { file } => write!(
                f,
                "private key `{}` has a key type that is not supported for TLS",
                file.display()
            ),
            Self::KeyMismatch { key, certificate } => {
                write!(
                    f,
                    "private key `{}` does not match certificate `{}`",
                    key.display(),
                    certificate.display()
                )
            }
            Self::Expired { file, on } => {
                write!(f, "certificate `{}` expired on {on}", file.display())
            }
            Self::NotYetValid { file, from } => write!(
                f,
                "certificate `{}` is not valid before {from}",
                file.display()
            ),
            Self::OtherName { name } => write!(f, "the certificate is not valid for `{name}`"),
            Self::NoCipher { certificate, kind } => {
                write!(
                    f,
                    "no TLS 1.2 cipher suite in `ciphers` matches the key of certificate \
                     `{certificate}`; add a suite with {kind} in its name"
                )
            }
            Self::NoCertificates => f.write_str("a TLS listener requires at least one certificate"),
            Self::NotRsa { file } => {
                write!(
                    f,
                    "cannot use `{}`: `client_certificate` requires an RSA key; generate one with \
                     `openssl req -x509 -newkey rsa:2048 -nodes`",
                    file.display()
                )
            }
            Self::RevocationList { file } => write!(
                f,
                "`{}` must contain complete version 2 CRLs in PEM or DER format; generate them \
                 with `openssl ca -gencrl` and `crlnumber` set",
                file.display()
            ),
            Self::NoListOfRoot { file } => {
                write!(
                    f,
                    "`{}` contains no CRL signed by a CA in `client_ca`, so all callers would be \
                     rejected; add a CRL for each CA",
                    file.display()
                )
            }
            Self::NoClientCa => f.write_str(
                "`client_auth` requires `client_ca`, the CAs used to verify client certificates",
            ),
            Self::ServerName { name } => {
                write!(f, "invalid TLS server name {name:?}")
            }
            Self::Refused(error) => write!(f, "{error}"),
        }
    }
}

impl Error for TlsError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Unreadable { error, .. } => Some(error),
            Self::Refused(error) => Some(error),
            _ => None,
        }
    }
}
