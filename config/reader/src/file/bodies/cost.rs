//! The key `cost`, which sets how much a request counts against limits: a fixed number, or the
//! place in the response that reports it.

use crate::file::{
    quantity::BoundedInt,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::OneOrMany,
    value_schema::ValueSchema,
};
use config::{JsonPath, ModelApi};
use toml::de::DeValue;

type FixedCost = BoundedInt<1, 1_000_000>;

#[derive(Clone, Debug)]
pub(crate) enum CostChoice {
    Fixed(u64),
    Reported(Box<CostTable>),
}

section! {
    /// Reads the cost of a request from its response. One of `tokens`, `json`, `header` and
    /// `trailer` is required.
    CostTable {
        /// The language model API that the service speaks. The cost of a request is the number of
        /// input and output tokens that the response reports.
        tokens: ModelApi,
        /// Paths of the JSON fields, in the response body or in the events of a stream, whose sum
        /// is the cost of the request. A nested list gives alternative paths for one number.
        json: OneOrMany<OneOrMany<JsonPath>>,
        /// Response headers whose sum is the cost of the request.
        header: OneOrMany<SharedStr>,
        /// Response trailers whose sum is the cost of the request.
        trailer: OneOrMany<SharedStr>,
        /// Names or patterns of the route's limits that count the reported cost; its other limits
        /// count requests.
        /// Default: all rate limits and quotas.
        limit: OneOrMany<SharedStr> as Limit,
        /// Minimum cost of a request. It is charged in advance, so a higher value reduces how far
        /// concurrent requests can exceed a limit.
        min: FixedCost = 1,
        /// Maximum cost of a request, even if its response reports more.
        max: BoundedInt<1, 1_000_000_000> = 10000000,
        /// Cost of a request if a successful response reports none, or if the caller disconnects
        /// before it is reported. Default: `min`, or an estimate if `tokens` is set.
        missing: BoundedInt<1, 1_000_000_000>,
    }
}

impl ConfigValue for CostChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![FixedCost::schema(), CostTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Integer(_) => FixedCost::read(node, r).map(|cost| Self::Fixed(cost.get())),
            DeValue::Table(_) => {
                CostTable::read(node, r).map(|table| Self::Reported(Box::new(table)))
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}
