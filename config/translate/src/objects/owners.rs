//! Decides which Kubernetes namespace owns each host name, unless namespaces are allowed to share
//! hosts.
//!
//! A namespace keeps a host for as long as one of its objects names it. An unowned host goes to the
//! oldest object that names it. An object's creation time does not show when the host was added to
//! it, so the owners are recorded in a ConfigMap, which new shoal pods read.

use super::{ObjectKey, ObjectStore, gateways::covers};
use serde_json::json;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

const RECORD_KEY: &str = "owners";
/// The maximum size in bytes of the record of host owners. An API server accepts no ConfigMap over
/// 1 MiB.
const RECORD_SIZE_MAX: usize = 1_000_000;

/// A Kubernetes namespace's request to use a host name, which only one namespace may own.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Claim {
    /// The scope within which namespaces compete for a host name: all Ingresses, a Gateway, or a
    /// ListenerSet outside its Gateway's namespace.
    pub(super) scope: Arc<str>,
    pub(super) host: String,
    /// The namespace that claims the host. Empty for the node's own configuration.
    pub(super) namespace: Arc<str>,
    pub(super) kind: ClaimKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum ClaimKind {
    Routes,
    /// A Gateway API listener claims the host name. A new claim to a wildcard is refused if another
    /// namespace owns a host below it, because the listener would get that host's requests too.
    Listener,
    /// An Ingress claims the host name as an alias of its own host. An alias gets only host names
    /// that no route names.
    Alias,
    /// The host is named for an ACME challenge. This gives no ownership, and is refused if another
    /// namespace owns the host.
    Challenge,
}

/// Records which Kubernetes namespace owns each host name. The key identifies a granted claim to a
/// host name, and the value is the namespace that made it.
#[derive(Clone, Default, PartialEq, Debug)]
pub(super) struct OwnerRecord(BTreeMap<String, Arc<str>>);

#[derive(Clone, Default, PartialEq)]
pub(super) struct HostOwners {
    pub(super) granted: OwnerRecord,
    /// The refused claims to host names, each with the Kubernetes namespace that owns the host.
    refused: HashMap<Claim, Arc<str>>,
}

impl Claim {
    fn record_key(&self) -> String {
        let kind = match self.kind {
            ClaimKind::Routes | ClaimKind::Challenge => "host",
            ClaimKind::Listener => "listener",
            ClaimKind::Alias => "alias",
        };

        format!(
            "{} {kind} {}",
            self.scope,
            if self.host.is_empty() {
                "*"
            } else {
                &self.host
            }
        )
    }
}

impl HostOwners {
    /// Decides which namespace owns each host. `claims` are ordered by the age of their objects.
    /// `records` are earlier decisions, of which the first takes precedence.
    pub(super) fn decide(claims: &[&Claim], records: [&OwnerRecord; 2]) -> Self {
        let mut ranked = Vec::with_capacity(claims.len());
        for claim in claims {
            let key = claim.record_key();
            let record = records
                .iter()
                .position(|record| record.0.get(&key) == Some(&claim.namespace));
            let is_late = matches!(claim.kind, ClaimKind::Alias | ClaimKind::Challenge);

            // Of two recorded hosts, the one below a wildcard was there first, or it would not have
            // been granted.
            let narrowness = record.map(|_| {
                Reverse((
                    claim.host.matches('.').count(),
                    !claim.host.starts_with('*'),
                ))
            });
            let rank = (
                !claim.namespace.is_empty(),
                is_late,
                record.unwrap_or(records.len()),
                narrowness,
            );
            ranked.push((rank, *claim, key, record.is_some()));
        }

        ranked.sort_by_key(|(rank, ..)| *rank);
        let mut owners = HashMap::<(&str, &str), &Arc<str>>::new();
        let mut decided = Self::default();
        for (_, claim, key, is_recorded) in ranked {
            let Claim {
                scope,
                host,
                namespace,
                kind,
            } = claim;
            let wildcards = host
                .match_indices('.')
                .map(|(at, _)| format!("*{}", &host[at..]));
            let mut owner = std::iter::once(host.clone())
                .chain(wildcards)
                .find_map(|host| owners.get(&(&**scope, &*host)).copied());

            if *kind == ClaimKind::Listener && host.starts_with('*') && !is_recorded {
                let below = owners
                    .iter()
                    .filter(|((own, other), _)| *own == &**scope && covers(host, other));
                owner = below
                    .map(|(_, owner)| *owner)
                    .filter(|owner| *owner != namespace)
                    .min()
                    .or(owner);
            }

            match owner {
                Some(owner) if owner != namespace => {
                    _ = decided.refused.insert(claim.clone(), Arc::clone(owner))
                }
                _ if *kind == ClaimKind::Challenge => {}
                _ => {
                    owners.insert((scope, host), namespace);
                    if !namespace.is_empty() {
                        decided.granted.0.insert(key, Arc::clone(namespace));
                    }
                }
            }
        }

        decided
    }

    /// Returns the namespace that owns the host, if this claim to the host was refused.
    pub(super) fn rival(&self, claim: &Claim) -> Option<&Arc<str>> {
        self.refused.get(claim)
    }
}

/// Names the owner of a host, to complete the sentence "it belongs to …".
pub(super) fn owner_text(namespace: &str) -> String {
    if namespace.is_empty() {
        "shoal's own configuration".into()
    } else {
        format!("the namespace `{namespace}`")
    }
}

impl OwnerRecord {
    pub(super) fn read(store: &ObjectStore, key: &ObjectKey) -> Self {
        let content = store.data(key).and_then(|data| data.files.get(RECORD_KEY));
        let text = content
            .and_then(|content| str::from_utf8(content).ok())
            .unwrap_or_default();
        Self(
            text.lines()
                .filter_map(|line| line.trim().rsplit_once(' '))
                .map(|(claim, owner)| (claim.into(), owner.into()))
                .collect(),
        )
    }

    /// Returns, as JSON, the ConfigMap that records which namespace owns each host according to
    /// `parts`. `Ok(None)` if the existing ConfigMap is up to date, or if its content is not known.
    pub(super) fn wish(
        parts: [&Self; 2],
        store: &ObjectStore,
        key: &ObjectKey,
    ) -> Result<Option<Arc<str>>, RecordTooLarge> {
        let all = Self(parts.iter().flat_map(|part| part.0.clone()).collect());
        if store.is_unknown(key.kind, &key.namespace)
            || store.unfetched_version(key).is_some()
            || all == Self::read(store, key)
        {
            return Ok(None);
        }

        let text: String = all
            .0
            .iter()
            .map(|(claim, owner)| format!("{claim} {owner}\n"))
            .collect();
        if text.len() > RECORD_SIZE_MAX {
            return Err(RecordTooLarge);
        }

        let version = store.data(key).map(|data| &data.version);
        Ok(Some(
            json!({
                "metadata": { "name": key.name, "resourceVersion": version },
                "data": { RECORD_KEY: text },
            })
            .to_string()
            .into(),
        ))
    }
}

/// The error that the record of host owners does not fit into a ConfigMap.
#[derive(Debug)]
pub(super) struct RecordTooLarge;
