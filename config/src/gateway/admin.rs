//! The admin API: its address, TLS, and tokens with their roles.

use super::ListenerTls;
use crate::{ProviderName, RequiredValues, Secret};
use serde::Serialize;
use std::{collections::BTreeMap, fmt, net::SocketAddr, sync::Arc};
use strum::{EnumString, IntoStaticStr, VariantArray, VariantNames};

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct AdminConfig {
    /// The address of the admin API. `None` when `[admin] enabled = false`.
    pub bind: Option<SocketAddr>,
    /// Bearer token with all rights. If `None`, the node generates one at every start.
    pub token: Option<Secret>,
    /// Further tokens with limited roles.
    pub tokens: Vec<AdminToken>,
    pub operators: Vec<OperatorRule>,
    /// Whether `/metrics` needs no token.
    pub metrics_open: bool,
    /// The TLS settings of the admin API. Required if other machines can reach it, unless the file
    /// has `tls = "none"`.
    pub tls: Option<ListenerTls>,
}

/// A bearer token with a name for the audit log.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct AdminToken {
    pub name: Arc<str>,
    pub token: Secret,
    pub roles: Vec<AdminRole>,
    /// Name patterns of the configuration documents that this token may change with the role
    /// `config-admin`. `None` means all documents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub documents: Option<Vec<Arc<str>>>,
}

/// A rule that grants admin API roles to the operators whose token has certain claims.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct OperatorRule {
    /// The auth provider that verifies the operator's token.
    pub auth: ProviderName,
    /// The values that the operator's token must have, by claim name.
    pub claims: BTreeMap<Arc<str>, RequiredValues>,
    pub roles: Vec<AdminRole>,
    /// Name patterns of the configuration documents that these operators may change with the role
    /// `config-admin`. `None` means all documents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub documents: Option<Vec<Arc<str>>>,
}

/// A role that determines what an operator may do through the admin API.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Debug,
    Serialize,
    EnumString,
    IntoStaticStr,
    VariantArray,
    VariantNames,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum AdminRole {
    /// The admin role that may only read `/metrics`.
    Metrics,
    /// The admin role that may read everything in the admin API except tokens and the audit log.
    Viewer,
    /// The admin role that manages clients and API keys.
    ClientAdmin,
    /// The admin role that may change the configuration documents stored in the cluster, and has
    /// the rights of `Viewer`.
    ConfigAdmin,
    /// The admin role that may control nodes, and has the rights of `Viewer`.
    Operator,
    /// The admin role with all rights.
    Admin,
}

impl AdminRole {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    pub fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    /// Returns whether this role includes the rights of the other.
    pub fn covers(self, other: Self) -> bool {
        match self {
            Self::Admin => true,
            Self::Operator => matches!(other, Self::Operator | Self::Viewer | Self::Metrics),
            Self::ConfigAdmin => matches!(other, Self::ConfigAdmin | Self::Viewer | Self::Metrics),
            Self::Viewer => matches!(other, Self::Viewer | Self::Metrics),
            Self::ClientAdmin | Self::Metrics => self == other,
        }
    }
}

impl fmt::Display for AdminRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The maximum number of name patterns in the `documents` list that restricts an admin token or
/// operator to some configuration documents.
const PATTERNS_MAX: usize = 32;

/// The maximum length of a document pattern, in bytes.
const PATTERN_LENGTH_MAX: usize = 200;

/// Checks a pattern for names of documents, such as `orders*`. The error says what would be right.
pub fn check_document_pattern(pattern: &str) -> Result<(), String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~/*".contains(&byte);
    if (1..=PATTERN_LENGTH_MAX).contains(&pattern.len()) && pattern.bytes().all(is_plain) {
        return Ok(());
    }

    Err(format!(
        "invalid pattern {pattern:?} in `documents`: expected a document name with optional `*` \
         wildcards, for example \"orders*\""
    ))
}

/// Checks that an operator with these roles can be restricted to the configuration documents that
/// match the patterns in `documents`. The error says how to correct the settings.
pub fn check_confinement(roles: &[AdminRole], documents: &[Arc<str>]) -> Result<(), String> {
    if roles.contains(&AdminRole::Admin) {
        return Err(
            "`documents` cannot restrict the `admin` role, which can create tokens; use \
             `config-admin` instead"
                .into(),
        );
    }

    if !roles.contains(&AdminRole::ConfigAdmin) {
        return Err(
            "`documents` only applies to the `config-admin` role; add that role, or remove \
             `documents`"
                .into(),
        );
    }

    if !(1..=PATTERNS_MAX).contains(&documents.len()) {
        return Err(format!(
            "`documents` must have 1 to {PATTERNS_MAX} entries; omit it to allow all documents"
        ));
    }

    documents
        .iter()
        .try_for_each(|pattern| check_document_pattern(pattern))
}
