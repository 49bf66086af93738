//! Checks the shape of a body (its structure and types, without values) against a JSON Schema, as
//! far as that is possible.
//!
//! A rule that depends on a value stays undecided and is called open. A body that has passed one
//! schema has met all of that schema's open rules, so another schema can refuse it only for a
//! violation that the shape shows, or for a new open rule.

use bodies::shape::from_json;
use fnv::FnvHasher;
use serde_json::{Map, Value};
use std::{
    cell::RefCell,
    collections::HashMap,
    hash::{Hash, Hasher},
};
use telemetry::request_sample::{FieldHash, Shape};

/// The deepest recursion when a body's shape is checked. Schemas may refer to themselves, and
/// nested alternatives multiply.
const DEPTH_MAX: usize = 150;
const STEPS_MAX: usize = 50_000;

/// The JSON Schema keywords that cannot be checked against a sampled body's shape (its structure,
/// without values): they depend on sibling keywords, or on names and order, which a shape lacks.
const OF_OBJECTS: [&str; 6] = [
    "patternProperties",
    "propertyNames",
    "dependentSchemas",
    "dependentRequired",
    "dependencies",
    "unevaluatedProperties",
];
const OF_LISTS: [&str; 6] = [
    "prefixItems",
    "additionalItems",
    "contains",
    "minContains",
    "maxContains",
    "unevaluatedItems",
];

/// The JSON Schema of a body, as [`config::BodySchema::source`] has it, with cached hashes of its
/// subschemas.
pub(super) struct Schema {
    root: Value,
    /// Cached digests of the schema's parts, by memory address.
    digests: RefCell<HashMap<usize, u64>>,
}

#[derive(Default)]
pub(super) struct Fit {
    pub(super) faults: Vec<Fault>,
    pub(super) open: Vec<OpenRule>,
}

/// A way in which a request body violates its JSON Schema. Paths contain only property names that
/// occur in the schema, and `*` for others. The path of the whole body is empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Missing(String),
    /// A value has the wrong type. Holds its path and the type that was sent.
    Type(String, &'static str),
    NotAllowed(String),
}

pub(super) struct OpenRule {
    pub(super) path: String,
    pub(super) keyword: String,
    /// Identifies the part of a sampled body's structure that the schema rule applies to, by its
    /// memory address.
    part: usize,
    value: Value,
}

impl OpenRule {
    /// Creates a schema rule that is compared only by its keyword and `digest`, without being
    /// interpreted.
    pub(super) fn opaque(path: String, keyword: &str, digest: u64) -> Self {
        Self {
            path,
            keyword: keyword.into(),
            part: 0,
            value: digest.into(),
        }
    }

    /// Whether every value that meets the schema rule `met` also meets this rule.
    pub(super) fn follows_from(&self, met: &Self) -> bool {
        let bounds = self.value.as_f64().zip(met.value.as_f64());
        let is_wider = match &*self.keyword {
            "minimum" | "exclusiveMinimum" | "minLength" | "minItems" => {
                bounds.is_some_and(|(own, met)| own <= met)
            }
            "maximum" | "exclusiveMaximum" | "maxLength" | "maxItems" => {
                bounds.is_some_and(|(own, met)| own >= met)
            }
            "enum" => self
                .value
                .as_array()
                .zip(met.value.as_array())
                .is_some_and(|(own, met)| met.iter().all(|it| own.contains(it))),
            _ => false,
        };

        (self.part, &self.keyword) == (met.part, &met.keyword)
            && (is_wider || self.value == met.value)
    }
}

impl Fit {
    fn is_sure(&self) -> bool {
        self.faults.is_empty() && self.open.is_empty()
    }

    fn add(&mut self, mut more: Self) {
        self.faults.append(&mut more.faults);
        self.open.append(&mut more.open);
    }

    /// Hashes the result of a schema check, so that two results that accept the same values have
    /// the same hash.
    fn digest(&self) -> u64 {
        let mut rules: Vec<_> = self
            .open
            .iter()
            .map(|rule| digest_of((rule.part, &rule.keyword, rule.value.to_string())))
            .collect();
        rules.sort();
        digest_of(self.faults.is_empty().then_some(rules))
    }
}

pub(super) fn digest_of(value: impl Hash) -> u64 {
    let mut hash = FnvHasher::default();
    value.hash(&mut hash);
    hash.finish()
}

impl Schema {
    pub(super) fn parse(source: &str) -> Self {
        // One that is nested too deep to be read is a rule of its own.
        let root = serde_json::from_str(source)
            .unwrap_or_else(|_| serde_json::json!({ "$dynamicRef": digest_of(source) }));
        Self {
            root,
            digests: RefCell::default(),
        }
    }

    /// Checks a sampled body's shape (its structure and types) against this JSON Schema. `salt` is
    /// the salt of the hashes in the shape.
    pub(super) fn fit(&self, shape: &Shape, salt: u64) -> Fit {
        let mut walk = Walk {
            schema: self,
            salt,
            steps: 0,
            depth: 0,
        };
        let fit = walk.fit(&self.root, shape, "");
        if walk.steps <= STEPS_MAX {
            return fit;
        }

        Fit {
            faults: Vec::new(),
            open: vec![OpenRule::opaque(
                String::new(),
                "the schema",
                self.whole_digest(),
            )],
        }
    }

    pub(super) fn whole_digest(&self) -> u64 {
        self.digest(&self.root)
    }

    fn target(&self, reference: &Value) -> Option<&Value> {
        let pointer = config::percent::decode(reference.as_str()?.strip_prefix('#')?.as_bytes());
        self.root.pointer(str::from_utf8(&pointer).ok()?)
    }

    /// Hashes a part of the schema and all that it refers to, whatever the names of definitions
    /// are.
    fn digest(&self, part: &Value) -> u64 {
        *self
            .digests
            .borrow_mut()
            .entry(std::ptr::from_ref(part).addr())
            .or_insert_with(|| {
                let mut hash = FnvHasher::default();
                let mut waiting = vec![part, &self.root["$formats"]];
                let mut seen = HashMap::new();
                while let Some(value) = waiting.pop() {
                    match value {
                        Value::Object(members) => {
                            let own = members.iter().filter(|(name, _)| {
                                *name != "$defs" || !std::ptr::eq(value, &self.root)
                            });
                            for (name, inner) in own {
                                let is_reference = ["$ref", "$dynamicRef", "$recursiveRef"]
                                    .contains(&&**name)
                                    && inner.is_string();
                                let Some(target) = is_reference.then(|| {
                                    if name == "$ref" {
                                        self.target(inner)
                                    } else {
                                        None
                                    }
                                }) else {
                                    name.hash(&mut hash);
                                    waiting.push(inner);
                                    continue;
                                };

                                // A reference that is not understood may lead anywhere.
                                let target = target.unwrap_or(&self.root);
                                let count = seen.len();
                                if std::ptr::eq(target, &self.root) && seen.is_empty() {
                                    waiting.push(&self.root["$defs"]);
                                }

                                let number = seen
                                    .entry(std::ptr::from_ref(target).addr())
                                    .or_insert_with(|| {
                                        waiting.push(target);
                                        count
                                    });
                                (name, *number).hash(&mut hash);
                            }

                            members.len().hash(&mut hash);
                        }
                        Value::Array(items) => {
                            items.len().hash(&mut hash);
                            waiting.extend(items);
                        }
                        plain => plain.to_string().hash(&mut hash),
                    }
                }

                hash.finish()
            })
    }
}

struct Walk<'s> {
    schema: &'s Schema,
    salt: u64,
    steps: usize,
    depth: usize,
}

/// A JSON subschema, with the part of a sampled body's structure that is checked against it and the
/// path of that part.
#[derive(Clone, Copy)]
struct Place<'p> {
    schema: &'p Value,
    shape: &'p Shape,
    path: &'p str,
}

impl Place<'_> {
    fn open(self, keyword: &str, value: Value) -> Fit {
        let rule = OpenRule {
            path: self.path.into(),
            keyword: keyword.into(),
            part: std::ptr::from_ref(self.shape).addr(),
            value,
        };
        Fit {
            faults: Vec::new(),
            open: vec![rule],
        }
    }

    fn wrong_type(self) -> Fit {
        fault(Fault::Type(self.path.into(), self.shape.noun()))
    }

    fn not_allowed(self) -> Fit {
        fault(Fault::NotAllowed(self.path.into()))
    }

    fn below(self, name: &str) -> String {
        if self.path.is_empty() {
            name.into()
        } else {
            format!("{}.{name}", self.path)
        }
    }
}

fn fault(fault: Fault) -> Fit {
    Fit {
        faults: vec![fault],
        open: Vec::new(),
    }
}

impl Walk<'_> {
    fn fit(&mut self, schema: &Value, shape: &Shape, path: &str) -> Fit {
        let place = Place {
            schema,
            shape,
            path,
        };
        let mut fit = Fit::default();

        self.steps = if self.depth == DEPTH_MAX {
            usize::MAX
        } else {
            self.steps.saturating_add(1)
        };

        let keywords = match schema {
            Value::Bool(false) => return place.not_allowed(),
            Value::Object(keywords) if self.steps <= STEPS_MAX && !keywords.is_empty() => keywords,
            _ => return fit,
        };

        if *shape == Shape::Any {
            return place.open("the schema", self.schema.digest(schema).into());
        }

        // Before 2019, what stands beside a reference does not count.
        let is_old = self.schema.root["$schema"]
            .as_str()
            .is_some_and(|draft| draft.contains("draft-0"));
        self.depth += 1;
        for (keyword, value) in keywords
            .iter()
            .filter(|(keyword, _)| !is_old || *keyword == "$ref" || !keywords.contains_key("$ref"))
        {
            fit.add(self.keyword(keyword, value, place));
        }

        self.depth -= 1;
        fit
    }

    fn keyword(&mut self, keyword: &str, value: &Value, place: Place<'_>) -> Fit {
        let Place {
            schema,
            shape,
            path,
        } = place;

        let list = value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice);
        let is_number = is_number(shape);

        match (keyword, shape) {
            ("$ref", _) if let Some(target) = self.schema.target(value) => {
                self.fit(target, shape, path)
            }
            ("$ref" | "$dynamicRef" | "$recursiveRef", _) => {
                place.open(keyword, digest_of(self.schema.root.to_string()).into())
            }
            ("type", _) if list.iter().any(|name| has_type(shape, name)) => Fit::default(),
            ("type", _) => place.wrong_type(),
            ("enum", _) => listed(list, place),
            ("const", _) => listed(std::slice::from_ref(value), place),
            ("allOf", _) => list.iter().fold(Fit::default(), |mut all, part| {
                all.add(self.fit(part, shape, path));
                all
            }),
            ("anyOf" | "oneOf", _) => self.alternatives(keyword, list, place),
            ("not", _) => self.negation(value, place),
            ("if", _) => self.condition(place),
            (_, Shape::Object(fields)) => self.for_object(keyword, value, fields, place),
            (_, Shape::List(items)) => self.for_list(keyword, value, items, place),
            ("minLength", _) if *value == 0 => Fit::default(),
            ("minLength" | "maxLength" | "pattern", Shape::Text) => {
                place.open(keyword, value.clone())
            }
            ("format", _) if is_number || *shape == Shape::Text => {
                place.open(keyword, self.schema.digest(value).into())
            }
            ("minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf", _)
                if is_number =>
            {
                // In draft 4, another keyword says whether a bound is exclusive.
                let is_old =
                    schema["exclusiveMinimum"] == true || schema["exclusiveMaximum"] == true;
                place.open(
                    keyword,
                    if is_old {
                        schema.clone()
                    } else {
                        value.clone()
                    },
                )
            }
            _ => Fit::default(),
        }
    }

    fn for_object(
        &mut self,
        keyword: &str,
        value: &Value,
        fields: &[(FieldHash, Shape)],
        place: Place<'_>,
    ) -> Fit {
        let mut fit = Fit::default();
        let salt = self.salt;
        let find = |name: &str| {
            fields
                .binary_search_by_key(&FieldHash::new(name, salt), |(hash, _)| *hash)
                .ok()
        };

        match keyword {
            "required" => {
                let missing = value
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Value::as_str)
                    .filter(|name| find(name).is_none());
                fit.faults
                    .extend(missing.map(|name| Fault::Missing(place.below(name))));
            }
            "properties" => {
                for (name, inner, at) in value
                    .as_object()
                    .into_iter()
                    .flatten()
                    .filter_map(|(name, it)| Some((name, it, find(name)?)))
                {
                    fit.add(self.fit(inner, &fields[at].1, &place.below(name)));
                }
            }
            "additionalProperties" if place.schema.get("patternProperties").is_none() => {
                let named: Vec<_> = place.schema["properties"]
                    .as_object()
                    .into_iter()
                    .flat_map(Map::keys)
                    .filter_map(|it| find(it))
                    .collect();

                for (_, (_, shape)) in fields
                    .iter()
                    .enumerate()
                    .filter(|(at, _)| !named.contains(at))
                {
                    fit.add(self.fit(value, shape, &place.below("*")));
                }
            }
            "minProperties" if value.as_u64() > Some(fields.len() as u64) => {
                return place.not_allowed();
            }
            "maxProperties"
                if value
                    .as_u64()
                    .is_some_and(|most| most < fields.len() as u64) =>
            {
                return place.not_allowed();
            }
            _ if OF_OBJECTS.contains(&keyword) => {
                return place.open(keyword, self.schema.digest(place.schema).into());
            }
            _ => {}
        }

        fit
    }

    fn for_list(&mut self, keyword: &str, value: &Value, items: &[Shape], place: Place<'_>) -> Fit {
        let mut fit = Fit::default();
        match keyword {
            "items" if !value.is_array() && place.schema.get("prefixItems").is_none() => {
                for item in items.iter() {
                    fit.add(self.fit(value, item, &format!("{}[]", place.path)));
                }
            }
            "minItems" if value.as_u64() <= Some(items.len() as u64) => {}
            "minItems" if items.is_empty() => {
                return fault(Fault::Type(place.path.into(), "an empty list"));
            }
            "maxItems" | "uniqueItems" if items.is_empty() || *value == false => {}
            "minItems" | "maxItems" | "uniqueItems" => return place.open(keyword, value.clone()),
            _ if keyword == "items" || OF_LISTS.contains(&keyword) => {
                return place.open(keyword, self.schema.digest(place.schema).into());
            }
            _ => {}
        }

        fit
    }

    fn alternatives(&mut self, keyword: &str, all: &[Value], place: Place<'_>) -> Fit {
        let fits = all.iter().map(|it| self.fit(it, place.shape, place.path));
        let (mut possible, failed): (Vec<Fit>, Vec<Fit>) =
            fits.partition(|fit| fit.faults.is_empty());

        // The alternative that the caller has most likely meant has the right type, and few faults.
        let is_other_type = |fit: &Fit| {
            fit.faults
                .iter()
                .any(|fault| matches!(fault, Fault::Type(path, _) if path == place.path))
        };

        match (
            keyword,
            possible.iter().filter(|fit| fit.is_sure()).count(),
            possible.len(),
        ) {
            (_, _, 0) => failed
                .into_iter()
                .min_by_key(|fit| (is_other_type(fit), fit.faults.len()))
                .unwrap_or_default(),
            (_, _, 1) => possible.remove(0),
            ("anyOf", 1.., _) => Fit::default(),
            (_, 2.., _) => place.not_allowed(),
            _ => place.open(
                keyword,
                digest_of(Vec::from_iter(possible.iter().map(Fit::digest))).into(),
            ),
        }
    }

    fn negation(&mut self, negated: &Value, place: Place<'_>) -> Fit {
        if let Some(twice) = negated.get("not")
            && negated
                .as_object()
                .is_some_and(|keywords| keywords.len() == 1)
        {
            return self.fit(twice, place.shape, place.path);
        }

        match self.fit(negated, place.shape, place.path) {
            fit if !fit.faults.is_empty() => Fit::default(),
            fit if fit.is_sure() => place.not_allowed(),
            fit => place.open("not", fit.digest().into()),
        }
    }

    fn condition(&mut self, place: Place<'_>) -> Fit {
        let [mut condition, then, otherwise] =
            ["if", "then", "else"].map(|it| self.fit(&place.schema[it], place.shape, place.path));
        match (condition.faults.is_empty(), otherwise.faults.is_empty()) {
            // Its own faults say more than that the body is not allowed.
            (false, _) if place.schema["else"] == false => condition,
            (false, _) => otherwise,
            _ if condition.is_sure() => then,
            (true, false) => {
                condition.add(then);
                condition
            }
            _ if then.is_sure() && otherwise.is_sure() => then,
            _ => place.open(
                "an alternative",
                digest_of([condition, then, otherwise].map(|fit| fit.digest())).into(),
            ),
        }
    }
}

fn listed(values: &[Value], place: Place<'_>) -> Fit {
    let is_like = |value: &&Value| {
        let own = from_json(value, 0);
        std::mem::discriminant(&own) == std::mem::discriminant(place.shape)
    };

    match (
        Vec::from_iter(values.iter().filter(is_like).cloned()),
        place.shape,
    ) {
        (like, _) if like.is_empty() => place.wrong_type(),
        (_, Shape::Null) => Fit::default(),
        (like, _) => place.open("enum", like.into()),
    }
}

fn is_number(shape: &Shape) -> bool {
    matches!(shape, Shape::Integer | Shape::Fraction)
}

fn has_type(shape: &Shape, name: &Value) -> bool {
    matches!(
        (name.as_str().unwrap_or_default(), shape),
        ("null", Shape::Null)
            | ("boolean", Shape::Boolean)
            | ("integer" | "number", Shape::Integer)
            | ("number", Shape::Fraction)
            | ("string", Shape::Text)
            | ("array", Shape::List(_))
            | ("object", Shape::Object(_))
    )
}

#[cfg(test)]
mod tests;
