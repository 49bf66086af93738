//! The settings for obtaining certificates from a CA by ACME (RFC 8555).

use crate::Secret;
use serde::Serialize;
use std::{path::PathBuf, sync::Arc};

/// The path at which the CA fetches the answer to an HTTP-01 challenge. The token follows it.
pub const ACME_CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct AcmeConfig {
    pub directory: Arc<str>,
    /// The contact e-mail addresses of the ACME account, without `mailto:`.
    pub contact: Vec<Arc<str>>,
    /// PEM file with the trusted CAs; `None` means those of the system.
    pub ca: Option<PathBuf>,
    pub external_account: Option<ExternalAccount>,
    /// The host names that all listeners order by ACME, sorted and distinct. Each gets a
    /// certificate of its own.
    pub names: Arc<[Arc<str>]>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ExternalAccount {
    pub id: Arc<str>,
    /// The key of the external account binding, in base64 of either alphabet.
    pub key: Secret,
}
