//! `mirror` of a route.

use super::{
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::OneOrMany,
    value_schema::ValueSchema,
};
use crate::{JsonPath, Ratio, source_text::Spanned};

section! {
    /// A service that gets copies of a route's requests. Callers never get its answers.
    MirrorTable {
        /// Name of the service.
        service: SharedStr = required,
        /// Share of the requests that are copied.
        share: Ratio = "100%",
        /// Methods whose requests are copied. The service carries out what it gets, so name others only if it has data of its own.
        methods: OneOrMany<SharedStr> = ["GET", "HEAD"],
        /// Whether its answers are compared with those that callers get, for `shoal mirror`.
        compare: bool = false,
        /// Paths of fields that are not compared, written as in `response.json.remove`.
        ignore: OneOrMany<JsonPath> = [],
    }
}

/// The name of a service, or a table.
#[derive(Clone, Debug)]
pub(crate) struct MirrorChoice(pub(crate) Box<MirrorTable>);

impl ConfigValue for MirrorChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![SharedStr::schema(), MirrorTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        if node.value.is_table() {
            return MirrorTable::read(node, r).map(|table| Self(Box::new(table)));
        }
        let service = Some(Spanned { value: SharedStr::read(node, r)?, at: node.at });
        let errors = r.problems.count();
        let defaults = r.read_empty_table(node.at);
        // An empty table lacks `service`.
        r.problems.truncate(errors);
        Some(Self(Box::new(MirrorTable { service, ..defaults })))
    }
}
