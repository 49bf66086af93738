//! The table `[lookup.NAME]`.

use super::{
    KIB, MIB,
    bodies::XmlTable,
    cache::CacheChoice,
    expression::{HeaderText, ParameterText},
    quantity::{BoundedInt, BoundedSize},
    reader::SharedStr,
    section::section,
    text::PathTemplateText,
    value::{SpannedList, SpannedMap},
};
use config::LookupFailure;
use std::time::Duration;

section! {
    /// A GET request to a service, whose JSON or XML response a route can read.
    LookupTable {
        /// Name of the service to ask. Load balancing, health checks, retries and `credentials`
        /// work as for any other request.
        service: SharedStr = required,
        /// Path to request. Each [placeholder](headers.md#placeholders), such as `{claim.sub}`, a
        /// capture of the route or `{lookup.NAME.FIELD}`, becomes one percent-encoded segment.
        path: PathTemplateText = required,
        /// Query parameters to send. Values may contain placeholders, or be `{ expr = "…" }`.
        query: SpannedMap<ParameterText> = {},
        /// Headers to send, with values as in `request.set`. No header of the caller is sent unless
        /// it is named here, as in `authorization = "{header.authorization}"`.
        headers: SpannedMap<HeaderText> = {},
        /// Whether responses are cached, as far as their `Cache-Control` allows. A table turns
        /// caching on and configures it, without `per` and `vary`: callers share a response if the
        /// lookup's path, query and headers are the same for them.
        cache: CacheChoice = false,
        /// Timeout for the whole lookup, including retries and the response body.
        timeout: Duration = "5s",
        /// Maximum size of the response body.
        max_body: BoundedSize<KIB, { 16 * MIB }> = "1MiB",
        /// What happens if the lookup fails or gets a status other than 2xx: `refuse` returns 503,
        /// and `pass` continues without it and names it in the `X-Missing-Lookups` header.
        failure: LookupFailure = "refuse",
        /// Statuses of the service that end the caller's request with the same status, such as
        /// `[401, 403, 404]`.
        pass_statuses: SpannedList<BoundedInt<400, 499>> = [],
        /// How an XML response is [converted to JSON](xml.md).
        xml: XmlTable = {},
    }
}
