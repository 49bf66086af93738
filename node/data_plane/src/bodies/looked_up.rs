//! Parses the response body of a lookup into the values that conditions, placeholders and templates
//! read.

use super::{
    content_head::ContentHead,
    fault::BodyFault,
    json_scanner::{JsonError, JsonScanner, count_values},
    memory::{MemoryBudget, ReservedMemory},
    template_values,
    work::{self, GROWTH_MAX},
};
use config::XmlConversion;
use serde_json::Value as Json;

pub(crate) struct LookedUp {
    text: String,
    /// The values for conditions. A whole number beyond 64 bits is a string there, so that two
    /// different ids never compare as equal.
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
        head: &ContentHead,
        size_max: usize,
        memory: &MemoryBudget,
    ) -> Result<Self, BodyFault> {
        let converted;
        let text = match conversion {
            _ if body.trim_ascii().is_empty() => "null",
            Some(conversion) => {
                converted =
                    work::xml_to_json(body, head, conversion, GROWTH_MAX * size_max, memory)?;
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
            json: value(&mut JsonScanner::new(text))?,
            text: text.into(),
        })
    }

    /// Returns the JSON of a value as the service has written it. `steps` are names of fields and
    /// indexes of lists.
    pub(crate) fn written(&self, steps: &[Box<str>]) -> Option<&str> {
        let mut scanner = JsonScanner::new(&self.text);
        for step in steps {
            enter(&mut scanner, step).ok()??;
        }

        scanner.peek();
        Some(&self.text[scanner.skip().ok()?])
    }
}

/// Moves the scanner to a member of the list or object at which it stands.
fn enter(scanner: &mut JsonScanner<'_>, step: &str) -> Result<Option<()>, JsonError> {
    let index = match scanner.peek() {
        b'{' => None,
        b'[' => Some(step.parse().unwrap_or(usize::MAX)),
        _ => return Ok(None),
    };

    let mut container = scanner.open()?;
    let mut position = 0;
    while let Some(entry) = scanner.next(&mut container)? {
        let is_wanted = match index {
            Some(index) => position == index,
            None => *scanner.name(&entry)? == *step,
        };
        if is_wanted {
            return Ok(Some(()));
        }

        scanner.skip()?;
        position += 1;
    }

    Ok(None)
}

fn value(scanner: &mut JsonScanner<'_>) -> Result<Json, JsonError> {
    let first = scanner.peek();
    if !matches!(first, b'{' | b'[') {
        let place = scanner.skip()?;
        let text = &scanner.text[place.clone()];
        return match serde_json::from_str::<Json>(text) {
            Ok(json) if json.is_f64() && !text.contains(['.', 'e', 'E']) => Ok(text.into()),
            Ok(json) => Ok(json),
            Err(_) if first == b'"' => Err(JsonError::Malformed(place.start)),
            // A number beyond the range of a double.
            Err(_) => Ok(text.into()),
        };
    }

    let mut container = scanner.open()?;
    let (mut items, mut members) = (Vec::new(), serde_json::Map::new());
    while let Some(entry) = scanner.next(&mut container)? {
        if first == b'[' {
            items.push(value(scanner)?);
        } else {
            members.insert(scanner.name(&entry)?.into(), value(scanner)?);
        }
    }

    Ok(if first == b'[' {
        items.into()
    } else {
        members.into()
    })
}
