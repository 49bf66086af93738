//! The settings for a request cost that is only known from the response: where the response reports
//! it, and what is charged if it does not.

use crate::{JsonPath, LimitName, json_path::parse_json_path};
use http::HeaderName;
use serde_json::{Value, json};
use std::fmt;
use strum::{EnumString, VariantNames};

/// The maximum number of JSON paths in a response from which a request's rate limit cost is read.
pub const COST_PATHS_MAX: usize = 32;
/// The maximum length in bytes of a field name in a JSON path from which a request's rate limit
/// cost is read.
pub const COST_PATH_NAME_MAX: usize = 128;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportedCost {
    pub source: CostSource,
    /// The route's rate limits and quotas that count the reported cost. Its other limits count
    /// requests.
    pub limits: Vec<LimitName>,
    /// The minimum cost of a request. It is charged to the limits when the request is admitted, and
    /// never refunded. At least 1.
    pub min: u64,
    pub max: u64,
    /// The cost charged to rate limits and quotas if the response reports none.
    pub missing: Option<u64>,
}

/// Where a response reports its cost. The values of several names are added up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CostSource {
    Headers(Vec<HeaderName>),
    Trailers(Vec<HeaderName>),
    Json(CostFields),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CostFields {
    /// The numbers that are added up to the cost. Each is given as the list of JSON paths at which
    /// it may appear.
    pub terms: Vec<Vec<JsonPath>>,
    /// The other fields that matter in a language model's response, each with its meaning.
    pub signs: Vec<(ModelSign, JsonPath)>,
    pub api: Option<ModelApi>,
}

/// The meaning of a field in a language model's response, for counting LLM tokens. A request's cost
/// is the greatest of four counts: the sum of the fields in `CostFields::terms`, and those from the
/// `Total`, `Step` and `BatchResult` fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ModelSign {
    /// The total number of LLM tokens that the request has used.
    Total,
    /// The LLM token count of one step of the request. The steps within one event of the response
    /// are added up.
    Step,
    /// The LLM token count of one result in a batch response. The counts of all results are added
    /// up.
    BatchResult,
    /// The text that the language model has generated. If the response reports no token count, the
    /// count is estimated from the length of this text.
    Text,
    Id,
    /// A field that is `true` or `"batch"` if the language model generates the response in a
    /// background job.
    Background,
    Status,
}

/// An LLM API whose responses report the number of tokens used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::Display, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum ModelApi {
    OpenAi,
    Anthropic,
    Gemini,
    Ollama,
}

impl ModelApi {
    pub fn fields(self) -> CostFields {
        use ModelSign::{Background, BatchResult, Id, Status, Step, Text, Total};

        // Tokens of the prompt cache are not part of Anthropic's `input_tokens`, as they are in the
        // other APIs.
        const KINDS: [&str; 4] = [
            "input_tokens",
            "cache_creation_input_tokens",
            "cache_read_input_tokens",
            "output_tokens",
        ];

        let of_kinds = |start: &str| KINDS.map(|kind| format!("{start}.{kind}")).join(" ");
        let (terms, own): (Vec<String>, Vec<(ModelSign, String)>) = match self {
            Self::OpenAi => (Vec::new(), Vec::new()),
            Self::Anthropic => (
                KINDS
                    .map(|kind| format!("usage.{kind} message.usage.{kind}"))
                    .into(),
                vec![
                    (Step, of_kinds("usage.iterations[]")),
                    (BatchResult, of_kinds("result.message.usage")),
                    (Text, "delta.text delta.thinking delta.partial_json".into()),
                ],
            ),
            Self::Gemini => (
                vec!["usageMetadata.totalTokenCount [].usageMetadata.totalTokenCount".into()],
                vec![
                    (Total, "interaction.usage.total_tokens".into()),
                    (
                        Text,
                        "candidates[].content.parts[].text [].candidates[].content.parts[].text \
                         delta.text delta.content.text"
                            .into(),
                    ),
                    (Id, "interaction.id".into()),
                    (Status, "interaction.status".into()),
                ],
            ),
            Self::Ollama => (
                vec!["prompt_eval_count".into(), "eval_count".into()],
                vec![(
                    Text,
                    "response thinking message.content message.thinking".into(),
                )],
            ),
        };

        // All makers also answer in the form of OpenAI.
        let common = [
            (Total, "usage.total_tokens response.usage.total_tokens"),
            (
                Text,
                "delta choices[].text choices[].delta.content choices[].delta.reasoning_content \
                 choices[].delta.reasoning",
            ),
            (Text, "choices[].delta.tool_calls[].function.arguments"),
            (Id, "id response.id"),
            (Background, "background response.background object"),
            (Status, "status response.status"),
        ];

        let paths = |all: &str| -> Vec<JsonPath> {
            all.split(' ')
                .map(|path| {
                    parse_json_path(path).unwrap_or_else(|_| unreachable!("{path} is a path"))
                })
                .collect()
        };

        let signs = own.iter().map(|(sign, all)| (*sign, &**all)).chain(common);
        let signs = signs
            .flat_map(|(sign, all)| paths(all).into_iter().map(move |path| (sign, path)))
            .collect();

        CostFields {
            terms: terms.iter().map(|term| paths(term)).collect(),
            signs,
            api: Some(self),
        }
    }
}

impl ReportedCost {
    pub fn describe(&self) -> Value {
        let Self {
            source,
            limits,
            min,
            max,
            missing,
        } = self;
        let limits: Vec<_> = limits.iter().map(LimitName::as_str).collect();

        json!({
            "from": source.to_string(),
            "limit": limits,
            "min": min,
            "max": max,
            "missing": missing,
        })
    }
}

impl fmt::Display for CostSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sum = |names: &[HeaderName]| {
            names
                .iter()
                .map(HeaderName::as_str)
                .collect::<Vec<_>>()
                .join(" + ")
        };

        let term = |paths: &Vec<JsonPath>| {
            paths
                .iter()
                .map(JsonPath::to_string)
                .collect::<Vec<_>>()
                .join(" or ")
        };

        match self {
            Self::Headers(names) => write!(f, "header {}", sum(names)),
            Self::Trailers(names) => write!(f, "trailer {}", sum(names)),
            Self::Json(CostFields { api: Some(api), .. }) => write!(f, "tokens of {api}"),
            Self::Json(CostFields { terms, .. }) => write!(
                f,
                "field {}",
                terms.iter().map(term).collect::<Vec<_>>().join(" + ")
            ),
        }
    }
}
