//! The reasons for which an API key is refused.

use super::ApiKey;
use std::sync::Arc;
use strum::IntoStaticStr;

/// Why a key is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum KeyRefusal {
    /// The key is malformed, or is not in the registry. Callers are not told which.
    Unknown,
    /// The API key was revoked. This reason, `Expired` and `Disabled` are given only to callers
    /// that have presented the whole correct key.
    Revoked,
    Expired,
    Disabled,
}

/// A refused key.
#[derive(Clone, Debug)]
pub struct RefusedApiKey {
    pub reason: KeyRefusal,
    /// The API key, if the caller presented it correctly but it is revoked, expired or disabled.
    pub key: Option<Arc<ApiKey>>,
}

impl From<RefusedApiKey> for KeyRefusal {
    fn from(refused: RefusedApiKey) -> Self {
        refused.reason
    }
}

impl KeyRefusal {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
