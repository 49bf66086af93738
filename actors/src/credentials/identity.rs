//! The identity of an authenticated caller: its client, credential, scopes and plan and, if the
//! credential is a token, its claims.
//!
//! Limits, templates, the access log and `explain` read an [`Identity`] and do not depend on the
//! kind of credential. The code that verifies a credential creates the identity: for API keys,
//! [`ApiKey::identity`](crate::credentials::api_keys::ApiKey::identity), for tokens,
//! [`TokenVerifier::verify`](crate::credentials::token_verifier::TokenVerifier::verify).

use crate::credentials::{
    api_key_format::ApiKeyId,
    claims::Claims,
    jwt::KeySet,
    record_content::{ClientAttributes, ClientProfile, UserTerms},
    session::SessionHandle,
};
use arc_swap::ArcSwapOption;
use config::{AccessRules, CertificateField, ClientNames, ProviderName, Secret};
use http::{HeaderName, HeaderValue};
use std::{
    fmt,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    sync::{
        Arc, Mutex,
        atomic::{
            AtomicBool,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
};
use strum::EnumCount;

static X_SHOAL_CLIENT: HeaderName = HeaderName::from_static("x-shoal-client");
static X_SHOAL_KEY: HeaderName = HeaderName::from_static("x-shoal-key");
static X_SHOAL_SCOPES: HeaderName = HeaderName::from_static("x-shoal-scopes");

/// The identity of an authenticated caller. It is immutable; the data that can change at run time
/// is in its [`Client`].
#[derive(Debug)]
pub struct Identity {
    pub client: Arc<Client>,
    pub credential: Credential,
    /// The credential's public id, as endpoints receive it.
    pub credential_header: HeaderValue,
    pub scopes: Vec<Arc<str>>,
    /// The scopes, separated by spaces, as endpoints receive them. `None` where there are none.
    pub scopes_header: Option<HeaderValue>,
    /// The [`header_fields`](Self::header_fields) serialised as HTTP/1.1 header lines. They are
    /// built once, because every request that forwards the caller's identity writes them.
    pub h1_fields: Box<[u8]>,
    pub roles: Vec<Arc<str>>,
    /// The claims of the caller's token. Empty for other credentials.
    pub claims: Claims,
    /// The client certificate that a provider has accepted.
    pub certificate: Option<Arc<CertificateTexts>>,
    /// The session of a browser that has signed in.
    pub session: Option<Arc<SessionHandle>>,
    /// The [`fingerprint`] of the signing key or the password hash that has verified the credential.
    pub verified_by: Option<u64>,
    /// An opaque token, about which its issuer is asked again while a stream is open.
    pub introspected: Option<Secret>,
    /// For a session: hashes of the claim lookups that `claims` can answer. The session's cookie
    /// omits other claims.
    pub(super) known_claims: Option<Box<[u32]>>,
    /// The credential's own plan, which takes precedence over the client's.
    plan: Option<Arc<str>>,
    pub(super) linked: Mutex<Option<LinkedIdentity>>,
}

/// What `clients` of a provider has made of an identity, at one version of the clients' records.
#[derive(Debug)]
pub(super) struct LinkedIdentity {
    pub(super) provider: ProviderName,
    pub(super) names: ClientNames,
    pub(super) version: u64,
    /// `None` if the identity stays as it is.
    pub(super) identity: Option<Arc<Identity>>,
}

/// The fields of a client certificate as strings for template placeholders, in the order of
/// [`CertificateField`]. A field that the certificate lacks is an empty string.
#[derive(Debug)]
pub struct CertificateTexts(pub [String; CertificateField::COUNT]);

/// The credential with which a caller authenticated, named by its public id. It holds no secret.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Credential {
    ApiKey(ApiKeyId),
    /// The subject of a token.
    Token(Arc<str>),
    /// The name that a caller has proven with its password.
    Password(Arc<str>),
    /// The id of a caller that an external authentication service has accepted.
    External(Arc<str>),
    /// A webhook signature. Holds the name of the authentication provider whose secret has signed
    /// the request body.
    Webhook(Arc<str>),
    /// The fingerprint of a client certificate.
    Certificate(Arc<str>),
}

/// A client: the owner of credentials such as API keys. The identities of all its credentials share
/// this value, so that a change applies to all of them at once.
#[derive(Debug)]
pub struct Client {
    pub name: Arc<str>,
    /// The client's name, as the header value that is sent to endpoints.
    pub header: HeaderValue,
    plan: ArcSwapOption<Arc<str>>,
    /// The client's id in other systems.
    reference: ArcSwapOption<Arc<str>>,
    attributes: ArcSwapOption<ClientAttributes>,
    /// Whether the client's record has arrived. Until then its state is unknown, and its API keys
    /// are refused.
    known: AtomicBool,
    disabled: AtomicBool,
    ended: AtomicBool,
    /// The client's password hash and what it allows; `None` for a client without a password.
    user: ArcSwapOption<User>,
    assertion_keys: ArcSwapOption<AssertionKeys>,
}

/// The public keys that verify a client's signed assertions, and the scopes allowed in tokens
/// issued for such an assertion.
pub struct AssertionKeys {
    pub keys: KeySet,
    pub scopes: Vec<Arc<str>>,
}

impl fmt::Debug for AssertionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AssertionKeys({})", self.keys.keys().len())
    }
}

/// A client that signs in with a password.
#[derive(Debug)]
pub struct User {
    /// The argon2id hash of the user's password.
    pub password_hash: Secret,
    pub terms: UserTerms,
}

/// Why an accepted credential does not allow a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessDenial {
    Network,
    Method,
    Scope,
    Role,
    Claim,
    /// The route asks for a claim that the issuer has left out because it is too long.
    ClaimTooLong,
}

/// The name of the client of a token that names none.
pub const UNNAMED_CLIENT: &str = "-";

/// Recognises a signing key or a password hash after its file has been read again.
pub fn fingerprint(secret: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(secret)
}

impl Identity {
    pub fn new(
        client: Arc<Client>,
        credential: Credential,
        scopes: Vec<Arc<str>>,
        plan: Option<Arc<str>>,
    ) -> Self {
        let scopes_header = (!scopes.is_empty())
            .then(|| config::header_text(scopes.join(" ")).ok())
            .flatten();
        let credential_header = header(credential.id());
        let mut identity = Self {
            client,
            credential_header,
            credential,
            scopes,
            scopes_header,
            h1_fields: Box::default(),
            roles: Vec::new(),
            claims: Claims::default(),
            certificate: None,
            session: None,
            verified_by: None,
            introspected: None,
            known_claims: None,
            plan,
            linked: Mutex::default(),
        };

        let lines = identity.header_fields().map(|(name, value)| {
            [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat()
        });
        identity.h1_fields = lines.collect::<Vec<_>>().concat().into();
        identity
    }

    /// Returns the `x-shoal-*` headers that identify the caller to endpoints.
    pub fn header_fields(&self) -> impl Iterator<Item = (&'static HeaderName, &HeaderValue)> {
        let always = [
            (&X_SHOAL_CLIENT, &self.client.header),
            (&X_SHOAL_KEY, &self.credential_header),
        ];
        always.into_iter().chain(
            self.scopes_header
                .iter()
                .map(|scopes| (&X_SHOAL_SCOPES, scopes)),
        )
    }

    pub fn with_claims(self, roles: Vec<Arc<str>>, claims: Claims) -> Self {
        Self {
            roles,
            claims,
            ..self
        }
    }

    pub fn verified_by(self, fingerprint: u64) -> Self {
        Self {
            verified_by: Some(fingerprint),
            ..self
        }
    }

    pub(super) fn for_session(self, session: Arc<SessionHandle>, known: Vec<u32>) -> Self {
        Self {
            session: Some(session),
            known_claims: Some(known.into()),
            ..self
        }
    }

    pub(super) fn renamed(&self, client: Arc<Client>, credential: Credential) -> Self {
        Self {
            roles: self.roles.clone(),
            claims: self.claims.clone(),
            certificate: self.certificate.clone(),
            session: self.session.clone(),
            verified_by: self.verified_by,
            introspected: self.introspected.clone(),
            known_claims: self.known_claims.clone(),
            ..Self::new(client, credential, self.scopes.clone(), self.plan.clone())
        }
    }

    /// Returns the names by which an operator may mean this caller.
    pub fn names(&self) -> Vec<Arc<str>> {
        let claimed = [
            "client_id",
            "azp",
            "sub",
            "username",
            "email",
            "preferred_username",
        ]
        .into_iter()
        .filter_map(|name| self.claims.text(name))
        .map(Arc::from);

        [self.client.name.clone(), self.credential.id().into()]
            .into_iter()
            .chain(claimed)
            .collect()
    }

    pub fn with_certificate(self, certificate: Option<Arc<CertificateTexts>>) -> Self {
        Self {
            certificate,
            ..self
        }
    }

    /// Returns a field of the client certificate, or `None` if there is no certificate or it lacks
    /// the field.
    pub fn certificate_field(&self, field: CertificateField) -> Option<&str> {
        Some(&*self.certificate.as_ref()?.0[field as usize]).filter(|text| !text.is_empty())
    }

    /// Returns this identity with the scopes, roles, claims and certificate of `other` added, for a
    /// request with two credentials.
    pub fn joined_with(self: Arc<Self>, other: &Self) -> Arc<Self> {
        if other.scopes.is_empty()
            && other.roles.is_empty()
            && other.claims.is_empty()
            && other.certificate.is_none()
        {
            return self;
        }

        let both = |own: &[Arc<str>], others: &[Arc<str>]| {
            own.iter()
                .chain(others.iter().filter(|it| !own.contains(it)))
                .cloned()
                .collect()
        };

        let joined = Self::new(
            self.client.clone(),
            self.credential.clone(),
            both(&self.scopes, &other.scopes),
            self.plan.clone(),
        );
        let joined = joined.with_certificate(
            self.certificate
                .clone()
                .or_else(|| other.certificate.clone()),
        );

        let joined = Self {
            session: self.session.clone().or_else(|| other.session.clone()),
            ..joined
        };
        Arc::new(joined.with_claims(
            both(&self.roles, &other.roles),
            self.claims.joined_with(&other.claims),
        ))
    }

    /// The plan of the credential or, without one, the client's current plan.
    pub fn plan(&self) -> Option<Arc<str>> {
        self.plan
            .clone()
            .or_else(|| self.client.plan.load().as_deref().cloned())
    }

    /// Refuses an identity that lacks what a route asks for.
    pub fn check_access(&self, rules: &AccessRules) -> Result<(), AccessDenial> {
        if rules.is_empty() {
            return Ok(());
        }

        if !rules
            .scopes
            .is_met(|scope| self.scopes.iter().any(|known| **known == *scope))
        {
            return Err(AccessDenial::Scope);
        }

        if !rules
            .roles
            .is_met(|role| self.roles.iter().any(|known| **known == *role))
        {
            // Entra ID's groups can stand for roles.
            let is_unknown = self.roles.is_empty() && self.claims.is_left_out("groups");
            return Err(if is_unknown {
                AccessDenial::ClaimTooLong
            } else {
                AccessDenial::Role
            });
        }

        for (name, values) in &rules.claims {
            if self.claims.is_left_out(name) {
                return Err(AccessDenial::ClaimTooLong);
            }
            if !self.claims.meets(name, values) {
                return Err(AccessDenial::Claim);
            }
        }

        Ok(())
    }
}

impl Credential {
    /// Returns the credential's public id, as the access log shows it.
    pub fn id(&self) -> &str {
        match self {
            Self::ApiKey(id) => id.as_str(),
            Self::Token(id)
            | Self::Password(id)
            | Self::External(id)
            | Self::Webhook(id)
            | Self::Certificate(id) => id,
        }
    }
}

impl Client {
    /// Creates a placeholder for a client whose replicated record has not arrived yet.
    pub(crate) fn new(name: Arc<str>) -> Self {
        Self {
            header: header(&name),
            name,
            plan: ArcSwapOption::empty(),
            reference: ArcSwapOption::empty(),
            attributes: ArcSwapOption::empty(),
            known: AtomicBool::new(false),
            disabled: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            user: ArcSwapOption::empty(),
            assertion_keys: ArcSwapOption::empty(),
        }
    }

    /// Creates a client that has no stored record, because its name comes from a credential other
    /// than shoal's own API keys.
    pub fn external(name: Arc<str>) -> Self {
        let client = Self::new(name);
        client.known.store(true, Release);
        client
    }

    /// Updates the client from its replicated record: plan, reference, attributes, and whether it
    /// is disabled or deleted (`ended`).
    pub(crate) fn update(&self, profile: ClientProfile, ended: bool) {
        self.plan.store(profile.plan.map(Arc::new));
        self.reference.store(profile.reference.map(Arc::new));
        self.attributes
            .store((!profile.attributes.is_empty()).then(|| Arc::new(profile.attributes)));
        self.disabled.store(profile.disabled, Relaxed);
        self.ended.store(ended, Relaxed);
        self.known.store(true, Release);
    }

    pub(crate) fn set_user(&self, user: Option<User>) {
        self.user.store(user.map(Arc::new));
    }

    pub(crate) fn set_assertion_keys(&self, keys: Option<AssertionKeys>) {
        self.assertion_keys.store(keys.map(Arc::new));
    }

    pub fn assertion_keys(&self) -> Option<Arc<AssertionKeys>> {
        self.assertion_keys.load_full()
    }

    /// The client's password and what it allows.
    pub fn user(&self) -> Option<Arc<User>> {
        self.user.load_full()
    }

    /// Whether the client exists and is neither disabled nor revoked.
    pub fn is_active(&self) -> bool {
        self.is_known() && !self.is_shut_out()
    }

    /// Whether an operator has disabled or revoked the client.
    pub fn is_shut_out(&self) -> bool {
        self.is_disabled() || self.is_ended()
    }

    /// The client's id in other systems, if its record has one.
    pub fn reference(&self) -> Option<Arc<str>> {
        self.reference.load().as_deref().cloned()
    }

    pub fn attribute(&self, name: &str) -> Option<Arc<str>> {
        self.attributes.load().as_ref()?.get(name).cloned()
    }

    pub(crate) fn is_known(&self) -> bool {
        self.known.load(Acquire)
    }

    pub(crate) fn is_disabled(&self) -> bool {
        self.disabled.load(Relaxed)
    }

    /// Whether the client was deleted, which revokes its credentials.
    pub(crate) fn is_ended(&self) -> bool {
        self.ended.load(Relaxed)
    }
}

/// Converts a name to a header value in UTF-8, or to `-` if the name is not valid in a header.
fn header(name: &str) -> HeaderValue {
    match HeaderValue::from_bytes(name.as_bytes()) {
        // An endpoint drops white space at the ends, and would read another caller's name.
        Ok(value) if name.trim_ascii().len() == name.len() => value,
        _ => HeaderValue::from_static("-"),
    }
}
