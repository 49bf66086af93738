//! Reduces the response body of a lookup to the values that a route's conditions, placeholders and
//! templates read.
//!
//! They are kept as JSON text, which is many times smaller than a tree. Only templates get a tree.

use crate::{
    content_head::ContentHead,
    fault::BodyFault,
    json_scanner::{JsonError, JsonScanner, count_values},
    memory::{MemoryBudget, ReservedMemory},
    template_values,
    work::{self, GROWTH_MAX, VALUES_MAX},
};
use config::{JsonParts, LookupConfig, LookupRead};
use fnv::FnvBuildHasher;
use serde_json::Value as Json;
use std::{hash::BuildHasher as _, sync::Arc};

pub struct LookedUp {
    text: Box<str>,
    /// Keeps the order of fields and the digits of numbers. Undefined if no template reads it.
    pub for_templates: minijinja::Value,
    /// The bytes of memory that both take.
    pub size: usize,
}

/// What a route reads of one lookup.
pub struct LookupUse {
    config: Arc<LookupConfig>,
    reads: Vec<LookupRead>,
}

impl LookupUse {
    pub fn new<'r>(
        config: &Arc<LookupConfig>,
        reads: impl Iterator<Item = &'r LookupRead>,
    ) -> Self {
        let is_own = |read: &&LookupRead| read.path.first().is_none_or(|it| **it == *config.name);
        Self {
            config: config.clone(),
            reads: reads.filter(is_own).cloned().collect(),
        }
    }

    /// Returns a number that differs between uses that may make different things of one body.
    pub fn fingerprint(&self) -> u64 {
        FnvBuildHasher::default().hash_one((&self.reads, &self.config.xml, self.config.max_body.0))
    }

    /// Parses JSON or XML. An empty body is `null`.
    pub fn parse(
        &self,
        body: &[u8],
        head: &ContentHead,
        memory: &MemoryBudget,
    ) -> Result<(LookedUp, ReservedMemory), BodyFault> {
        let converted;
        let whole = if body.trim_ascii().is_empty() {
            "null"
        } else if head.format == Some(config::BodyFormat::Xml) {
            let size_max = GROWTH_MAX * self.config.max_body.0 as usize;
            converted = work::xml_to_json(body, head, &self.config.xml, size_max, memory)?;
            &converted
        } else {
            str::from_utf8(body).map_err(|error| JsonError::Malformed(error.valid_up_to()))?
        };

        // This also refuses a name that occurs twice, of which the service may mean either.
        if count_values(whole)? > VALUES_MAX {
            return Err(BodyFault::TooManyValues);
        }

        let paths = self
            .reads
            .iter()
            .map(|read| read.path.get(1..).unwrap_or_default());
        let mut text = String::new();
        copy_parts(
            &mut JsonScanner::new(whole),
            &paths.collect::<Vec<_>>(),
            &mut text,
        )?;

        let has_tree = self.reads.iter().any(|read| read.is_of_template);
        let values = if has_tree { count_values(&text)? } else { 0 };
        let room = work::reserve_for_values(values, text.len(), memory)?;
        let looked_up = LookedUp {
            for_templates: if has_tree {
                template_values::from_json(&text)?
            } else {
                minijinja::Value::UNDEFINED
            },
            text: text.into(),
            size: room.size(),
        };

        Ok((looked_up, room))
    }
}

/// Copies the value at which the scanner stands, without the members of objects that are on none of
/// the `paths`. A list is copied whole, so that its items keep their indexes.
fn copy_parts(
    scanner: &mut JsonScanner<'_>,
    paths: &[&[Box<str>]],
    copy: &mut String,
) -> Result<(), JsonError> {
    if scanner.peek() != b'{' || paths.iter().any(|path| path.is_empty()) {
        copy.push_str(&scanner.text[scanner.skip()?]);
        return Ok(());
    }

    let (mut container, mut separator) = (scanner.open()?, "");
    copy.push('{');
    while let Some(entry) = scanner.next(&mut container)? {
        let name = scanner.name(&entry)?;
        let own = paths.iter().filter(|path| *path[0] == *name);
        let inner: Vec<_> = own.map(|path| &path[1..]).collect();
        if inner.is_empty() {
            scanner.skip()?;
            continue;
        }

        copy.extend([separator, &scanner.text[entry.name], ":"]);
        copy_parts(scanner, &inner, copy)?;
        separator = ",";
    }

    copy.push('}');
    Ok(())
}

/// A whole number beyond 64 bits is a string for expressions, so that two different ids never
/// compare as equal.
impl JsonParts for LookedUp {
    fn along(&self, steps: &[Box<str>], length_max: usize) -> Option<(Json, usize)> {
        along(&mut JsonScanner::new(&self.text), steps, length_max)
    }
}

fn along(
    scanner: &mut JsonScanner<'_>,
    steps: &[Box<str>],
    length_max: usize,
) -> Option<(Json, usize)> {
    match (steps, scanner.peek()) {
        // A test for the presence of the list itself ends with an empty step, and needs no item.
        ([last], b'[') if last.is_empty() => Some((Json::Array(Vec::new()), 0)),
        ([name, rest @ ..], b'{') => {
            if enter(scanner, name).ok()?.is_none() {
                return Some((Json::Object(Default::default()), 0));
            }
            let (inner, length) = along(scanner, rest, length_max)?;
            Some((Json::from_iter([(&**name, inner)]), length))
        }
        _ => {
            let length = scanner.clone().skip().ok()?.len();
            let json = (length <= length_max).then(|| value(scanner))?;
            Some((json.ok()?, length))
        }
    }
}

impl LookedUp {
    /// Returns the JSON of a value as the service has written it. `steps` are names of fields and
    /// indexes of lists.
    pub fn written(&self, steps: &[Box<str>]) -> Option<&str> {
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
