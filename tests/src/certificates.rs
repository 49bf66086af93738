//! Temporary certificates in a temporary folder, and TLS clients and servers that use them.

use crate::{caller::Caller, net::TcpStream, wait::within};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig, crypto::aws_lc_rs::default_provider,
    server::WebPkiClientVerifier,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject};
use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    folder: tempfile::TempDir,
}

/// The files of a certificate and its key.
#[derive(Clone, Debug)]
pub struct Files {
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl Files {
    /// Returns the paths of the certificate and its key as a TOML table for a configuration.
    pub fn toml(&self) -> String {
        format!("{{ cert = {:?}, key = {:?} }}", self.cert, self.key)
    }
}

impl Authority {
    #[expect(clippy::new_without_default, reason = "every authority is another one")]
    pub fn new() -> Self {
        let mut params = CertificateParams::new([]).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

        // Some verifiers take a certificate for its own issuer if both have the same name.
        params
            .distinguished_name
            .push(DnType::CommonName, "tests' own authority");
        let issuer = CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
        )
        .expect("a certificate");
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::write(folder.path().join("ca.pem"), issuer.pem()).expect("a file");
        Self { issuer, folder }
    }

    /// The authority's own certificate.
    pub fn file(&self) -> PathBuf {
        self.folder.path().join("ca.pem")
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Issues a certificate for `names`, and writes it and its key to files named after `called`,
    /// overwriting them.
    pub fn issue(&self, called: &str, names: &[&str]) -> Files {
        self.issue_with(called, names, |_| {})
    }

    fn issue_with(
        &self,
        called: &str,
        names: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> Files {
        let names: Vec<String> = names.iter().map(|name| name.to_string()).collect();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::new(names).expect("names");
        change(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        self.write(called, &certificate.pem(), &key)
    }

    fn write(&self, called: &str, certificate: &str, key: &KeyPair) -> Files {
        let files = Files {
            cert: self.folder.path().join(format!("{called}.pem")),
            key: self.folder.path().join(format!("{called}.key")),
        };
        std::fs::write(&files.cert, certificate).expect("a file");
        std::fs::write(&files.key, key.serialize_pem()).expect("a file");
        files
    }

    /// Creates a self-signed certificate that is marked as a CA, as `openssl req -x509` does.
    pub fn issue_by_itself(&self, called: &str, names: &[&str]) -> Files {
        let names: Vec<String> = names.iter().map(|name| name.to_string()).collect();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::new(names).expect("names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        self.write(
            called,
            &params.self_signed(&key).expect("a certificate").pem(),
            &key,
        )
    }

    /// Issues a certificate that ends at this time.
    pub fn issue_until(&self, called: &str, names: &[&str], end: std::time::SystemTime) -> Files {
        self.issue_with(called, names, |params| params.not_after = end.into())
    }

    pub fn issue_numbered(&self, name: &str, serial: u64) -> Files {
        self.issue_with(name, &[name], |params| {
            params.serial_number = Some(serial.into())
        })
    }

    /// Writes the authority's revocation list with these serial numbers, whose successor is due in
    /// the given year.
    pub fn revoke(&self, serials: &[u64], due: i32) -> PathBuf {
        self.revoke_in_list(1, serials, due)
    }

    /// Like `revoke`, for the list with this CRL number.
    pub fn revoke_in_list(&self, number: u64, serials: &[u64], due: i32) -> PathBuf {
        let this_update = rcgen::date_time_ymd(2020, 1, 1);
        let entry = |serial: &u64| rcgen::RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        };

        let list = rcgen::CertificateRevocationListParams {
            this_update,
            next_update: rcgen::date_time_ymd(due, 1, 1),
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let file = self.folder.path().join("ca.crl");
        std::fs::write(
            &file,
            list.signed_by(&self.issuer)
                .and_then(|list| list.pem())
                .expect("a list"),
        )
        .expect("a file");

        file
    }

    /// Issues a certificate that ended long ago.
    pub fn issue_expired(&self, called: &str, names: &[&str]) -> Files {
        self.issue_with(called, names, |params| {
            params.not_after = rcgen::date_time_ymd(2020, 1, 1)
        })
    }

    /// Issues a certificate through an intermediate authority. Its one file has what `order`
    /// spells: `k` for the key, `c` for the certificate, `e` for an expired one with the same key,
    /// `i` for the intermediate authority and `r` for the root.
    pub fn issue_chain(&self, name: &str, order: &str) -> Files {
        let mut params = CertificateParams::new([]).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, "tests' intermediate authority");

        let between = CertifiedIssuer::signed_by(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
            &self.issuer,
        )
        .expect("a certificate");
        let (key, mut params) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
            CertificateParams::new([name.to_string()]).expect("a name"),
        );
        let certificate = params.signed_by(&key, &between).expect("a certificate");
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);

        let part = |letter| match letter {
            'k' => key.serialize_pem(),
            'c' => certificate.pem(),
            'e' => params
                .signed_by(&key, &between)
                .expect("a certificate")
                .pem(),
            'i' => between.pem(),
            'r' => self.issuer.pem(),
            other => panic!("`{other}` is not part of a chain"),
        };

        let file = self.folder.path().join(format!("{name}.pem"));
        std::fs::write(&file, order.chars().map(part).collect::<String>()).expect("a file");

        Files {
            cert: file.clone(),
            key: file,
        }
    }

    /// The TLS settings of a test endpoint.
    pub fn acceptor(&self, files: &Files, alpn: &[&str]) -> TlsAcceptor {
        let (chain, key) = identity(files);
        let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions();
        let mut config = builder
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .expect("a pair");
        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        TlsAcceptor::from(Arc::new(config))
    }

    /// The TLS settings of a test endpoint that requires a client certificate from this CA.
    pub fn demanding(&self, files: &Files) -> TlsAcceptor {
        let (chain, key) = identity(files);
        let provider = Arc::new(default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(self.roots()), provider.clone())
                .build()
                .expect("an authority");

        let builder = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions");
        let config = builder
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .expect("a pair");

        TlsAcceptor::from(Arc::new(config))
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).expect("an authority");
        roots
    }

    /// The settings of a client that speaks one TLS version.
    pub fn connector_of(&self, version: &'static rustls::SupportedProtocolVersion) -> TlsConnector {
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_protocol_versions(&[version]);
        let config = builder
            .expect("a version")
            .with_root_certificates(self.roots())
            .with_no_client_auth();
        TlsConnector::from(Arc::new(config))
    }

    /// The settings of a client that trusts this authority.
    pub fn connector(&self, alpn: &[&str], shows: Option<&Files>) -> TlsConnector {
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions();
        let builder = builder
            .expect("versions")
            .with_root_certificates(self.roots());
        let mut config = match shows {
            None => builder.with_no_client_auth(),
            Some(files) => {
                let (chain, key) = identity(files);
                builder.with_client_auth_cert(chain, key).expect("a pair")
            }
        };

        config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        TlsConnector::from(Arc::new(config))
    }

    /// Connects over TLS and asks for `name`, or returns why that failed.
    pub async fn try_call(
        &self,
        address: SocketAddr,
        name: &str,
        shows: Option<&Files>,
    ) -> io::Result<Caller> {
        let stream = tls(self.connector(&["http/1.1"], shows), address, name).await?;
        let local = stream.get_ref().0.local_addr()?;
        Ok(Caller::over(Box::new(stream), local))
    }

    pub async fn call(&self, address: SocketAddr, name: &str) -> Caller {
        self.try_call(address, name, None)
            .await
            .expect("a handshake")
    }
}

pub async fn tls(
    connector: TlsConnector,
    address: SocketAddr,
    name: &str,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let stream = within("a connection", TcpStream::connect(address)).await?;
    let name = ServerName::try_from(name.to_string()).expect("a name");
    within("a handshake", connector.connect(name, stream)).await
}

fn identity(files: &Files) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let chain = CertificateDer::pem_file_iter(&files.cert)
        .expect("a file")
        .collect::<Result<_, _>>()
        .expect("certificates");
    (
        chain,
        PrivateKeyDer::from_pem_file(&files.key).expect("a key"),
    )
}
