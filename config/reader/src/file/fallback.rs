//! `fallback` of a route or an operation.

use super::{
    RequestTable,
    quantity::BoundedInt,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::SpannedList,
    value_schema::ValueSchema,
};
use config::source_text::Spanned;

section! {
    /// A failover service, which receives a request if the previous service is down or returns one
    /// of `statuses`.
    FallbackTable {
        /// Name of the service to fail over to.
        service: SharedStr = required,
        /// Changes to the request for this fallback service, applied after those of the route.
        request: Box<RequestTable>,
        /// Whether to fail over to this service also when the previous service has not responded
        /// within `first_byte`. Both services may then execute the request.
        after_timeout: bool = false,
        /// Response statuses of the previous service that lead to this one. Default: 429, and for
        /// idempotent methods also 500 to 599. A listed status also sends a `POST` or `PATCH` on,
        /// so both services may execute it; for those, a broken connection counts as 502.
        statuses: SpannedList<BoundedInt<400, 599>>,
    }
}

/// An entry of a route's `fallback`: the name of a failover service, or a table of settings.
#[derive(Clone, Debug)]
pub(crate) struct FallbackChoice(pub(crate) Box<FallbackTable>);

impl ConfigValue for FallbackChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![SharedStr::schema(), FallbackTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        if node.value.is_table() {
            return FallbackTable::read(node, r).map(|table| Self(Box::new(table)));
        }

        let service = Some(Spanned {
            value: SharedStr::read(node, r)?,
            at: node.at,
        });
        let errors = r.problems.count();
        let defaults = r.read_empty_table(node.at);

        // An empty table lacks `service`.
        r.problems.truncate(errors);

        Some(Self(Box::new(FallbackTable {
            service,
            ..defaults
        })))
    }
}
