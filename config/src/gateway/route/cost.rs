//! The cost of a request that only its response tells: where it is written, and what counts if it is not.

use crate::{JsonPath, LimitName, pattern::parse_json_path};
use http::HeaderName;
use serde_json::{Value, json};
use std::fmt;

/// The most paths of one cost, and the longest name in them in bytes.
pub const COST_PATHS_MAX: usize = 32;
pub const COST_PATH_NAME_MAX: usize = 128;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportedCost {
    pub source: CostSource,
    /// The rates and quotas of the route that count it. Its others count requests.
    pub limits: Vec<LimitName>,
    /// Taken when the request is admitted, and never given back. At least 1.
    pub min: u64,
    pub max: u64,
    /// The cost of a response that reports none.
    pub missing: Option<u64>,
}

/// The values of several names are added up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CostSource {
    Headers(Vec<HeaderName>),
    Trailers(Vec<HeaderName>),
    Json(CostFields),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CostFields {
    /// The numbers that are added up, each with all paths at which it may stand.
    pub terms: Vec<Vec<JsonPath>>,
    /// Where events have the text that a model has written. It stands in for a count that never comes.
    pub texts: Vec<JsonPath>,
    pub api: Option<ModelApi>,
}

/// An API of language models, whose responses count tokens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ModelApi {
    OpenAi,
    Anthropic,
    Gemini,
    Ollama,
}

impl ModelApi {
    pub(crate) const ALL: [Self; 4] = [Self::OpenAi, Self::Anthropic, Self::Gemini, Self::Ollama];
    pub(crate) const WORDS: &[&str] = &["openai", "anthropic", "gemini", "ollama"];

    pub fn fields(self) -> CostFields {
        let (terms, texts): (&[&str], &str) = match self {
            Self::OpenAi => (
                &["usage.total_tokens response.usage.total_tokens"],
                "delta choices[].text choices[].delta.content choices[].delta.reasoning_content choices[].delta.reasoning \
                 choices[].delta.tool_calls[].function.arguments",
            ),
            // Tokens of the prompt cache are not part of `input_tokens`, as they are in the other APIs.
            Self::Anthropic => (
                &[
                    "usage.input_tokens message.usage.input_tokens",
                    "usage.cache_creation_input_tokens message.usage.cache_creation_input_tokens",
                    "usage.cache_read_input_tokens message.usage.cache_read_input_tokens",
                    "usage.output_tokens message.usage.output_tokens",
                ],
                "delta.text delta.thinking delta.partial_json",
            ),
            Self::Gemini => (
                &["usageMetadata.totalTokenCount [].usageMetadata.totalTokenCount"],
                "candidates[].content.parts[].text [].candidates[].content.parts[].text",
            ),
            Self::Ollama => (&["prompt_eval_count", "eval_count"], "response thinking message.content message.thinking"),
        };
        let paths =
            |all: &str| all.split(' ').map(|path| parse_json_path(path).unwrap_or_else(|_| unreachable!("{path} is a path"))).collect();
        CostFields { terms: terms.iter().map(|term| paths(term)).collect(), texts: paths(texts), api: Some(self) }
    }
}

impl ReportedCost {
    pub(crate) fn describe(&self) -> Value {
        let Self { source, limits, min, max, missing } = self;
        let limits: Vec<_> = limits.iter().map(LimitName::as_str).collect();
        json!({ "from": source.to_string(), "limit": limits, "min": min, "max": max, "missing": missing })
    }
}

impl fmt::Display for CostSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sum = |names: &[HeaderName]| names.iter().map(HeaderName::as_str).collect::<Vec<_>>().join(" + ");
        let term = |paths: &Vec<JsonPath>| paths.iter().map(JsonPath::to_string).collect::<Vec<_>>().join(" or ");
        match self {
            Self::Headers(names) => write!(f, "header {}", sum(names)),
            Self::Trailers(names) => write!(f, "trailer {}", sum(names)),
            Self::Json(CostFields { api: Some(api), .. }) => write!(f, "tokens of {}", ModelApi::WORDS[*api as usize]),
            Self::Json(CostFields { terms, .. }) => write!(f, "field {}", terms.iter().map(term).collect::<Vec<_>>().join(" + ")),
        }
    }
}
