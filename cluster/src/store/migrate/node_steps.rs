//! The steps that migrate the entries of `node.redb`. An entry that cannot be read stays as it is.

use super::super::StoredRecords;
use crate::keyring::{Keyring, SecretKey};
use serde_json::{Map, Value};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Formats 6 and 7 have the keyring's history in an entry of its own.
pub(super) fn join_keyring_and_history(entries: &mut StoredRecords) {
    let (Some(keys), Some(history)) = (entries.get("keyring"), entries.get("keyring-history"))
    else {
        return;
    };
    let Ok(mut keyring) = serde_json::from_slice::<Map<String, Value>>(keys) else {
        return;
    };

    // Without its lock-outs the keyring must not be used, so a broken history makes it unreadable.
    let history = serde_json::from_slice(history).unwrap_or(Value::Null);
    keyring.insert("history".into(), history);
    entries.insert("keyring".into(), Value::from(keyring).to_string().into());
    entries.remove("keyring-history");
}

/// Up to format 7, a node without a cluster has one pepper, which stays after it has founded one.
pub(super) fn put_pepper_into_keyring(entries: &mut StoredRecords) {
    let Some(Ok(bits)) = entries.get("pepper").map(|bits| bits[..].try_into()) else {
        return;
    };

    entries.remove("pepper");
    if !entries.contains_key("keyring") {
        let unused = SecretKey::new([0; 32]);
        let keyring = Keyring::new([unused.clone(), SecretKey::new(bits), unused]);
        entries.insert("own-keyring".into(), keyring.reveal().reveal().into());
    }
}

/// Early formats lack fields of a known peer, and do not mark those that are no members any more.
pub(super) fn complete_peers(entries: &mut StoredRecords) {
    entries.remove("peers-at-upgrade");
    let stored = entries.get("peers");
    let Some(Ok(mut peers)) = stored.map(|it| serde_json::from_slice::<Vec<Map<_, _>>>(it)) else {
        return;
    };

    let seen = |peer: &Map<String, Value>| peer.get("seen").and_then(Value::as_u64).unwrap_or(0);
    let latest = peers.iter().map(seen).max().unwrap_or_default();
    for peer in &mut peers {
        if latest - seen(peer) >= DAY_MS {
            peer.insert("is_former".into(), true.into());
        }

        peer.entry("generation").or_insert(0.into());
        peer.entry("is_former").or_insert(false.into());
        peer.entry("is_presumed_dead").or_insert(false.into());
    }

    entries.insert("peers".into(), Value::from(peers).to_string().into());
}
