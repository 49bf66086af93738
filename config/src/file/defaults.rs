//! The table `[defaults]`.

use super::{
    DeadlinesOverride, RetryOverride,
    auth::{AuthChoice, ClaimChoice, RequiredValuesChoice},
    bodies::CostChoice,
    cache::CacheChoice,
    choice::{CookiesChoice, CorsChoice, ErrorsChoice, LinkRule, PathCase},
    overload::ImportanceChoice,
    quantity::SizeOrUnlimited,
    reader::SharedStr,
    reference::ExternalText,
    section::section,
    value::{DoubleSlashRule, KeepOrReject, OneOrMany, SpannedList, SpannedMap},
};
use crate::LimitHeaderFormat;
use ipnet::IpNet;

section! {
    /// Values for routes that do not set these keys themselves.
    DefaultsTable {
        /// As for a route. Without it, routes are also served on listeners for metrics and health.
        listen: SpannedList<SharedStr>,
        /// As for a route.
        auth: AuthChoice,
        /// As for a route. Not for routes whose `auth` is `none` or `optional`.
        scopes: RequiredValuesChoice,
        /// As `scopes`.
        roles: RequiredValuesChoice,
        /// As `scopes`.
        claims: SpannedMap<ClaimChoice>,
        /// As for a route. `allow = []` opens a route to all networks.
        allow: SpannedList<IpNet>,
        /// As for a route.
        deny: SpannedList<IpNet>,
        /// As for a route. All routes share a named limit; one written as `"RATE … per KEY"` counts for each route separately.
        limit: OneOrMany<SharedStr>,
        /// As for a route.
        cost: CostChoice,
        /// As for a route.
        limit_headers: SpannedList<LimitHeaderFormat>,
        /// As for a route.
        importance: ImportanceChoice,
        /// As for a route.
        cors: CorsChoice,
        /// As for a route.
        compress: bool,
        /// As for a route.
        cache: CacheChoice,
        /// As for a route.
        max_body: SizeOrUnlimited,
        /// As for a route.
        deadlines: DeadlinesOverride,
        /// As for a route.
        retry: RetryOverride,
        /// As for a route.
        path_case: PathCase,
        /// As for a route.
        encoded_slash: KeepOrReject,
        /// As for a route.
        semicolon: KeepOrReject,
        /// As for a route.
        double_slash: DoubleSlashRule,
        /// As for a route.
        double_escape: KeepOrReject,
        /// As for a route.
        websocket: bool,
        /// As for a route, and also for requests that have no route. `errors = {}` gives a route shoal's own bodies.
        errors: ErrorsChoice,
        /// `set`, `add` and `remove` for request headers, as for a route.
        request: DefaultHeadersTable = {},
        /// The same for response headers, and `links` and `cookies`.
        response: DefaultResponseTable = {},
    }
}

section! {
    /// Changes to headers.
    DefaultHeadersTable {
        /// As for a route.
        set: SpannedMap<ExternalText>,
        /// As for a route.
        add: SpannedMap<ExternalText>,
        /// As for a route.
        remove: SpannedList<SharedStr>,
        /// As for a route.
        inherit: bool,
    }
}

section! {
    /// Changes to responses.
    DefaultResponseTable {
        /// As for a route.
        set: SpannedMap<ExternalText>,
        /// As for a route.
        add: SpannedMap<ExternalText>,
        /// As for a route.
        remove: SpannedList<SharedStr>,
        /// As for a route.
        inherit: bool,
        /// As for a route, and also for requests that have no route.
        always: bool,
        /// As for a route.
        links: LinkRule,
        /// As for a route.
        cookies: CookiesChoice,
    }
}
