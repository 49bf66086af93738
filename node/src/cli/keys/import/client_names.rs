//! Maps each owner name in an imported file to a client. Each name gets its own client, and the
//! same one at every import.
//!
//! Client names are used in headers and paths, so unsuitable characters become `-`. If the result
//! is empty or belongs to another client, a hash of the original name is appended.

use super::row::KeyRow;
use api::clients::import::ClientState;
use aws_lc_rs::digest;
use std::collections::BTreeMap;

/// The longest name of a client, and the longest note, in characters.
const NAME_MAX: usize = 64;
const NOTE_MAX: usize = 1_000;

/// The length in bytes of the hash that makes an imported client's name unique. It is long enough
/// that callers that choose their own names cannot find a collision with another's.
const HASH_BYTES: usize = 8;

/// The name of a client in an imported file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SourceName {
    /// The client's name as the imported file has it, as one line that fits into the client's note.
    pub(super) written: String,
    /// The client name with a hash of the imported name, so that no other name in the imported file
    /// maps to it.
    pub(super) hashed: String,
}

/// What the node knows of an API key that is being imported, and of the client that the file
/// assigns it to.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownClient {
    /// The client that owns this API key now, before the import.
    pub(super) holder: Option<String>,
    pub(super) state: ClientState,
    /// The client's original name in the file that it was imported from.
    pub(super) source_name: Option<String>,
}

impl SourceName {
    pub(super) fn from_name(name: &str) -> Self {
        Self::hashing(name, name.as_bytes())
    }

    /// Names a Kong consumer that has only a `custom_id`, which may equal the `username` of another
    /// consumer.
    pub(super) fn from_custom_id(id: &str) -> Self {
        // No text has this byte.
        Self::hashing(id, &[&[0xff], id.as_bytes()].concat())
    }

    fn hashing(name: &str, identity: &[u8]) -> Self {
        let words: Vec<&str> = name
            .split(|letter: char| !letter.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty())
            .collect();
        let mut stem = if words.is_empty() {
            "client".to_string()
        } else {
            words.join("-")
        };

        stem.truncate(NAME_MAX - 2 * HASH_BYTES - 1);
        let hash = hex::encode(&digest::digest(&digest::SHA256, identity).as_ref()[..HASH_BYTES]);
        let written = name.chars().take(NOTE_MAX).map(|letter| {
            if letter.is_control() {
                char::REPLACEMENT_CHARACTER
            } else {
                letter
            }
        });

        Self {
            written: written.collect(),
            hashed: format!("{}-{hash}", stem.trim_end_matches('-')),
        }
    }

    /// Returns the client name to use unless it is taken: the imported name with `-` for invalid
    /// characters, or else the hashed name.
    pub(super) fn preferred(&self) -> String {
        let plain = |letter: char| {
            if letter.is_ascii_alphanumeric() || "-_.~".contains(letter) {
                letter
            } else {
                '-'
            }
        };

        let name: String = self.written.trim().chars().map(plain).collect();
        if name.len() <= NAME_MAX && name.contains(|letter: char| letter.is_ascii_alphanumeric()) {
            name
        } else {
            self.hashed.clone()
        }
    }
}

/// A name in the imported file that competes with others for the same client name.
struct Claim<'a> {
    name: &'a SourceName,
    /// Whether an API key of this owner in the imported file already belongs to the client with the
    /// preferred name, which has no hash appended. `holds_hashed` says the same for the client
    /// whose name has one.
    holds_preferred: bool,
    holds_hashed: bool,
}

/// Resolves collisions of client names in an API key import: a row whose preferred name is taken
/// gets the name with a hash appended. `known` has an entry for each row. Returns whether any row
/// changed.
pub(super) fn assign(rows: &mut [KeyRow], known: &[KnownClient]) -> bool {
    let mut wanted = BTreeMap::<&str, (&KnownClient, BTreeMap<&str, Claim<'_>>)>::new();
    for (row, known) in rows.iter().zip(known) {
        let claims = &mut wanted
            .entry(&row.client)
            .or_insert((known, BTreeMap::new()))
            .1;
        let claim = claims.entry(&row.name.hashed).or_insert(Claim {
            name: &row.name,
            holds_preferred: false,
            holds_hashed: false,
        });
        claim.holds_preferred |= known.holder.as_ref() == Some(&row.client);
        claim.holds_hashed |= known.holder.as_ref() == Some(&row.name.hashed);
    }

    let owner = |(client, (known, claims)): (&&str, &(&KnownClient, BTreeMap<&str, Claim<'_>>))| {
        Some((
            client.to_string(),
            owner(client, known, claims)?.hashed.clone(),
        ))
    };

    let owners: BTreeMap<String, String> = wanted.iter().filter_map(owner).collect();
    let mut has_changed = false;
    for row in rows
        .iter_mut()
        .filter(|row| owners.get(&row.client) != Some(&row.name.hashed))
    {
        has_changed |= row.client != row.name.hashed;
        row.client.clone_from(&row.name.hashed);
    }

    has_changed
}

/// Decides which of the competing owner names in an imported API key file, if any, gets the client
/// named `client`.
fn owner<'a>(
    client: &str,
    known: &KnownClient,
    claims: &BTreeMap<&str, Claim<'a>>,
) -> Option<&'a SourceName> {
    if let Some(claim) = claims.get(client) {
        return Some(claim.name);
    }

    let open = || claims.values().filter(|claim| !claim.holds_hashed);
    let best = |fits: &dyn Fn(&Claim<'_>) -> bool| {
        open()
            .filter(|claim| fits(claim))
            .min_by_key(|claim| (!claim.holds_preferred, claim.name.written != client))
            .map(|claim| claim.name)
    };

    let made_for = known
        .source_name
        .as_deref()
        .filter(|name| *name != client && SourceName::from_name(name).preferred() == client);

    match known.state {
        // On a command line, such a name would be taken for an option.
        ClientState::New => best(&|claim| claim.name.written == client || !client.starts_with('-')),
        // Its name in the file is forgotten. Another client for it would let in again what an
        // operator has shut out.
        ClientState::Revoked => best(&|_| true),
        ClientState::Known => match made_for {
            Some(name) => best(&|claim| claim.name.written == name)
                .or_else(|| best(&|claim| claim.holds_preferred)),
            None => best(&|claim| claim.holds_preferred || claim.name.written == client),
        },
    }
}
