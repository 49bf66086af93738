//! Describes why a TLS handshake with an endpoint or a caller failed, so that an operator knows
//! what to change.
//!
//! Texts that come from the other side are shortened, and control characters in them are escaped.

use crate::pem::format_time;
use rustls::{
    AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible, PeerMisbehaved,
};
use rustls_pki_types::UnixTime;
use std::io;
use x509_parser::time::ASN1Time;

/// How many names of a certificate are shown.
const NAMES_MAX: usize = 3;

/// How many characters of a text from the endpoint are shown.
const TEXT_MAX: usize = 200;

/// Describes a failed TLS handshake with an endpoint, in one sentence without a full stop.
pub fn describe_handshake_error(error: &io::Error) -> String {
    describe_handshake_error_for(error, "tls.ca")
}

/// As [`describe_handshake_error`], where the setting `ca_key` names the trusted CAs.
pub fn describe_handshake_error_for(error: &io::Error, ca_key: &str) -> String {
    let Some(error) = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>())
    else {
        return sanitize(&error.to_string());
    };

    match error {
        Error::InvalidCertificate(error) => describe_certificate_error(error, ca_key),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the endpoint does not speak TLS on this port".to_owned()
        }
        Error::AlertReceived(alert) => describe_endpoint_alert(*alert),
        other => sanitize(&other.to_string()),
    }
}

/// An alert names only a symptom, and one about certificates is easily taken for ours.
fn describe_endpoint_alert(alert: AlertDescription) -> String {
    use AlertDescription as Alert;

    let meaning = match alert {
        Alert::CertificateRequired => "the endpoint requires a client certificate",
        Alert::BadCertificate
        | Alert::UnsupportedCertificate
        | Alert::CertificateRevoked
        | Alert::CertificateExpired
        | Alert::CertificateUnknown
        | Alert::UnknownCA => "the endpoint rejected shoal's client certificate, or requires one",
        Alert::HandshakeFailure => {
            "the endpoint aborted the handshake; it may require a client certificate or other \
             cipher suites"
        }
        Alert::UnrecognisedName => "the endpoint does not serve this server name (SNI)",
        Alert::ProtocolVersion => "the endpoint supports neither TLS 1.2 nor TLS 1.3",
        _ => "the endpoint aborted the handshake",
    };
    format!("{meaning} (alert {alert:?})")
}

/// Describes a failed TLS handshake with a caller, in one sentence without a full stop.
pub fn describe_caller_handshake_error(error: &io::Error) -> String {
    match error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>())
    {
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "the caller sent non-TLS data".to_owned()
        }
        Some(Error::NoCertificatesPresented) => {
            "the caller did not send a client certificate".to_owned()
        }
        Some(Error::InvalidCertificate(why)) => describe_caller_certificate(why),
        Some(Error::AlertReceived(alert)) => {
            format!("the caller aborted the handshake with alert {alert:?}")
        }
        Some(Error::PeerIncompatible(why)) => describe_incompatibility(why),
        Some(Error::NoApplicationProtocol) => {
            "the caller offered no ALPN protocol that the listener supports".to_owned()
        }
        Some(Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName)) => {
            "the caller's server name (SNI) is not a valid hostname; check whether it includes a \
             port"
                .to_owned()
        }
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the caller closed the connection".to_owned()
        }
        _ => sanitize(&error.to_string()),
    }
}

/// Describes the part of TLS in which the caller is incompatible. rustls names the first extension
/// that it misses, which is seldom the cause.
fn describe_incompatibility(why: &PeerIncompatible) -> String {
    use PeerIncompatible as Why;

    match why {
        Why::SignatureAlgorithmsExtensionRequired
        | Why::SupportedVersionsExtensionRequired
        | Why::Tls12NotOffered
        | Why::Tls12NotOfferedOrEnabled => {
            "the caller offered no TLS version that the listener accepts".to_owned()
        }
        Why::NoCipherSuitesInCommon | Why::NoKxGroupsInCommon => {
            "the caller offered no cipher suite and key exchange that the listener accepts"
                .to_owned()
        }
        Why::NoSignatureSchemesInCommon => {
            "the caller offered no signature algorithm that the listener accepts".to_owned()
        }
        other => {
            format!("the caller offered no TLS parameters that the listener accepts ({other:?})")
        }
    }
}

/// Describes why a client certificate was refused.
fn describe_caller_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the caller's certificate expired on {}", date(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!(
                "the caller's certificate is not valid before {}",
                date(*not_before)
            )
        }
        CertificateError::Revoked => {
            "the caller's certificate or its CA was revoked by a CRL in `client_crl`".to_owned()
        }
        CertificateError::UnknownRevocationStatus => {
            "`client_crl` has no CRL for a CA in the caller's certificate chain".to_owned()
        }
        CertificateError::UnknownIssuer => {
            "the caller's certificate was issued by a CA that the listener does not trust"
                .to_owned()
        }
        CertificateError::InvalidPurpose => {
            "the extendedKeyUsage of the caller's certificate or its CA does not include clientAuth"
                .to_owned()
        }
        CertificateError::Other(other) if other.0.to_string() == "EndEntityUsedAsCa" => {
            "the caller's certificate is signed by a non-CA certificate (CA:TRUE and keyCertSign \
             are required)"
                .to_owned()
        }
        CertificateError::BadSignature => {
            "the caller's certificate has an invalid signature: its issuer has the name of a \
             trusted CA but a different key"
                .to_owned()
        }
        CertificateError::Other(other) if other.0.to_string() == "CaUsedAsEndEntity" => {
            "the caller's certificate is a CA certificate (CA:TRUE), which is common for \
             self-signed certificates"
                .to_owned()
        }
        CertificateError::Other(other) if other.0.to_string() == "UnsupportedCertVersion" => {
            "the caller's certificate is not X.509 version 3; reissue it with an extension such \
             as extendedKeyUsage"
                .to_owned()
        }
        other => format!(
            "the caller's certificate was rejected: {}",
            sanitize(&other.to_string())
        ),
    }
}

fn describe_certificate_error(error: &CertificateError, ca_key: &str) -> String {
    match error {
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            let names: Vec<String> = presented
                .iter()
                .take(NAMES_MAX)
                .map(|name| sanitize(bare(name)))
                .collect();

            let more = presented.len().saturating_sub(NAMES_MAX);
            let more = if more > 0 {
                format!(" and {more} more")
            } else {
                String::new()
            };

            let names = if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            };

            format!(
                "the endpoint's certificate is not valid for {} (certificate names: {names}{more})",
                expected.to_str()
            )
        }
        CertificateError::NotValidForName => {
            "the endpoint's certificate does not match the expected hostname".to_owned()
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the endpoint's certificate expired on {}", date(*not_after))
        }
        CertificateError::Expired => "the endpoint's certificate has expired".to_owned(),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!(
                "the endpoint's certificate is not valid before {}",
                date(*not_before)
            )
        }
        CertificateError::UnknownIssuer => {
            format!(
                "the endpoint's certificate was issued by an untrusted CA; set the trusted CAs in \
                 `{ca_key}`"
            )
        }
        // Issuers are found by name. An authority that was created again has the same name and
        // another key.
        CertificateError::BadSignature => {
            format!(
                "the endpoint's certificate has an invalid signature: its issuer has the name of a \
                 trusted CA but a different key; check `{ca_key}`"
            )
        }
        CertificateError::Other(other) if other.0.to_string() == "CaUsedAsEndEntity" => {
            format!(
                "the endpoint's certificate is a CA certificate; to accept it, add that exact \
                 certificate to `{ca_key}`"
            )
        }
        other => format!(
            "the endpoint's certificate was rejected: {}",
            sanitize(&other.to_string())
        ),
    }
}

/// The name out of `DnsName("a.example")`, which is how rustls shows it.
fn bare(name: &str) -> &str {
    let inner = name
        .split_once('(')
        .and_then(|(_, rest)| rest.strip_suffix(')'))
        .unwrap_or(name);
    inner.trim_matches('"')
}

fn date(time: UnixTime) -> String {
    let time = i64::try_from(time.as_secs())
        .ok()
        .and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
    time.map_or_else(|| "an invalid date".to_owned(), format_time)
}

/// Shortens a text and escapes its control characters.
fn sanitize(text: &str) -> String {
    let mut plain = String::new();
    for character in text.chars().take(TEXT_MAX) {
        match character {
            '"' | '\'' | '\\' => plain.push(character),
            _ => plain.extend(character.escape_debug()),
        }
    }

    if text.chars().nth(TEXT_MAX).is_some() {
        plain += "…";
    }

    plain
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls_pki_types::ServerName;

    #[track_caller]
    fn check(error: Error, expected: &str) {
        assert_eq!(
            describe_handshake_error(&io::Error::new(io::ErrorKind::InvalidData, error)),
            expected
        );
    }

    fn for_names(presented: &[&str]) -> Error {
        let expected = ServerName::try_from("a.test").expect("a name");
        let presented = presented
            .iter()
            .map(|name| format!("DnsName({name:?})"))
            .collect();
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        }
        .into()
    }

    #[test]
    fn a_failure_names_what_is_wrong_with_the_certificate() {
        let day =
            |days: u64| UnixTime::since_unix_epoch(std::time::Duration::from_secs(days * 86_400));
        check(
            for_names(&["b.test"]),
            "the endpoint's certificate is not valid for a.test (certificate names: b.test)",
        );
        check(
            for_names(&[]),
            "the endpoint's certificate is not valid for a.test (certificate names: none)",
        );
        check(
            for_names(&["b", "c", "d", "e", "f"]),
            "the endpoint's certificate is not valid for a.test (certificate names: b, c, d and 2 \
             more)",
        );
        check(
            CertificateError::ExpiredContext {
                time: day(20_000),
                not_after: day(18_262),
            }
            .into(),
            "the endpoint's certificate expired on 2020-01-01 00:00:00 UTC",
        );

        check(
            CertificateError::UnknownIssuer.into(),
            "the endpoint's certificate was issued by an untrusted CA; set the trusted CAs in \
             `tls.ca`",
        );
        check(
            Error::InvalidMessage(InvalidMessage::InvalidContentType),
            "the endpoint does not speak TLS on this port",
        );
    }

    #[test]
    fn text_of_the_endpoint_stays_on_one_line() {
        assert_eq!(
            sanitize("a\n\u{1b}[31mb\u{202e}c\t\"é\""),
            "a\\n\\u{1b}[31mb\\u{202e}c\\t\"é\""
        );
        assert_eq!(sanitize(&"x".repeat(10_000)).chars().count(), TEXT_MAX + 1);

        let Error::InvalidCertificate(wrong) = for_names(&["b\n\u{1b}c"]) else {
            unreachable!("it is about a certificate")
        };
        assert!(
            !describe_certificate_error(&wrong, "tls.ca")
                .chars()
                .any(char::is_control)
        );
    }
}
