//! Parses the response to Key Vault's "Get Secret" operation. A PKCS #12 certificate is converted
//! to PEM, the format that shoal's settings expect.

use crate::http_client::HttpResponse;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use config::Secret;
use p12_keystore::Pkcs12Archive;
use protocol::field_values::retry_after;
use serde_json::Value;
use std::{fmt, io, time::Duration};

/// The content type that Key Vault uses for a certificate unless its policy asks for PEM. The
/// archive has no password.
const PKCS12: &str = "application/x-pkcs12";

/// How much of a vault's own description of an error is shown, in characters.
const DESCRIPTION_MAX: usize = 300;

/// Why a secret has no value, for operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum VaultError {
    /// The vault has answered with status 403.
    Forbidden(String),
    Other(String),
}

impl fmt::Display for VaultError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Forbidden(what) | Self::Other(what)) = self;
        f.write_str(what)
    }
}

impl From<VaultError> for io::Error {
    fn from(error: VaultError) -> Self {
        match error {
            VaultError::Forbidden(what) => Self::new(io::ErrorKind::PermissionDenied, what),
            VaultError::Other(what) => Self::other(what),
        }
    }
}

/// A fetch of a secret that has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Failure {
    pub(super) what: VaultError,
    pub(super) extent: FailureExtent,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FailureExtent {
    /// The vault has answered, and the failure concerns only this secret.
    Secret,
    /// The failure affects all secrets of the Key Vault. Holds the time to wait before a retry, if
    /// the vault has given one.
    Vault(Option<Duration>),
    /// No request was sent, because requests to this Key Vault are paused after a recent failure.
    NotAsked,
}

impl Failure {
    pub(super) fn away(what: impl fmt::Display) -> Self {
        Self {
            what: VaultError::Other(what.to_string()),
            extent: FailureExtent::Vault(None),
        }
    }

    fn from_secret(what: impl fmt::Display) -> Self {
        Self {
            what: VaultError::Other(what.to_string()),
            extent: FailureExtent::Secret,
        }
    }
}

pub(super) fn read(response: &HttpResponse) -> Result<Secret, Failure> {
    let members: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    if !response.status.is_success() {
        let status = response.status.as_u16();
        let error = &members["error"];
        let reasons = [&error["innererror"]["code"], &error["message"]]
            .into_iter()
            .filter_map(Value::as_str)
            .map(first_line);
        let what = std::iter::once(format!("the vault returned status {status}"))
            .chain(reasons)
            .collect::<Vec<_>>()
            .join(": ");

        let after = retry_after(&response.headers, None);
        let extent = if matches!(status, 400 | 403 | 404) {
            FailureExtent::Secret
        } else {
            FailureExtent::Vault(after)
        };

        let what = if status == 403 {
            VaultError::Forbidden(what)
        } else {
            VaultError::Other(what)
        };
        return Err(Failure { what, extent });
    }

    let value = members["value"]
        .as_str()
        .ok_or_else(|| Failure::away("the vault's response is missing `value`"))?;
    if value.is_empty() {
        return Err(Failure::from_secret("the secret is empty"));
    }

    if members["contentType"]
        .as_str()
        .is_some_and(|kind| kind.eq_ignore_ascii_case(PKCS12))
    {
        return pem_of_archive(value).map(Secret::new);
    }

    Ok(Secret::new(value))
}

/// Returns the first line of a vault's error, shortened. The further lines name the caller and the
/// vault, and differ from one answer to the next.
fn first_line(text: &str) -> String {
    text.chars()
        .take_while(|c| !c.is_control())
        .take(DESCRIPTION_MAX)
        .collect()
}

fn pem_of_archive(value: &str) -> Result<String, Failure> {
    let encoded: String = value.split_whitespace().collect();
    let bytes = STANDARD.decode(encoded).map_err(|_| {
        Failure::from_secret("the secret has content type PKCS #12 but is not valid base64")
    })?;
    let unreadable = |error| {
        Failure::from_secret(format_args!(
            "the secret must be a PKCS #12 archive without a password: {error}"
        ))
    };

    let archive = Pkcs12Archive::from_pkcs12(&bytes, "").map_err(unreadable)?;
    let keys = archive
        .keys
        .iter()
        .map(|bag| pem_block("PRIVATE KEY", bag.key.as_der()));

    Ok(keys
        .chain(
            archive
                .certs
                .iter()
                .map(|bag| pem_block("CERTIFICATE", bag.cert.as_der())),
        )
        .collect())
}

fn pem_block(label: &str, der: &[u8]) -> String {
    let lines: String = der
        .chunks(48)
        .map(|line| STANDARD.encode(line) + "\n")
        .collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
