//! `mirror` of a route.

use super::{
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::OneOrMany,
    value_schema::ValueSchema,
};
use config::{JsonPath, Ratio, source_text::Spanned};

section! {
    /// A service that gets copies of a route's requests. Callers never receive its responses.
    MirrorTable {
        /// Name of the service that receives the mirrored requests.
        service: SharedStr = required,
        /// Share of the route's requests that are mirrored.
        share: Ratio = "100%",
        /// Methods whose requests are mirrored. The mirror service executes the requests, so add
        /// methods that write only if it has its own data.
        methods: OneOrMany<SharedStr> = ["GET", "HEAD"],
        /// Whether the mirror's responses are compared with those that callers receive.
        /// `shoal mirror` shows the result.
        compare: bool = false,
        /// Paths of JSON fields to ignore when mirrored responses are compared, with the same
        /// syntax as `response.json.remove`.
        ignore: OneOrMany<JsonPath> = [],
    }
}

/// An entry of a route's `mirror`: the name of the service that gets copies of requests, or a table
/// of settings.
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

        let service = Some(Spanned {
            value: SharedStr::read(node, r)?,
            at: node.at,
        });
        let errors = r.problems.count();
        let defaults = r.read_empty_table(node.at);

        // An empty table lacks `service`.
        r.problems.truncate(errors);

        Some(Self(Box::new(MirrorTable {
            service,
            ..defaults
        })))
    }
}
