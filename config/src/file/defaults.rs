//! The table `[defaults]`.

use super::{
    DeadlinesOverride, RetryOverride,
    auth::AuthChoice,
    cache::CacheChoice,
    choice::CorsChoice,
    overload::ImportanceChoice,
    quantity::SizeOrUnlimited,
    reader::SharedStr,
    reference::ExternalText,
    section::section,
    value::{OneOrMany, SpannedList, SpannedMap},
};
use crate::LimitHeaderFormat;

section! {
    /// Values for routes that do not set these keys themselves.
    DefaultsTable {
        /// As for a route. Without it, routes are also served on listeners for metrics and health.
        listen: SpannedList<SharedStr>,
        /// As for a route.
        auth: AuthChoice,
        /// As for a route. All routes share a named limit; one written as `"RATE … per KEY"` counts for each route separately.
        limit: OneOrMany<SharedStr>,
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
        /// `set`, `add` and `remove` for request headers, as for a route.
        request: DefaultHeadersTable = {},
        /// The same for response headers.
        response: DefaultHeadersTable = {},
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
    }
}
