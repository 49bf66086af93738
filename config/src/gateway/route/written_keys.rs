//! Records which of the keys that decide who may call a route the file has written. A route is open
//! only where the file says so, and `allow = []` says more than no `allow` does.

use strum::{IntoStaticStr, VariantArray};

/// A key of a route that decides who may call it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum AccessKey {
    Auth,
    Scopes,
    Roles,
    Claims,
    Require,
    Allow,
}

/// A set of [`AccessKey`]s.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct AccessKeys(u8);

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct WrittenKeys {
    /// The keys of the route itself, and of its operation.
    pub own: AccessKeys,
    pub in_defaults: AccessKeys,
    /// Whether the route or `[defaults]` has `listen`.
    pub any_listen: bool,
}

impl AccessKeys {
    pub fn matching(is_wanted: impl Fn(AccessKey) -> bool) -> Self {
        let all = AccessKey::VARIANTS.iter().copied();
        all.filter(|key| is_wanted(*key)).collect()
    }

    pub fn has(self, key: AccessKey) -> bool {
        self.0 & 1 << key as u8 != 0
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub fn iter(self) -> impl Iterator<Item = AccessKey> {
        let all = AccessKey::VARIANTS.iter().copied();
        all.filter(move |key| self.has(*key))
    }
}

impl FromIterator<AccessKey> for AccessKeys {
    fn from_iter<I: IntoIterator<Item = AccessKey>>(keys: I) -> Self {
        Self(keys.into_iter().fold(0, |bits, key| bits | 1 << key as u8))
    }
}
