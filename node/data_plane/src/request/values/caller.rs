//! Says who is calling, for every feature that keeps something for a caller or shows it something.
//!
//! A [`Caller`] joins what the providers of a request have accepted, after client records were
//! applied. It gives the key under which the caller is kept apart from others, and says what it may
//! see. `actors::credentials::caller_name` says which caller an operator's name for one means.

mod message_keys;
mod passed_values;

pub(crate) use message_keys::MessageSender;

use crate::request::state::{admitted::AdmittedRequest, context::AcceptedCaller};
use actors::credentials::identity::{Credential, Identity};
use cache::key::KeyWriter;
use config::{AuthProvider, CacheSharing, LimitMode, Route};
use smallvec::SmallVec;
use std::sync::Arc;

pub(crate) struct Caller<'a> {
    /// The identity of all credentials together, as endpoints are told it.
    pub(crate) identity: &'a Identity,
    proofs: SmallVec<Proof<'a>, 2>,
    /// Whether no provider of the route is in shadow mode. Such a provider lets a caller pass whose
    /// credential it has refused, and the endpoint may know that credential.
    is_enforced: bool,
}

/// What one provider has found out.
#[derive(Clone, Copy)]
struct Proof<'a> {
    provider: &'a AuthProvider,
    identity: &'a Identity,
}

impl<'a> Caller<'a> {
    /// Returns the caller of a request that was admitted to a route. `None` if it is anonymous.
    pub(crate) fn new(
        admitted: &'a AdmittedRequest<'_>,
        accepted: &'a [AcceptedCaller],
    ) -> Option<Self> {
        let providers = &admitted.live_route.providers;
        let mut proofs = SmallVec::new();
        for (index, identity) in accepted {
            if let Some(live) = providers.iter().find(|live| live.index == *index) {
                let provider = &live.provider;
                proofs.push(Proof { provider, identity });
            }
        }

        Some(Self {
            identity: admitted.identity.as_deref()?,
            proofs,
            is_enforced: providers
                .iter()
                .all(|live| live.provider.mode == LimitMode::Enforce),
        })
    }

    /// Returns the caller of one of shoal's own pages, whose credential these providers accept.
    pub(crate) fn for_page(
        identity: &'a Identity,
        providers: impl Iterator<Item = &'a AuthProvider>,
    ) -> Self {
        Self {
            identity,
            proofs: providers
                .map(|provider| Proof { provider, identity })
                .collect(),
            is_enforced: true,
        }
    }

    /// Adds the caller to a cache key, in as much detail as the sharing rule `per` needs. Returns
    /// false if the credentials do not give that detail.
    pub(crate) fn write_cache_key(&self, per: &CacheSharing, writer: &mut KeyWriter) -> bool {
        match per {
            CacheSharing::Anonymous | CacheSharing::All => true,
            CacheSharing::Caller => {
                self.write_credentials(writer);
                self.is_one_caller(Proof::names_caller)
            }
            CacheSharing::Client => {
                self.write_client(writer);
                self.proofs.iter().any(|proof| {
                    Arc::ptr_eq(&proof.identity.client, &self.identity.client)
                        && proof.names_client()
                })
            }
            CacheSharing::Claim(name) => {
                let claims = &self.identity.claims;
                let Some(text) = claims.text(name) else {
                    return false;
                };
                self.write_issuers(writer);
                writer.add(&*text);

                // As text, the string `"a,b"` and the list `["a", "b"]` are the same.
                if text.contains(',') {
                    writer.add_optional(claims.get(name).map(ToString::to_string));
                }
                true
            }
        }
    }

    /// Whether the caller has what a route asks for, and so may know of its limits.
    pub(crate) fn may_use(&self, route: &Route) -> bool {
        let mut providers = self.proofs.iter().map(|proof| &proof.provider.name);
        providers.any(|name| route.has_provider(name))
            && self.identity.check_access(&route.access).is_ok()
    }

    /// Whether the caller may see the usage of its client. All users of an application have that
    /// application as their client, so one of them would see the usage of all.
    pub(crate) fn may_see_usage(&self) -> bool {
        let Credential::Token(subject) = &self.identity.credential else {
            return true;
        };

        // A token without a subject may name its user in any claim.
        has_subject(self.identity) && *subject == self.identity.client.name
    }

    /// The same name may be another caller at another provider, or in another tenant of an issuer.
    fn write_issuers(&self, writer: &mut KeyWriter) {
        for Proof { provider, identity } in &self.proofs {
            writer
                .add(provider.name.as_str())
                .add_optional(identity.claims.text("iss").as_deref())
                .add_optional(identity.claims.text("tid").as_deref());
        }
    }

    fn write_client(&self, writer: &mut KeyWriter) {
        self.write_issuers(writer);
        writer.add(&*self.identity.client.name);
    }

    /// Writes each credential with its rights, so the result changes when a key is rotated.
    fn write_credentials(&self, writer: &mut KeyWriter) {
        self.write_issuers(writer);
        for Proof { identity, .. } in &self.proofs {
            writer
                .add(&*identity.client.name)
                .add(identity.credential.id())
                .add_optional(identity.claims.text("sub").as_deref());
        }

        writer.add_list(self.identity.scopes.iter().map(|scope| &**scope));
        writer.add_list(self.identity.roles.iter().map(|role| &**role));
    }

    /// Whether the credentials together stand for one caller, if each does for which `is_named`
    /// holds.
    fn is_one_caller(&self, is_named: fn(&Proof<'a>) -> bool) -> bool {
        // An external service may allow a request without naming its caller. That does no harm,
        // because the headers that it adds for the endpoint are in the key.
        let is_external =
            |proof: &Proof<'_>| matches!(proof.identity.credential, Credential::External(_));

        self.is_enforced
            && self.proofs.iter().any(is_named)
            && self
                .proofs
                .iter()
                .all(|proof| is_named(proof) || is_external(proof))
    }
}

impl Proof<'_> {
    /// Whether the credential identifies one individual caller. A token without `sub` or `oid`, for
    /// example, does not.
    fn names_caller(&self) -> bool {
        match &self.identity.credential {
            Credential::ApiKey(_)
            | Credential::Password(_)
            | Credential::Webhook(_)
            | Credential::Certificate(_) => true,
            Credential::Token(id) => !id.is_empty() && has_subject(self.identity),
            Credential::External(_) => self.names_client(),
        }
    }

    /// Whether the identity names one client. An external service that names no user gives all
    /// callers the name of its provider.
    fn names_client(&self) -> bool {
        match &self.identity.credential {
            Credential::External(user) => {
                !user.is_empty() && **user != *self.provider.name.as_str()
            }
            _ => true,
        }
    }

    fn is_token_without_subject(&self) -> bool {
        matches!(self.identity.credential, Credential::Token(_)) && !has_subject(self.identity)
    }
}

fn has_subject(identity: &Identity) -> bool {
    let claims = &identity.claims;
    claims.text("oid").is_some() || claims.text("sub").is_some()
}
