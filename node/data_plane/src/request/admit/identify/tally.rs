//! Combines the results of a route's authentication providers according to the route's `auth`
//! setting.
//!
//! With `any` and `optional`, the first provider that accepts the caller decides. With `all`, the
//! first provider that refuses the caller decides, unless that provider is in shadow mode (a dry
//! run). If all providers are in shadow mode, every caller passes.

use super::refusal::{IdentityRefusal, forbidden};
use crate::request::rejection::Rejection;
use actors::credentials::identity::{Credential, Identity};
use config::{AccessRules, AuthRule, LimitMode};
use live::snapshot::LiveProvider;
use std::sync::Arc;

/// What the providers that have been asked so far have answered.
pub(super) struct Tally {
    rule: AuthRule,
    accepted: Option<Accepted>,
    refused: Option<Refused>,
}

struct Accepted {
    /// The caller's identity, merged from all providers that have accepted it.
    identity: Arc<Identity>,
    /// The index, among the route's providers, of the one that names the client.
    position: usize,
}

/// The refusal that the caller is told, out of all that providers have given.
struct Refused {
    why: IdentityRefusal,
    /// The index of the refusing provider among those of the route.
    position: usize,
}

/// Whether further providers can still change the outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TallyState {
    Open,
    Decided,
}

impl Tally {
    pub(super) fn new(rule: AuthRule) -> Self {
        Self {
            rule,
            accepted: None,
            refused: None,
        }
    }

    /// Whether each provider's own credential has to meet the route's access rules. With the rule
    /// `all`, any of the credentials may meet them.
    pub(super) fn checks_each(&self) -> bool {
        self.rule != AuthRule::All
    }

    /// Returns the caller's identity, as far as the providers that have accepted it so far know it.
    pub(super) fn identity(&self) -> Option<&Arc<Identity>> {
        self.accepted.as_ref().map(|accepted| &accepted.identity)
    }

    /// Returns the refusal that the caller would be told so far, if it is that of the provider at
    /// `position`.
    pub(super) fn refusal_by(&self, position: usize) -> Option<&IdentityRefusal> {
        match &self.refused {
            Some(refused) if refused.position == position => Some(&refused.why),
            _ => None,
        }
    }

    /// Records the answer of the authentication provider at `position`.
    pub(super) fn add(
        &mut self,
        providers: &[Arc<LiveProvider>],
        position: usize,
        answer: Result<Arc<Identity>, IdentityRefusal>,
    ) -> TallyState {
        let needs_all = self.rule == AuthRule::All;
        let is_decided = match answer {
            Ok(identity) => {
                self.accept(identity, position);
                !needs_all
            }
            Err(_) if needs_all && is_shadow(&providers[position]) => return TallyState::Open,
            Err(why) => {
                self.refuse(why, position, providers);
                needs_all
            }
        };

        if is_decided {
            TallyState::Decided
        } else {
            TallyState::Open
        }
    }

    /// Merges an identity into the caller's. The provider that comes first in the route's list
    /// names the client, even if it has answered last because it had to wait.
    #[inline(always)]
    fn accept(&mut self, identity: Arc<Identity>, position: usize) {
        self.accepted = Some(match self.accepted.take() {
            None => Accepted { identity, position },
            Some(known) if known.position < position => Accepted {
                identity: known.identity.joined_with(&identity),
                position: known.position,
            },
            Some(known) => Accepted {
                identity: identity.joined_with(&known.identity),
                position,
            },
        });
    }

    /// Keeps a refusal if it ranks higher than all before it.
    #[inline(always)]
    fn refuse(&mut self, why: IdentityRefusal, position: usize, providers: &[Arc<LiveProvider>]) {
        if let Some(kept) = &self.refused
            && kept.why.rank(&providers[kept.position]) >= why.rank(&providers[position])
        {
            return;
        }
        self.refused = Some(Refused { why, position });
    }

    /// Returns the caller's identity or its rejection. `Ok(None)` for a caller that passes without
    /// being known.
    pub(super) fn outcome(
        self,
        providers: &[Arc<LiveProvider>],
        access: &AccessRules,
    ) -> Result<Option<Arc<Identity>>, Rejection> {
        if let Some(Accepted { identity, .. }) = self.accepted {
            match self.rule {
                AuthRule::Any | AuthRule::Optional => return Ok(Some(identity)),
                AuthRule::All if self.refused.is_none() => {
                    return check_merged_identity(identity, providers, access);
                }
                AuthRule::All => {}
            }
        }

        let Some(Refused { why, position }) = self.refused else {
            return Ok(None);
        };
        let may_stay_anonymous = self.rule == AuthRule::Optional && why.is_absent();
        if may_stay_anonymous || are_all_shadow(providers) {
            return Ok(None);
        }

        Err(why.rejection(&providers[position], providers, access))
    }
}

/// Applies the route's access rules under the rule `all`, where the caller's credentials may meet
/// them together.
#[inline(always)]
fn check_merged_identity(
    identity: Arc<Identity>,
    providers: &[Arc<LiveProvider>],
    access: &AccessRules,
) -> Result<Option<Arc<Identity>>, Rejection> {
    match identity.check_access(access) {
        Ok(()) => Ok(Some(identity)),
        Err(_) if are_all_shadow(providers) => Ok(None),
        Err(why) => {
            let is_token =
                matches!(identity.credential, Credential::Token(_)) || !identity.claims.is_empty();
            Err(forbidden(why, is_token, access))
        }
    }
}

fn is_shadow(live: &LiveProvider) -> bool {
    live.provider.mode == LimitMode::Shadow
}

fn are_all_shadow(providers: &[Arc<LiveProvider>]) -> bool {
    providers.iter().all(|live| is_shadow(live))
}
