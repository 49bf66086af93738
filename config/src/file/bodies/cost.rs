//! The key `cost`: a number, or where responses report it.

use crate::{
    JsonPath, ModelApi,
    file::{
        quantity::BoundedInt,
        reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
        section::section,
        value::{OneOrMany, unknown_word},
        value_schema::ValueSchema,
    },
};
use toml::de::DeValue;

type FixedCost = BoundedInt<1, 1_000_000>;

#[derive(Clone, Debug)]
pub(crate) enum CostChoice {
    Fixed(u64),
    Reported(Box<CostTable>),
}

section! {
    /// Takes the cost of a request from its response. It needs one of `tokens`, `json`, `header` and `trailer`.
    CostTable {
        /// The API of a language model, whose count of input and output tokens is the cost.
        tokens: ModelApi,
        /// Fields of the body, or of the events of a stream, which are added up. A list within the list has the places of one number.
        json: OneOrMany<OneOrMany<JsonPath>>,
        /// Headers of the response, which are added up.
        header: OneOrMany<SharedStr>,
        /// Trailers of the response, which are added up.
        trailer: OneOrMany<SharedStr>,
        /// Those of the route's limits that count this cost; the others count requests. Default: all rates and quotas.
        limit: OneOrMany<SharedStr>,
        /// What every request costs at least. It is taken in advance, so a higher one lets fewer requests overshoot a limit together.
        min: FixedCost = 1,
        /// What a request costs at most, whatever its response says.
        max: BoundedInt<1, 1_000_000_000> = 10000000,
        /// The cost if a successful response reports none, or the caller leaves before it does. Default: `min`, or an estimate with `tokens`.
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
            DeValue::Table(_) => CostTable::read(node, r).map(|table| Self::Reported(Box::new(table))),
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

impl ConfigValue for ModelApi {
    fn schema() -> ValueSchema {
        ValueSchema::Keywords(Self::WORDS)
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        Self::ALL.into_iter().find(|api| Self::WORDS[*api as usize] == text).or_else(|| unknown_word(text, Self::WORDS, node.at, r))
    }
}
