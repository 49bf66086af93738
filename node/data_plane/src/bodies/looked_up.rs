//! Parses the response body of a lookup into the values that conditions, placeholders and templates
//! read.

use super::{
    fault::BodyFault,
    json_scanner::{JsonError, count_values},
    memory::{MemoryBudget, ReservedMemory},
    template_values,
    work::{self, GROWTH_MAX},
};
use config::XmlConversion;
use serde_json::Value as Json;

pub(crate) struct LookedUp {
    pub(crate) json: Json,
    /// The same for templates, which keep the order of fields and the digits of numbers.
    pub(crate) for_templates: minijinja::Value,
    _memory: [ReservedMemory; 2],
}

impl LookedUp {
    /// Parses JSON, or XML if there is a `conversion`. An empty body is `null`.
    pub(crate) fn parse(
        body: &[u8],
        conversion: Option<&XmlConversion>,
        size_max: usize,
        memory: &MemoryBudget,
    ) -> Result<Self, BodyFault> {
        let converted;
        let text = match conversion {
            _ if body.trim_ascii().is_empty() => "null",
            Some(conversion) => {
                converted = work::xml_to_json(body, conversion, GROWTH_MAX * size_max, memory)?;
                &converted
            }
            None => config::strip_bom(
                str::from_utf8(body).map_err(|error| JsonError::Malformed(error.valid_up_to()))?,
            ),
        };

        // This also refuses a name that occurs twice, of which the service may mean either.
        let values = count_values(text)?;
        let room = || work::reserve_for_values(values, text.len(), memory);

        Ok(Self {
            _memory: [room()?, room()?],
            for_templates: template_values::of_json(text)?,
            json: serde_json::from_str(text)
                .map_err(|error| JsonError::Malformed(error.column()))?,
        })
    }
}
