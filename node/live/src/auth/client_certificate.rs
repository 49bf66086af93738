//! Reads the names and fields of a client certificate. It verifies nothing: that is done in the
//! handshake.

use actors::credentials::certificate::PresentedCertificate;
use aws_lc_rs::digest;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use config::{CertificateField, CertificateNameKind};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::time::{Duration, UNIX_EPOCH};
use x509_parser::{
    asn1_rs::{Tag, ToDer as _},
    prelude::{AttributeTypeAndValue, FromDer as _, GeneralName, X509Certificate, X509Name},
};

/// The OIDs and short names of attributes in a certificate's distinguished name: those of RFC 4514,
/// section 3, and other common ones such as `emailAddress`.
const SHORT_NAMES: [(&str, &str); 17] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "title"),
    ("2.5.4.15", "businessCategory"),
    ("2.5.4.17", "postalCode"),
    ("2.5.4.42", "GN"),
    ("2.5.4.97", "organizationIdentifier"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
];

/// Reads the names and fields of a DER certificate. Returns `None` if the bytes are not a
/// certificate.
pub fn read_certificate(der: &[u8]) -> Option<PresentedCertificate> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let common = certificate
        .subject()
        .iter_common_name()
        .filter_map(|name| Some((CertificateNameKind::CommonName, text(name)?.into())));

    let alternatives = certificate.subject_alternative_name().ok().flatten();
    let alternatives = alternatives
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => {
                Some((CertificateNameKind::Dns, name.to_ascii_lowercase().into()))
            }
            GeneralName::URI(name) => Some((CertificateNameKind::Uri, (*name).into())),
            GeneralName::RFC822Name(name) => Some((CertificateNameKind::Email, (*name).into())),
            _ => None,
        });

    let text_of = |field| match field {
        CertificateField::Subject => distinguished_name(certificate.subject()),
        CertificateField::Issuer => distinguished_name(certificate.issuer()),
        CertificateField::Serial => hex::encode_upper(certificate.serial.to_bytes_be()),
        CertificateField::Fingerprint => hex::encode(digest::digest(&digest::SHA256, der)),
        CertificateField::Der => BASE64_STANDARD.encode(der),
        CertificateField::CommonName
        | CertificateField::Dns
        | CertificateField::Uri
        | CertificateField::Email => String::new(),
    };

    let not_after = UNIX_EPOCH
        + Duration::from_secs(
            certificate
                .validity()
                .not_after
                .timestamp()
                .try_into()
                .unwrap_or(0),
        );

    Some(PresentedCertificate::new(
        common.chain(alternatives).collect(),
        text_of,
        not_after,
    ))
}

/// The text has no readable certificate. The parser's error is left out, because it may quote a
/// private key.
#[derive(Debug, thiserror::Error)]
#[error("`certificate` is not a valid PEM certificate")]
pub struct NotPemCertificate;

/// Reads the first certificate of a PEM string.
pub fn certificate_of_pem(pem: &str) -> Result<PresentedCertificate, NotPemCertificate> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes())
        .ok()
        .and_then(|der| read_certificate(&der));
    certificate.ok_or(NotPemCertificate)
}

/// Formats a distinguished name by RFC 4514, in ASCII: the last attribute first, with escapes, so
/// that no value can pass for another attribute.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut parts: Vec<_> = name
        .iter()
        .map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+"))
        .collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let id = attribute.attr_type().to_id_string();
    let name = SHORT_NAMES
        .iter()
        .find(|(known, _)| *known == id)
        .map_or(&*id, |(_, short)| short);

    // The RFC has no texts after a number.
    match text(attribute) {
        Some(value) if name != id => format!("{name}={}", escaped(&value)),
        _ => format!(
            "{name}=#{}",
            hex::encode(attribute.attr_value().to_der_vec().unwrap_or_default())
        ),
    }
}

fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    match value.tag() {
        // Authorities on Windows use it for names that are not ASCII.
        Tag::BmpString => String::from_utf16be(value.data).ok(),
        Tag::TeletexString => Some(value.data.iter().copied().map(char::from).collect()),
        _ => attribute.as_str().ok().map(str::to_string),
    }
}

fn escaped(value: &str) -> String {
    let one = |(at, byte): (usize, u8)| match byte {
        b'"' | b'+' | b',' | b';' | b'<' | b'>' | b'\\' => format!("\\{}", char::from(byte)),
        b'#' if at == 0 => "\\#".to_string(),
        b' ' if at == 0 || at + 1 == value.len() => "\\20".to_string(),
        b' '..=b'~' => char::from(byte).to_string(),
        _ => format!("\\{byte:02X}"),
    };

    value.bytes().enumerate().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_of_a_name_can_pass_for_another_attribute() {
        for (value, expected) in [
            ("a,O=b", r"a\,O=b"),
            ("#a+b ", r"\#a\+b\20"),
            ("Jörg\r\n", r"J\C3\B6rg\0D\0A"),
            (r"a\", r"a\\"),
        ] {
            assert_eq!(escaped(value), expected);
        }
    }
}
