//! Hashes the content of a configuration.

use fnv::FnvHasher;
use serde::Serialize;
use std::{hash::Hasher, sync::Arc};

/// Hash of a configuration, in hexadecimal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(transparent)]
pub struct Revision(pub Arc<str>);

impl Revision {
    /// Computes a revision from configuration texts, independent of their order. Secrets and
    /// certificates must not be included: they differ between nodes, and revisions are public.
    pub(crate) fn from_texts<'a>(texts: impl Iterator<Item = &'a str>) -> Self {
        Self::from_hashes(texts.map(|text| fnv(text.as_bytes())).collect())
    }

    /// Computes a configuration revision from the hashes of its documents. Their source text is
    /// hashed, because the configuration built from it differs between nodes in file paths and the
    /// values of environment variables.
    pub fn from_hashes(mut hashes: Vec<u64>) -> Self {
        hashes.sort();
        Self::from_sorted_hashes(&hashes)
    }

    pub fn from_sorted_hashes(hashes: &[u64]) -> Self {
        let bytes: Vec<u8> = hashes.iter().flat_map(|hash| hash.to_be_bytes()).collect();
        let hash = format!("{:016x}", fnv(&bytes));
        Self(hash[..12].into())
    }
}

/// FNV-1a, 64 bits.
fn fnv(bytes: &[u8]) -> u64 {
    let mut hash = FnvHasher::default();
    hash.write(bytes);
    hash.finish()
}

impl std::fmt::Display for Revision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_texts_does_not_change_the_revision() {
        let of = |texts: &[&str]| Revision::from_texts(texts.iter().copied());
        assert_eq!(of(&["a", "b"]), of(&["b", "a"]));
        assert_ne!(of(&["a", "b"]), of(&["ab"]));
        assert_ne!(of(&["a"]), of(&["a", "a"]));
        assert_eq!(of(&["a"]).0.len(), 12);
    }
}
