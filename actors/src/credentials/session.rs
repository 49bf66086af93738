//! The session of a browser that has signed in: what its cookie holds, and when it has to be
//! renewed or has ended.
//!
//! Nodes do not store sessions. The session cookie is encrypted with a key derived from the pepper
//! (a secret of the cluster), and a logout is stored as a replicated revocation record. All times
//! are seconds since 1970. The node's `request/features/login.rs` applies these rules to requests.

mod kept_claims;
mod pending_login;
mod seal;
#[cfg(test)]
mod tests;

pub use kept_claims::{ClaimOrigins, ClaimPart};
pub use pending_login::{Browser, CallbackStep, PENDING_MAX, PendingLogin};
pub use seal::SessionSeal;

use super::{
    claims::Claims, identity::Identity, token_records::IssuedTokens, token_verifier::identity_of,
};
use cluster::replica::{RecordId, RecordKind};
use config::{ClaimUse, LoginPolicy, TokenIssuer};
use kept_claims::KeptClaims;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{sync::Arc, time::Duration};

/// A session's token is refreshed when a fifth of its lifetime is left, but at most this many
/// seconds before it expires.
const EARLY_MAX: u64 = 60;

/// The seconds after which a session is refreshed again while requests to the OIDC issuer's
/// UserInfo endpoint fail.
const USER_INFO_RETRY: u64 = 30;

/// The allowed clock skew between nodes, in seconds: a logout also ends sessions that seem to have
/// begun this much later.
const CLOCK_SKEW_MAX: u64 = 30;

/// The claims by which an operator can name a user whose sessions are to be revoked, in addition to
/// the claim that is configured as the client's name.
const USER_CLAIMS: [&str; 4] = ["sub", "oid", "email", "preferred_username"];

/// The tokens and claims that an OIDC issuer has returned for an authorization code or a refresh
/// token. It has secrets, so it cannot be printed.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Grant {
    /// The user's claims; `None` if a refresh has not returned all of them.
    pub claims: Option<Map<String, Value>>,
    /// The issuer's access token. Empty if the issuer has sent only an ID token.
    pub access_token: String,
    pub refresh_token: Option<String>,
    pub issued: u64,
    pub lifetime: u64,
    pub origins: Option<ClaimOrigins>,
    /// The claims from only the ID token or only the user info. It is set instead of `claims` if a
    /// refresh returned only one of the two.
    pub part: Option<ClaimPart>,
    pub has_user_info_failed: bool,
    /// Why claims are missing, for operators.
    pub remark: Option<String>,
    /// The ID token, kept only if the logout needs it.
    pub id_token: Option<String>,
}

/// A browser's session, as stored in its cookie. The field names are part of the cookie, which
/// later releases have to read.
#[derive(Clone, Serialize, Deserialize)]
pub struct Session {
    pub id: u64,
    /// Hashes of the user's names and of the issuer's session id. Revoking one of these hashes ends
    /// all sessions that have it.
    marks: Vec<u64>,
    pub began: u64,
    /// How often the session has been refreshed.
    pub round: u32,
    renews: u64,
    expires: u64,
    pub refresh: Option<String>,
    /// The access token, kept only if it is forwarded to endpoints.
    pub access: Option<String>,
    kept: KeptClaims,
    /// The ID token, kept for the logout at the issuer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_token: Option<String>,
    /// Set while refreshes fail to renew all of the session's claims: the expiry of the last token
    /// that came with all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    confirmed_until: Option<u64>,
    /// The id of the first session of this user in this browser, if later logins have replaced it.
    /// One logout ends them all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_id: Option<u64>,
}

/// The ids and start time of a browser session, which are enough to check whether a logout has
/// revoked it.
#[derive(Debug)]
pub struct SessionHandle {
    pub provider: Box<str>,
    ids: [Option<u64>; 2],
    marks: Vec<u64>,
    began: u64,
}

/// Selects the browser sessions that a revocation ends: one session, those of an issuer's session,
/// or those of a user.
#[derive(Clone, Copy)]
pub enum SessionMark<'a> {
    /// One session, by its id.
    Own(u64),
    /// The sessions that belong to this `sid`, the issuer's own session id.
    OfIssuer(&'a str),
    User(&'a str),
}

/// Why a request has no session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionFault {
    Missing,
    Damaged,
    Expired,
    /// The session lacks a claim or token that the configuration now needs, and cannot be
    /// refreshed.
    Outdated,
    SignedOut,
    RefreshRefused,
    /// The provider no longer accepts the user's tenant.
    OtherTenant,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    Good,
    /// The session should be refreshed, but can be used if the issuer is down.
    Due,
    /// The session cannot be used without a refresh.
    NeedsRefresh,
    /// The session's claims have been expired for longer than the `stale_ok` setting allows, and a
    /// refresh has just failed to renew them.
    Unconfirmed,
    Over(SessionFault),
}

impl SessionMark<'_> {
    fn number(self) -> u64 {
        let text = match self {
            Self::Own(id) => return id,
            Self::OfIssuer(sid) => format!("sid {sid}"),
            Self::User(name) => format!("user {}", name.to_lowercase()),
        };
        u128::from_be_bytes(RecordId::from_name(RecordKind::REVOKED_TOKEN, text.as_bytes()).0)
            as u64
    }

    /// Returns the id of the record that revokes these sessions. It includes the provider, so that
    /// one issuer cannot end another's sessions.
    pub fn record(self, provider: &str) -> RecordId {
        record_of(self.number(), provider)
    }
}

fn record_of(mark: u64, provider: &str) -> RecordId {
    RecordId::from_name(
        RecordKind::REVOKED_TOKEN,
        &[b"login ", &mark.to_be_bytes()[..], provider.as_bytes()].concat(),
    )
}

fn is_revoked(
    provider: &str,
    (ids, marks, began): ([Option<u64>; 2], &[u64], u64),
    revoked: &IssuedTokens,
) -> bool {
    let at = |mark: &u64| revoked.revoked_at(record_of(*mark, provider));
    ids.iter().flatten().any(|id| at(id).is_some())
        || marks
            .iter()
            .filter_map(at)
            .any(|at| at + CLOCK_SKEW_MAX >= began)
}

impl SessionHandle {
    pub fn is_revoked(&self, revoked: &IssuedTokens) -> bool {
        is_revoked(&self.provider, (self.ids, &self.marks, self.began), revoked)
    }
}

impl Session {
    /// Starts a session from the issuer's grant. `wanted` lists the claims that routes read.
    pub fn begin(
        id: u64,
        grant: Grant,
        (provider, policy): (&str, &LoginPolicy),
        wanted: &[ClaimUse<'_>],
        revoked: &IssuedTokens,
    ) -> Self {
        let claims = Claims::new(grant.claims.clone().unwrap_or_default());
        let names = USER_CLAIMS
            .into_iter()
            .chain(policy.tokens.claims.client.as_deref())
            .filter_map(|name| claims.text(name));

        let of_issuer = claims
            .text("sid")
            .map(|sid| SessionMark::OfIssuer(&sid).number());
        let mut marks: Vec<u64> = names
            .map(|name| SessionMark::User(&name).number())
            .chain(of_issuer)
            .collect();
        marks.sort_unstable();
        marks.dedup();

        // A revocation by a clock that is ahead must not end the login that follows it.
        let after = marks
            .iter()
            .filter_map(|mark| revoked.revoked_at(record_of(*mark, provider)))
            .max()
            .map_or(0, |at| at + CLOCK_SKEW_MAX + 1);

        let began = grant.issued.max(after);
        let mut session = Self {
            id,
            marks,
            began,
            round: 0,
            renews: 0,
            expires: 0,
            refresh: None,
            access: None,
            kept: KeptClaims::default(),
            id_token: None,
            confirmed_until: None,
            first_id: None,
        };
        session.take(grant, policy, wanted);
        session
    }

    /// Updates the session with the tokens and claims of a login or refresh.
    pub fn take(&mut self, grant: Grant, policy: &LoginPolicy, wanted: &[ClaimUse<'_>]) {
        let mut is_unconfirmed = grant.has_user_info_failed;
        if let Some(claims) = grant.claims {
            self.kept = KeptClaims::new(claims, grant.origins, wanted);
        } else if let Some(part) = grant.part {
            let (kept, has_earlier_claims) = self.kept.renewed(part, wanted);
            self.kept = kept;
            is_unconfirmed &= has_earlier_claims;
        }

        self.confirmed_until = is_unconfirmed.then(|| self.confirmed_until.unwrap_or(self.expires));

        self.round += 1;
        self.expires = grant.issued.saturating_add(grant.lifetime);
        self.renews = self.expires - (grant.lifetime / 5).min(EARLY_MAX);
        if is_unconfirmed {
            self.renews = self.renews.min(grant.issued + USER_INFO_RETRY);
        }

        self.refresh = grant.refresh_token.or(self.refresh.take());
        self.access = policy.tokens.forward.then_some(grant.access_token);
        self.id_token = if policy.logout.sends_id_token {
            grant.id_token.or(self.id_token.take())
        } else {
            None
        };
    }

    /// Whether the session has kept enough claims to answer the lookups in `needed`.
    pub fn knows<'a>(&self, needed: impl Iterator<Item = ClaimUse<'a>>) -> bool {
        kept_claims::covers(&self.kept.known, needed)
    }

    /// Returns the session ids that a logout revokes: this session's, and that of the first session
    /// that it has replaced.
    pub fn ids(&self) -> [Option<u64>; 2] {
        [Some(self.id), self.first_id]
    }

    pub fn subject(&self) -> &str {
        self.kept
            .claims
            .get("sub")
            .and_then(Value::as_str)
            .unwrap_or_default()
    }

    pub fn ends(&self, policy: &LoginPolicy) -> u64 {
        self.began.saturating_add(policy.session.as_secs())
    }

    pub fn is_revoked(&self, provider: &str, revoked: &IssuedTokens) -> bool {
        is_revoked(provider, (self.ids(), &self.marks, self.began), revoked)
    }

    /// Decides whether the session is usable, needs a refresh or is over. `needed` lists the claims
    /// that the route reads. `stale_ok` is how long after its token has expired a session may be
    /// used without a refresh.
    pub fn standing<'a>(
        &self,
        (policy, stale_ok): (&LoginPolicy, Option<Duration>),
        needed: impl Iterator<Item = ClaimUse<'a>>,
        now: u64,
    ) -> Standing {
        let forwards = policy.tokens.forward;
        let is_outdated = !self.knows(needed) || forwards && self.access.is_none();
        let confirmed_until = self.confirmed_until.unwrap_or(self.expires);
        let is_stale = stale_ok
            .is_some_and(|stale_ok| now >= confirmed_until.saturating_add(stale_ok.as_secs()));

        let tenant = || {
            self.kept
                .claims
                .get("tid")
                .and_then(Value::as_str)
                .unwrap_or_default()
        };

        let is_of_other_tenant =
            matches!(&policy.tokens.issuer, TokenIssuer::Entra(entra) if !entra.accepts(tenant()));

        match self.refresh {
            _ if now >= self.ends(policy) => Standing::Over(SessionFault::Expired),
            _ if is_of_other_tenant => Standing::Over(SessionFault::OtherTenant),
            None if is_outdated => Standing::Over(SessionFault::Outdated),
            None if is_stale || forwards && now >= self.expires => {
                Standing::Over(SessionFault::Expired)
            }
            None => Standing::Good,
            Some(_) if is_stale && now < self.renews => Standing::Unconfirmed,
            Some(_) if is_outdated || is_stale => Standing::NeedsRefresh,
            Some(_) if now >= self.renews => Standing::Due,
            Some(_) => Standing::Good,
        }
    }

    pub fn into_identity(self, provider: &str, policy: &LoginPolicy) -> Identity {
        let ids = self.ids();
        let KeptClaims {
            mut claims, known, ..
        } = self.kept;
        claims
            .entry("iss")
            .or_insert_with(|| (*policy.issuer).into());

        let handle = SessionHandle {
            provider: provider.into(),
            ids,
            marks: self.marks,
            began: self.began,
        };
        identity_of(Claims::new(claims), &policy.tokens.claims, None)
            .for_session(Arc::new(handle), known)
    }

    /// Names the largest claim or token in the session, for an operator who has to make the cookie
    /// fit.
    pub fn largest_part(&self) -> String {
        let tokens = [
            ("the access token (stored for `forward`)", &self.access),
            ("the refresh token", &self.refresh),
        ];
        let tokens =
            tokens.map(|(name, token)| (token.as_ref().map_or(0, String::len), name.to_string()));
        let claims = self
            .kept
            .claims
            .iter()
            .map(|(name, value)| (value.to_string().len(), format!("the claim `{name}`")));

        claims.chain(tokens).max().unwrap_or_default().1
    }
}

impl Identity {
    /// Whether the identity can answer the claim lookups in `needed`. A session holds only the
    /// claims that were read when it was made.
    pub fn knows_claims<'a>(&self, needed: impl Iterator<Item = ClaimUse<'a>>) -> bool {
        self.known_claims
            .as_ref()
            .is_none_or(|known| kept_claims::covers(known, needed))
    }
}

impl SessionFault {
    /// Returns the label of this fault in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Missing => "nothing_shown",
            Self::Damaged => "malformed",
            Self::Expired | Self::Outdated => "expired",
            Self::SignedOut | Self::RefreshRefused | Self::OtherTenant => "revoked",
        }
    }

    pub fn text(self) -> &'static str {
        match self {
            Self::Missing => "the browser is not signed in",
            Self::Damaged => {
                "the session cookie is corrupt, belongs to another host, or was encrypted with a \
                 removed key"
            }
            Self::Expired => "the session has expired",
            Self::Outdated => {
                "the session is missing a claim or token that is now required, and cannot be \
                 refreshed"
            }
            Self::SignedOut => "the user has signed out of this session",
            Self::RefreshRefused => "the issuer refused to refresh the session",
            Self::OtherTenant => "the user's tenant is no longer listed in `tenants`",
        }
    }
}
