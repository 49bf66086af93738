//! The admin API's request and response types for TLS certificates.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A certificate that a node shows to callers, operators or other nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CertificateReport {
    /// Where the certificate comes from: `file`, `acme` or `cluster`.
    pub source: String,
    pub names: Vec<String>,
    /// What uses the certificate: `listen.NAME`, `admin` or `cluster`.
    pub used_by: Vec<String>,
    /// When the certificate expires. Null until ACME has issued the first certificate.
    pub not_after: Option<String>,
    /// The seconds until the certificate expires; 0 if it has expired.
    pub left_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme: Option<AcmeOrderReport>,
}

/// The state of a certificate's ACME orders.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct AcmeOrderReport {
    /// The node that has ordered the present certificate.
    pub ordered_by: Option<Arc<str>>,
    /// The node that is currently ordering the certificate by ACME.
    pub ordering: Option<Arc<str>>,
    pub next_attempt: String,
    /// The number of consecutive failed attempts to order the certificate by ACME.
    pub failures: u32,
    pub last_error: Option<String>,
}
