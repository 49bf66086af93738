//! Collects all access restrictions of a route in one value, and decides whether one such value is
//! at least as strict as another.
//!
//! This comparison is used for `--allow-open`, narrower routes, locked settings, files with another
//! name, and configuration documents that a node cannot serve.

use crate::{
    AccessKey, AccessKeys, AccessRules, AccountPolicy, AuthProvider, AuthRule, BodyOperation,
    BodyOperations, ClientAuth, Expression, Limit, LimitMode, ListenerConfig, ListenerName,
    LookupConfig, NetworkRules, ProcessorConfig, ProcessorFailure, ProcessorWithRoute,
    RequestRewrite, RequiredValues, Requirements, Route, RouteAction, RouteOperations, RouteRules,
};
use std::{collections::HashSet, slice, sync::Arc};

#[derive(Clone, Copy)]
pub struct Protection<'r> {
    providers: &'r [Arc<AuthProvider>],
    rule: AuthRule,
    /// Whether callers need a credential, unless `access` exempts their network.
    asks_credentials: bool,
    access: &'r AccessRules,
    networks: &'r NetworkRules,
    /// The `require` conditions of `[defaults]`, followed by the route's own.
    conditions: &'r [Arc<Expression>],
    of_defaults: usize,
    processors: &'r [Arc<str>],
    /// The definitions of the route's external processors. If they are not given, comparisons treat
    /// processors with the same name as equal.
    definitions: &'r [ProcessorWithRoute],
    lookups: &'r [Arc<LookupConfig>],
    /// The listeners of the node, if they are given, and the names of those to which the route is
    /// limited.
    listeners: &'r [Arc<ListenerConfig>],
    listens_on: &'r [ListenerName],
    refuses_all: bool,
    /// How the path of an endpoint or a file is made. `None` if the route asks neither.
    request: Option<&'r RequestRewrite>,
    account: Option<&'r AccountPolicy>,
    operations: OperationList<'r>,
    /// For an operation of `operations_by` or `mcp`: the rules of its route, which hold as well.
    of_route: Option<&'r BodyOperation>,
}

/// The operations that a route serves, and what chooses among them.
#[derive(Clone, Copy)]
enum OperationList<'r> {
    Any,
    /// Only the operations of an enforced OpenAPI document.
    ByPath(&'r RouteOperations),
    ByValue(&'r BodyOperations),
    /// This is one operation. The list belongs to its route.
    Chosen,
}

/// One of the ways in which a route keeps callers out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Guard {
    /// The route answers every request with an error.
    Refusal,
    /// The route refuses a caller that has no credential.
    Credentials,
    Providers,
    Scopes,
    Roles,
    Claims,
    Allow,
    Deny,
    Conditions,
    Processors,
    /// The lookups whose answers may refuse a request, by themselves or through a condition.
    Lookups,
    /// The route refuses operations that it does not list, or has rules for some.
    Operations,
    /// The bounds of the keys that callers create for themselves.
    Account,
    /// The route's listeners refuse revoked client certificates.
    Revocations,
    /// The endpoint's path has a value of the caller.
    OwnPath,
}

impl Route {
    /// Returns the settings that restrict access to this route. Structs are destructured without
    /// `..`, so that a new field does not compile until someone decides whether it restricts
    /// access.
    pub fn protection(&self) -> Protection<'_> {
        let Self {
            providers,
            auth_rule,
            access,
            networks,
            rules,
            action,
            operations,
            operation,
            matcher,
            request,
            // Each version and operation is a route with a protection of its own.
            versions: _,
            // These refuse a request for its form or for the load, whoever its caller is.
            validate: _,
            limits: _,
            cost: _,
            reported_cost: _,
            importance: _,
            max_body: _,
            is_max_body_written: _,
            encoded_slash: _,
            semicolon: _,
            double_slash: _,
            double_escape: _,
            refuses_above_root: _,
            websocket: _,
            transparent: _,
            // These say what becomes of a request that is admitted.
            buffers_uploads: _,
            files: _,
            errors: _,
            enqueue: _,
            announcements: _,
            limit_headers: _,
            cors: _,
            response: _,
            compress: _,
            cache: _,
            purge: _,
            read_only_post: _,
            deadlines: _,
            retry: _,
            // These are no keys.
            id: _,
            index: _,
            build: _,
            named_headers: _,
            written: _,
            place: _,
        } = self;

        let (conditions, of_defaults, processors, is_refused) = match rules.as_deref() {
            Some(RouteRules {
                require,
                of_defaults,
                processors,
                object,
                // These are read below.
                lookups: _,
                body_operations: _,
                body_operation: _,
                // These are among the route's destinations.
                mirrors: _,
                fallbacks: _,
                service_document: _,
                terms_of_sides: _,
                // These refuse no caller.
                is_unlogged: _,
                is_mcp: _,
            }) => (
                &require[..],
                *of_defaults,
                &processors[..],
                object
                    .as_ref()
                    .is_some_and(|object| object.refusal.is_some()),
            ),
            None => (&[][..], 0, &[][..], false),
        };

        let refuses_all = is_refused
            || self.enqueue.is_none()
                && matches!(action, RouteAction::Respond(response) if response.status >= 400);
        let asks_credentials = *auth_rule != AuthRule::Optional
            && providers
                .iter()
                .any(|provider| provider.mode == LimitMode::Enforce);

        let operations = match (operations.as_deref(), self.body_operations()) {
            _ if operation.is_some() || self.body_operation().is_some() => OperationList::Chosen,
            (Some(listed), _) if listed.document.used.mode == LimitMode::Enforce => {
                OperationList::ByPath(listed)
            }
            (_, Some(listed)) if !listed.routes.is_empty() => OperationList::ByValue(listed),
            _ => OperationList::Any,
        };

        Protection {
            operations,
            of_route: self.body_operation(),
            providers,
            rule: *auth_rule,
            asks_credentials,
            access,
            networks,
            conditions,
            of_defaults,
            processors,
            definitions: &[],
            lookups: self.lookups(),
            listeners: &[],
            listens_on: &matcher.listeners,
            refuses_all,
            request: matches!(action, RouteAction::Forward(_) | RouteAction::Files)
                .then_some(&**request),
            account: self.account().map(|account| &**account),
        }
    }

    /// Whether a caller would gain by having this route's requests served by `other`: it would pass
    /// fewer checks, or evade a limit.
    pub fn is_stricter_than(&self, other: &Self) -> bool {
        let is_evaded = |limit: &Arc<Limit>| {
            limit.mode == LimitMode::Enforce && !other.limits.iter().any(|it| it.is_within(limit))
        };

        !other
            .protection()
            .is_at_least_as_strict_as(self.protection())
            || self.limits.iter().any(is_evaded)
    }
}

impl<'r> Protection<'r> {
    /// Adds the definitions of external processors, so that comparing the access restrictions of
    /// two routes also compares processor settings, such as `mode`.
    pub fn with_processors(self, definitions: &'r [ProcessorWithRoute]) -> Self {
        Self {
            definitions,
            ..self
        }
    }

    /// Adds the node's listeners, so that comparisons include what they ask of certificates.
    pub fn with_listeners(self, listeners: &'r [Arc<ListenerConfig>]) -> Self {
        Self { listeners, ..self }
    }

    fn own_listeners(self) -> impl Iterator<Item = &'r Arc<ListenerConfig>> {
        self.listeners.iter().filter(move |listener| {
            self.listens_on.is_empty() || self.listens_on.contains(&listener.name)
        })
    }

    /// Whether all of the route's listeners require a client certificate.
    pub fn needs_certificate(self) -> bool {
        let requires_one = |listener: &Arc<ListenerConfig>| {
            let tls = listener.tls.as_ref();
            tls.is_some_and(|tls| tls.client_auth == ClientAuth::Required)
        };
        self.own_listeners().next().is_some() && self.own_listeners().all(requires_one)
    }

    /// Returns the route's listeners that take client certificates, each with whether it has a
    /// revocation list.
    fn revocation_checks(self) -> impl Iterator<Item = (&'r ListenerName, bool)> {
        self.own_listeners().filter_map(|listener| {
            let tls = listener.tls.as_ref()?;
            (tls.client_auth != ClientAuth::None)
                .then_some((&listener.name, tls.client_crl.is_some()))
        })
    }

    pub fn checks_revocations(self) -> bool {
        self.revocation_checks().any(|(_, has_list)| has_list)
    }

    /// Returns the protection that these access and network rules of `[defaults]` give, whichever
    /// providers callers use.
    pub fn for_defaults(access: &'r AccessRules, networks: &'r NetworkRules) -> Self {
        Self {
            providers: &[],
            rule: AuthRule::All,
            asks_credentials: !access.is_empty(),
            access,
            networks,
            conditions: &[],
            of_defaults: 0,
            processors: &[],
            lookups: &[],
            definitions: &[],
            listeners: &[],
            listens_on: &[],
            refuses_all: false,
            request: None,
            account: None,
            operations: OperationList::Any,
            of_route: None,
        }
    }

    /// Whether these access restrictions are stricter than those of a route that sets none.
    pub fn has_guards(self) -> bool {
        !Protection::for_defaults(&AccessRules::default(), &NetworkRules::default())
            .is_at_least_as_strict_as(self)
    }

    pub fn is_at_least_as_strict_as(self, other: Protection<'r>) -> bool {
        self.lacks_of(other).next().is_none()
    }

    /// Returns the kinds of access restriction by which `other` may refuse a request that `self`
    /// admits. A restriction that cannot be compared is included.
    pub fn lacks_of(self, other: Self) -> impl Iterator<Item = Guard> {
        use Guard::{
            Account, Allow, Claims, Conditions, Credentials, Deny, Lookups, Operations, OwnPath,
            Processors, Providers, Refusal, Revocations, Roles, Scopes,
        };

        let all = [
            Refusal,
            Credentials,
            Providers,
            Scopes,
            Roles,
            Claims,
            Allow,
            Deny,
            Conditions,
            Processors,
            Lookups,
            Operations,
            Account,
            Revocations,
            OwnPath,
        ];

        let is_kept = move |guard| {
            other
                .stages()
                .all(|wanted| self.stages().any(|own| own.keeps(guard, wanted)))
        };

        all.into_iter()
            .filter(move |guard| !self.refuses_all && !is_kept(*guard))
    }

    /// Returns the checks that a caller passes one after the other: those of the route, then those
    /// of its operation.
    fn stages(self) -> impl Iterator<Item = Self> {
        self.of_route
            .map(|route| Self {
                access: &route.access,
                networks: &route.networks,
                ..self
            })
            .into_iter()
            .chain([self])
    }

    fn keeps(self, guard: Guard, other: Self) -> bool {
        let AccessRules {
            scopes,
            roles,
            claims,
            exempt,
        } = other.access;
        let NetworkRules { allow, deny } = other.networks;

        // Nothing is asked of a caller that needs no credential.
        let asks = |own: &[RequiredValues], wanted: &RequiredValues| {
            wanted.values.is_empty()
                || !other.asks_credentials
                || self.asks_credentials && own.iter().any(|own| implies(own, wanted))
        };
        let asks_all = |own: &Requirements, wanted: &Requirements| {
            let mut wanted = wanted.entries().iter();
            wanted.all(|wanted| asks(own.entries(), wanted))
        };

        let is_within = |own: &[ipnet::IpNet], all: &[ipnet::IpNet]| {
            own.iter()
                .all(|own| all.iter().any(|network| network.contains(own)))
        };

        match guard {
            Guard::Operations => self.operations.is_within(other.operations),
            Guard::Account => self
                .account
                .zip(other.account)
                .is_none_or(|(own, other)| own.is_within(other)),
            Guard::Revocations => {
                let was_unchecked = |name: &ListenerName| {
                    other
                        .revocation_checks()
                        .any(|(own, has_list)| own == name && !has_list)
                };

                !other.checks_revocations()
                    || self
                        .revocation_checks()
                        .all(|(name, has_list)| has_list || was_unchecked(name))
            }
            Guard::OwnPath => self.request.zip(other.request).is_none_or(|(own, other)| {
                other
                    .identity_in_path()
                    .all(|wanted| own.identity_in_path().any(|value| value == wanted))
            }),
            Guard::Refusal => !other.refuses_all,
            Guard::Credentials => {
                let is_for_exempt =
                    !self.networks.allow.is_empty() && is_within(&self.networks.allow, exempt);
                !other.asks_credentials
                    || self.asks_credentials && is_within(&self.access.exempt, exempt)
                    || is_for_exempt
            }
            Guard::Providers => {
                !other.asks_credentials
                    || !self.asks_credentials
                    || self.accepts_only_callers_of(other)
            }
            Guard::Scopes => asks_all(&self.access.scopes, scopes),
            Guard::Roles => asks_all(&self.access.roles, roles),
            Guard::Claims => claims.iter().all(|(name, wanted)| {
                let own = self.access.claims.iter().find(|(own, _)| own == name);
                asks(own.map_or(&[], |(_, own)| slice::from_ref(own)), wanted)
            }),
            Guard::Allow => {
                allow.is_empty()
                    || !self.networks.allow.is_empty() && is_within(&self.networks.allow, allow)
            }
            Guard::Deny => is_within(deny, &self.networks.deny),
            Guard::Conditions => other
                .conditions
                .iter()
                .all(|condition| self.conditions.contains(condition)),
            Guard::Lookups => {
                let are_read = other.conditions.iter().any(|it| it.reads_lookups());
                let mut deciding = other
                    .lookups
                    .iter()
                    .filter(|it| are_read || it.may_refuse());
                deciding.all(|wanted| self.lookups.iter().any(|own| own.decides_like(wanted)))
            }
            Guard::Processors => other.processors.iter().all(|name| {
                match (self.processor(name), other.processor(name)) {
                    (_, Some(wanted)) if wanted.is_shadow() => true,
                    (Some(own), Some(wanted)) if !is_as_strict(own, wanted) => false,
                    _ => self.processors.contains(name),
                }
            }),
        }
    }

    fn accepts_only_callers_of(self, other: Self) -> bool {
        let has = |all: &[Arc<AuthProvider>], wanted: &Arc<AuthProvider>| {
            all.iter()
                .any(|own| Arc::ptr_eq(own, wanted) || own.eq_ignoring_place(wanted))
        };

        let mut needed = other
            .providers
            .iter()
            .filter(|provider| provider.mode == LimitMode::Enforce);
        let needs_each = self.rule == AuthRule::All || self.providers.len() == 1;

        match other.rule {
            AuthRule::All => needs_each && needed.all(|provider| has(self.providers, provider)),
            _ if needs_each => needed.any(|provider| has(self.providers, provider)),
            _ => self
                .providers
                .iter()
                .all(|provider| has(other.providers, provider)),
        }
    }

    fn processor(self, name: &str) -> Option<&'r ProcessorConfig> {
        self.definitions
            .iter()
            .map(|definition| &*definition.config)
            .find(|config| *config.name == *name)
    }

    /// Whether every caller needs a credential.
    pub fn needs_credentials(self) -> bool {
        self.asks_credentials && self.access.exempt.is_empty()
    }

    /// Whether some callers need neither a credential nor a client certificate.
    pub fn is_anonymous(self) -> bool {
        !self.needs_credentials() && !self.needs_certificate()
    }

    /// Whether at least some callers need a credential.
    pub fn asks_credentials(self) -> bool {
        self.asks_credentials
    }

    /// Whether a caller without a credential has to come from certain networks.
    fn is_restricted(self) -> bool {
        self.stages().any(|stage| stage.networks.is_restricted())
            || self.asks_credentials && NetworkRules::leave_out_internet(&self.access.exempt)
    }

    /// Whether the route refuses a caller from the internet that has no credential, even without
    /// its CEL conditions.
    pub(crate) fn keeps_strangers_out(self) -> bool {
        self.needs_credentials() || self.is_restricted()
    }

    /// Whether the route restricts access by credentials, by networks, by CEL conditions of its
    /// own, or by a lookup with `pass_statuses`. The manual calls such a route protected.
    pub fn is_protected(self) -> bool {
        self.keeps_strangers_out()
            || !self.own_conditions().is_empty()
            || self.authorising_lookups().next().is_some()
    }

    fn authorising_lookups(self) -> impl Iterator<Item = &'r Arc<LookupConfig>> {
        self.lookups
            .iter()
            .filter(|it| !it.pass_statuses.is_empty())
    }

    /// Counts the conditions of `[defaults]` as the route's own.
    pub fn with_default_conditions(self) -> Self {
        Self {
            of_defaults: 0,
            ..self
        }
    }

    /// Returns the keys by which the route keeps callers out.
    pub fn keys(self) -> AccessKeys {
        let (access, networks) = (AccessRules::default(), NetworkRules::default());
        let open = Protection::for_defaults(&access, &networks);
        open.lacks_of(self)
            .filter_map(|guard| self.key_of(guard))
            .collect()
    }

    /// Returns the keys by which `other` refuses callers that this route admits.
    pub fn lacking_keys(self, other: Self) -> AccessKeys {
        use AccessKey::{Allow, Auth};

        let lacking = self.lacks_of(other).filter_map(|guard| other.key_of(guard));
        let lacking =
            lacking.chain((self.is_anonymous() && other.needs_certificate()).then_some(Auth));

        // Where no credential is asked for, `auth` says all about who the caller may be.
        let is_about_caller = |key: &AccessKey| !matches!(key, Auth | Allow);
        let asks_nobody = !self.asks_credentials && other.asks_credentials;
        lacking
            .filter(|key| !(asks_nobody && is_about_caller(key)))
            .collect()
    }

    /// Returns the key by which another route says that it is meant to lack this guard. `None` if
    /// the guard does not reserve the route for certain callers.
    fn key_of(self, guard: Guard) -> Option<AccessKey> {
        match guard {
            Guard::Credentials | Guard::Providers => Some(AccessKey::Auth),
            Guard::Scopes => Some(AccessKey::Scopes),
            Guard::Roles => Some(AccessKey::Roles),
            Guard::Claims => Some(AccessKey::Claims),
            Guard::Conditions => Some(AccessKey::Require),
            Guard::Lookups => self
                .authorising_lookups()
                .next()
                .and(Some(AccessKey::Require)),
            Guard::Allow => self
                .stages()
                .any(|stage| stage.networks.is_restricted())
                .then_some(AccessKey::Allow),
            Guard::Refusal
            | Guard::Deny
            | Guard::Processors
            | Guard::Operations
            | Guard::Account
            | Guard::Revocations
            | Guard::OwnPath => None,
        }
    }

    fn own_conditions(self) -> &'r [Arc<Expression>] {
        &self.conditions[self.of_defaults..]
    }

    /// Whether these access restrictions are so much weaker than `was` that the route may be open
    /// to every caller. Such a change needs `--allow-open`; other weakening gets a warning. With
    /// `is_same_route`, a CEL condition of `was` counts as kept if the route's conditions still
    /// read the same request values; otherwise it has to be kept word for word.
    pub fn opens(self, was: Self, is_same_route: bool) -> bool {
        let reads = |condition: &Arc<Expression>| {
            let own = || self.own_conditions().iter().flat_map(|own| own.reads());
            !condition.reads().is_empty()
                && condition
                    .reads()
                    .iter()
                    .all(|read| own().any(|own| own.input == read.input))
        };

        let is_kept =
            |condition| self.conditions.contains(condition) || is_same_route && reads(condition);
        let is_asked = |wanted: &Arc<LookupConfig>| {
            let mut own = self.authorising_lookups();
            own.any(|own| own.decides_like(wanted) || is_same_route && own.name == wanted.name)
        };

        !self.needs_credentials()
            && (was.needs_credentials()
                || !self.is_restricted()
                    && (was.is_restricted()
                        || !was.own_conditions().iter().all(is_kept)
                        || !was.authorising_lookups().all(is_asked)))
    }
}

impl OperationList<'_> {
    /// Whether each request that this list serves is served by `other`, as the same operation. The
    /// rules of the single operations are compared on their own.
    fn is_within(self, other: Self) -> bool {
        fn listed(list: &RouteOperations) -> impl Iterator<Item = (&http::Method, &str)> {
            list.routes
                .iter()
                .filter_map(|route| Some(route.operation.as_ref()?.described()))
                .map(|it| (&it.method, &*it.path.text))
        }

        match (self, other) {
            (Self::Chosen, _) | (_, Self::Any | Self::Chosen) => true,
            (Self::ByValue(own), Self::ByValue(other)) => {
                own.by == other.by && own.names().all(|name| other.position(Some(name)).is_some())
            }
            (Self::Any | Self::ByPath(_), Self::ByValue(other)) => !other.is_closed(),
            (Self::ByPath(own), Self::ByPath(other)) => {
                let known: HashSet<_> = listed(other).collect();
                listed(own).all(|operation| known.contains(&operation))
            }
            (Self::Any | Self::ByValue(_), Self::ByPath(_)) => false,
        }
    }
}

fn is_as_strict(own: &ProcessorConfig, wanted: &ProcessorConfig) -> bool {
    let ProcessorConfig {
        service,
        protocol,
        request,
        response,
        failure,
        mode,
        name: _,
        timeout: _,
        timeout_max: _,
        place: _,
    } = own;

    (service, protocol, mode) == (&wanted.service, &wanted.protocol, &wanted.mode)
        && *request >= wanted.request
        && *response >= wanted.response
        && (*failure == ProcessorFailure::Refuse || *failure == wanted.failure)
}

/// Whether every caller that has the values (such as scopes or roles) required by `own` also has
/// those required by `wanted`.
fn implies(own: &RequiredValues, wanted: &RequiredValues) -> bool {
    let is_met = |has: &[Arc<str>]| wanted.is_met(|value| has.iter().any(|own| **own == *value));
    if own.any && !own.values.is_empty() {
        own.values.chunks(1).all(is_met)
    } else {
        is_met(&own.values)
    }
}

impl Guard {
    pub fn key(self) -> &'static str {
        match self {
            Self::Refusal => "respond",
            Self::Credentials | Self::Providers => "auth",
            Self::Scopes => "scopes",
            Self::Roles => "roles",
            Self::Claims => "claims",
            Self::Allow => "allow",
            Self::Deny => "deny",
            Self::Conditions => "require",
            Self::Processors => "process",
            Self::Lookups => "lookup",
            Self::Operations => "operations",
            Self::Account => "account",
            Self::OwnPath => "request.path",
            Self::Revocations => "client_crl",
        }
    }
}
