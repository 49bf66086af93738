//! Turns the schemas of an OpenAPI document into JSON Schema 2020-12 for requests, and compiles
//! them.
//!
//! Each compiled schema includes only the definitions that it needs. Equal schemas are compiled
//! once. A keyword that cannot be validated is skipped, and reported as unchecked (in `gaps`) for
//! each schema that contains or refers to it.

use super::{DocumentRules, ValueShape, fields::is_empty};
use crate::bodies::{
    BodySchema,
    json_files::Located,
    looking_pattern::{FORMAT_START, LookingPattern},
    schema::{LookingFormat, require_also, simplify_alternatives},
    schema_pattern::strict_pattern,
};
use jsonschema::PatternCache;
use serde_json::{Map, Value, json};
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

/// The end of each message about a keyword whose value shoal cannot read.
pub(super) const MALFORMED: &str = "is invalid or unsupported in a schema";

const DEFINITIONS: &str = "#/$defs/";
const TYPES: [&str; 7] = [
    "string", "integer", "number", "boolean", "null", "array", "object",
];

/// The maximum number of subschemas, such as those in `allOf`, that are searched for the fields of
/// one schema.
const PARTS_MAX: usize = 64;

pub(super) struct SchemaCompiler<'f> {
    root: Located<'f>,
    /// Whether the document is OpenAPI 3.0, in which the siblings of a `$ref` are ignored.
    is_3_0: bool,
    /// The schemas that `$ref`s name, each with its conversion to JSON Schema once that is done.
    /// Their positions are their names in `$defs`.
    definitions: Vec<(Located<'f>, Option<Converted>)>,
    positions: HashMap<*const Value, usize>,
    compiled: HashMap<String, (CompiledSchema, Vec<String>)>,
    patterns: PatternCache,
    usable_patterns: HashMap<&'f str, bool>,
    looking: Vec<LookingFormat>,
    pub(super) rules: &'f DocumentRules,
}

#[derive(Clone)]
pub(super) struct CompiledSchema {
    /// The validator; `None` if the schema cannot be compiled.
    pub(super) schema: Option<Arc<BodySchema>>,
    pub(super) shape: Arc<ValueShape>,
}

#[derive(Default)]
struct Converted {
    schema: Value,
    /// The schemas that this one refers to by `$ref`, as indexes into the compiler's `definitions`.
    uses: Vec<usize>,
    gaps: Vec<String>,
}

impl<'f> SchemaCompiler<'f> {
    pub(super) fn new(root: Located<'f>, is_3_0: bool, rules: &'f DocumentRules) -> Self {
        let (positions, compiled, usable_patterns) = Default::default();
        Self {
            root,
            is_3_0,
            definitions: Vec::new(),
            positions,
            compiled,
            patterns: PatternCache::new(),
            usable_patterns,
            looking: Vec::new(),
            rules,
        }
    }

    /// Compiles an OpenAPI schema, and adds to `gaps` a message for each part that cannot be
    /// checked. For a form body (`is_form`), the allowed types of nested values are collected to a
    /// greater depth than for a parameter.
    pub(super) fn compile(
        &mut self,
        written: Located<'f>,
        is_form: bool,
        gaps: &mut Vec<String>,
    ) -> CompiledSchema {
        let converted = self.convert_whole(written);
        gaps.extend(converted.gaps);
        let key = format!("{is_form} {}", converted.schema);
        if !self.compiled.contains_key(&key) {
            let compiled = self.with_definitions(converted.schema, converted.uses, is_form);
            self.compiled.insert(key.clone(), compiled);
        }

        let (compiled, inner_gaps) = &self.compiled[&key];
        gaps.extend_from_slice(inner_gaps);
        compiled.clone()
    }

    fn with_definitions(
        &mut self,
        mut schema: Value,
        mut waiting: Vec<usize>,
        is_form: bool,
    ) -> (CompiledSchema, Vec<String>) {
        let mut definitions = Map::new();
        let mut gaps = Vec::new();
        while let Some(position) = waiting.pop() {
            if definitions.contains_key(&position.to_string()) {
                continue;
            }

            let converted = self.definitions[position]
                .1
                .take()
                .unwrap_or_else(|| self.convert_whole(self.definitions[position].0));
            definitions.insert(position.to_string(), converted.schema.clone());
            waiting.extend(&converted.uses);
            gaps.extend_from_slice(&converted.gaps);
            self.definitions[position].1 = Some(converted);
        }

        let shape = Arc::new(ValueShape::new(&schema, is_form, &|reference| {
            definitions.get(reference.strip_prefix(DEFINITIONS)?)
        }));
        if !definitions.is_empty() {
            schema["$defs"] = definitions.into();
        }

        let compiled =
            BodySchema::from_value(&schema, &self.patterns, &self.rules.formats, &self.looking)
                .map_err(|why| gaps.push(format!("invalid schema: {why}")));
        (
            CompiledSchema {
                schema: compiled.ok().map(Arc::new),
                shape,
            },
            gaps,
        )
    }

    fn convert_whole(&mut self, written: Located<'f>) -> Converted {
        let mut converted = Converted::default();
        converted.schema = self.convert(written, &BTreeSet::new(), &mut converted);
        converted
    }

    /// Converts an OpenAPI schema to JSON Schema. `read_only` has the fields of the same object
    /// that enclosing schemas mark as read-only.
    fn convert(
        &mut self,
        written: Located<'f>,
        read_only: &BTreeSet<&'f str>,
        notes: &mut Converted,
    ) -> Value {
        match written.value {
            Value::Object(_) => {}
            Value::Bool(_) => return written.value.clone(),
            empty if is_empty(empty) => return json!({}),
            _ => {
                notes
                    .gaps
                    .push(format!("`{}` {MALFORMED}", shown(written.value)));
                return json!({});
            }
        }

        let mut schema = Map::new();
        if let Some(reference) = written.text("$ref") {
            schema.extend(
                self.reference(written.follow(reference), notes)
                    .map(|name| ("$ref".to_string(), name)),
            );
        }

        if !self.is_3_0 || written.text("$ref").is_none() {
            let read_only = read_only_fields(written)
                .union(read_only)
                .copied()
                .collect();

            for (keyword, value) in written.members() {
                schema.extend(self.keyword(keyword, value, written, &read_only, notes));
            }

            require_marked_properties(written, &read_only, &mut schema);
            if let Some(pattern) = written.text("pattern") {
                self.require_pattern(pattern, &mut schema, notes);
            }

            self.discriminate(written, &mut schema, notes);
            simplify_alternatives(&mut schema, true);
        }

        // 3.1 has no `nullable`, but many of its documents do.
        if written.value["nullable"] == true {
            nullable(schema)
        } else {
            schema.into()
        }
    }

    fn reference(
        &mut self,
        target: Result<Located<'f>, String>,
        notes: &mut Converted,
    ) -> Option<Value> {
        let target = target
            .and_then(|target| target.resolved().map(|_| target))
            .map_err(|why| notes.gaps.push(why))
            .ok()?;
        let position = *self.positions.entry(target.value).or_insert_with(|| {
            self.definitions.push((target, None));
            self.definitions.len() - 1
        });
        notes.uses.push(position);
        Some(format!("{DEFINITIONS}{position}").into())
    }

    /// Converts one keyword of a schema to JSON Schema. Returns `None` for a keyword that says
    /// nothing about values, or is malformed.
    fn keyword(
        &mut self,
        keyword: &str,
        written: Located<'f>,
        schema: Located<'f>,
        read_only: &BTreeSet<&'f str>,
        notes: &mut Converted,
    ) -> Option<(String, Value)> {
        let none = &BTreeSet::new();
        let mut name = keyword;
        let value = written.value;
        let converted = match (keyword, value) {
            ("type", Value::String(name)) if name == "file" => return None,
            ("type", _) => {
                let names: BTreeSet<_> = value
                    .as_array()
                    .map_or(std::slice::from_ref(value), Vec::as_slice)
                    .iter()
                    .map(type_name)
                    .collect();
                (!names.is_empty() && names.iter().all(|name| TYPES.contains(name)))
                    .then(|| json!(names))
            }
            ("enum", Value::Array(values)) => Some(enumeration(values, schema.text("type"))),
            ("const", _)
            | ("format", Value::String(_))
            | ("uniqueItems", Value::Bool(_))
            | ("dependentRequired", Value::Object(_)) => Some(value.clone()),
            ("minimum" | "maximum", Value::Number(_)) => {
                let exclusive = if keyword == "minimum" {
                    "exclusiveMinimum"
                } else {
                    "exclusiveMaximum"
                };

                name = if schema.value[exclusive] == true {
                    exclusive
                } else {
                    keyword
                };

                Some(value.clone())
            }
            ("exclusiveMinimum" | "exclusiveMaximum" | "required", Value::Bool(_)) => return None,
            ("exclusiveMinimum" | "exclusiveMaximum", Value::Number(_)) => Some(value.clone()),
            ("multipleOf", _) => value
                .as_f64()
                .filter(|number| *number > 0.0)
                .map(|_| value.clone()),
            (
                "minLength" | "maxLength" | "minItems" | "maxItems" | "minProperties"
                | "maxProperties" | "minContains" | "maxContains",
                _,
            ) => value
                .as_f64()
                .filter(|count| *count >= 0.0 && count.fract() == 0.0)
                .map(|count| json!(count as u64)),
            ("pattern", Value::String(_)) => return None,
            ("required", Value::Array(names)) if !names.iter().all(Value::is_string) => None,
            ("required", Value::Array(names)) => Some(json!(
                names
                    .iter()
                    .filter_map(Value::as_str)
                    .filter(|name| !read_only.contains(name))
                    .collect::<BTreeSet<_>>()
            )),
            ("properties" | "dependentSchemas", Value::Object(_)) => Some(
                written
                    .members()
                    .map(|(name, inner)| (name, self.convert(inner, none, notes)))
                    .collect(),
            ),
            ("patternProperties", Value::Object(_)) if self.has_usable_patterns(written, notes) => {
                Some(
                    written
                        .members()
                        .map(|(name, inner)| {
                            (strict_pattern(name), self.convert(inner, none, notes))
                        })
                        .collect(),
                )
            }
            ("patternProperties", Value::Object(_)) => return None,
            // Without its patterns, a schema cannot tell which fields are additional.
            ("additionalProperties", _)
                if !self.has_usable_patterns(schema.get("patternProperties"), notes) =>
            {
                return None;
            }
            ("allOf" | "anyOf" | "oneOf" | "prefixItems" | "items", Value::Array(all))
                if !all.is_empty() =>
            {
                name = if keyword == "items" {
                    "prefixItems"
                } else {
                    keyword
                };

                let read_only = if name == "prefixItems" {
                    none
                } else {
                    read_only
                };

                Some(
                    written
                        .items()
                        .map(|inner| self.convert(inner, read_only, notes))
                        .collect(),
                )
            }
            ("allOf" | "anyOf" | "oneOf" | "prefixItems" | "items", Value::Array(_)) => {
                return None;
            }
            ("not" | "if", _) => Some(self.convert(written, none, notes)),
            ("then" | "else", _) => Some(self.convert(written, read_only, notes)),
            (
                "items"
                | "additionalProperties"
                | "contains"
                | "propertyNames"
                | "unevaluatedItems"
                | "unevaluatedProperties",
                _,
            ) => Some(self.convert(written, none, notes)),
            (
                "enum" | "minimum" | "maximum" | "pattern" | "required" | "properties" | "allOf"
                | "anyOf" | "oneOf" | "dependencies" | "exclusiveMinimum" | "exclusiveMaximum"
                | "format" | "uniqueItems" | "dependentRequired" | "dependentSchemas"
                | "patternProperties" | "prefixItems",
                _,
            ) => None,
            ("$dynamicRef", _) => {
                notes.gaps.push("`$dynamicRef` is not supported".into());
                return None;
            }
            ("nullable" | "readOnly", Value::String(_) | Value::Number(_)) => None,
            _ => return None,
        };

        if converted.is_none() && !is_empty(value) {
            notes
                .gaps
                .push(format!("`{keyword}: {}` {MALFORMED}", shown(value)));
        }

        Some((name.to_string(), converted?))
    }

    fn require_pattern(
        &mut self,
        pattern: &'f str,
        schema: &mut Map<String, Value>,
        notes: &mut Converted,
    ) {
        let strict = strict_pattern(pattern);
        let name = format!("{FORMAT_START}{pattern}");
        if self.is_usable(pattern) {
            return drop(schema.insert("pattern".into(), strict.into()));
        }

        if !self.looking.iter().any(|(known, _)| *known == name) {
            match LookingPattern::new(&strict) {
                Some(looking) if self.rules.thorough => {
                    self.looking.push((name.clone(), Arc::new(looking)))
                }
                Some(_) => {
                    return notes.gaps.push(pattern_gap(
                        pattern,
                        "lookaround and backreferences require `thorough = true` in `openapi`",
                    ));
                }
                None => {
                    return notes.gaps.push(pattern_gap(
                        pattern,
                        "the regular expression is invalid or too large",
                    ));
                }
            }
        }

        require_also(schema, json!({ "format": name }));
    }

    fn has_usable_patterns(&mut self, patterns: Located<'f>, notes: &mut Converted) -> bool {
        let unusable = patterns
            .members()
            .map(|(pattern, _)| pattern)
            .find(|pattern| !self.is_usable(pattern));
        notes.gaps.extend(unusable.map(|pattern| {
            pattern_gap(
                pattern,
                "the property name pattern is invalid, too large, or uses lookaround or \
                 backreferences",
            )
        }));

        unusable.is_none()
    }

    fn is_usable(&mut self, pattern: &'f str) -> bool {
        let compiles = || {
            BodySchema::from_value(
                &json!({ "pattern": strict_pattern(pattern) }),
                &self.patterns,
                &self.rules.formats,
                &[],
            )
            .is_ok()
        };

        *self.usable_patterns.entry(pattern).or_insert_with(compiles)
    }

    /// Rewrites an OpenAPI schema so that the value of its `discriminator` property chooses among
    /// the `oneOf` or `anyOf` alternatives, which then need not exclude each other. A value that is
    /// not mapped, but is in an alternative's `enum` or `const`, is validated against the
    /// alternatives as usual. Any other value is refused.
    fn discriminate(
        &mut self,
        written: Located<'f>,
        schema: &mut Map<String, Value>,
        notes: &mut Converted,
    ) {
        let discriminator = written.get("discriminator");
        let keyword = ["oneOf", "anyOf"]
            .into_iter()
            .find(|keyword| schema.contains_key(*keyword));
        let (Some(field), Some(keyword)) = (discriminator.text("propertyName"), keyword) else {
            return;
        };

        let mapped = discriminator
            .get("mapping")
            .members()
            .filter_map(|(value, target)| {
                let target = target.value.as_str()?;
                Some((
                    value,
                    written
                        .follow(target)
                        .or_else(|_| self.root.follow(&format!("#/components/schemas/{target}")))
                        .ok()?,
                ))
            });

        let mut choices: Vec<_> = mapped.collect();
        for reference in written
            .get(keyword)
            .items()
            .filter_map(|alternative| alternative.text("$ref"))
        {
            let name = reference.rsplit('/').next().unwrap_or(reference);
            let target = written.follow(reference).ok();
            let is_new = |target: &Located<'_>| {
                !choices
                    .iter()
                    .any(|(value, known)| *value == name || std::ptr::eq(known.value, target.value))
            };
            choices.extend(target.filter(is_new).map(|target| (name, target)));
        }

        if choices.is_empty() {
            return;
        }

        let listed: Vec<_> = written
            .get(keyword)
            .items()
            .map(|it| (it.text("$ref").is_some(), listed_values(it, field)))
            .collect();

        // An alternative without a name or a list may be meant by any value.
        if discriminator.value["defaultMapping"].is_null()
            && listed
                .iter()
                .all(|(has_name, values)| *has_name || !values.is_empty())
        {
            let known: BTreeSet<_> = choices
                .iter()
                .map(|(value, _)| *value)
                .chain(listed.into_iter().flat_map(|(_, values)| values))
                .collect();
            require_also(
                schema,
                json!({
                    "properties": {
                        field: { "if": { "type": "string" }, "then": { "enum": known } },
                    },
                }),
            );
        }

        let has_one_of = |values: Vec<&str>| {
            json!({
                "type": "object",
                "required": [field],
                "properties": { field: { "enum": values } },
            })
        };

        let mut alternatives: Map<_, _> = schema.remove_entry(keyword).into_iter().collect();
        simplify_alternatives(&mut alternatives, true);
        require_also(
            schema,
            json!({
                "if": has_one_of(choices.iter().map(|(value, _)| *value).collect()),
                "else": alternatives,
            }),
        );

        for (value, target) in choices {
            if let Some(name) = self.reference(Ok(target), notes) {
                require_also(
                    schema,
                    json!({ "if": has_one_of(vec![value]), "then": { "$ref": name } }),
                );
            }
        }
    }
}

fn pattern_gap(pattern: &str, why: &str) -> String {
    format!(
        "cannot use pattern `{}`: {why}",
        pattern.chars().take(60).collect::<String>()
    )
}

/// Returns the type name in an entry of `type`. YAML reads the type `null` without quotes as null.
fn shown(value: &Value) -> String {
    value.to_string().chars().take(40).collect()
}

fn type_name(value: &Value) -> &str {
    if value.is_null() {
        "null"
    } else {
        value.as_str().unwrap_or_default()
    }
}

/// Converts the values of an `enum` to the schema's type. YAML reads `enum: [1, true]` of a string
/// as a number and a boolean, which no string would match. `01` is read as a string, whatever the
/// type is.
fn enumeration(values: &[Value], type_name: Option<&str>) -> Value {
    let meant = |value: &Value| match value {
        Value::Number(_) | Value::Bool(_) if type_name == Some("string") => {
            value.to_string().into()
        }
        Value::String(text) if matches!(type_name, Some("integer" | "number")) => text
            .parse::<i64>()
            .map_or_else(|_| value.clone(), Value::from),
        _ => value.clone(),
    };

    values.iter().map(meant).collect()
}

fn nullable(mut schema: Map<String, Value>) -> Value {
    if ["enum", "const", "$ref", "allOf", "not", "if"]
        .iter()
        .any(|keyword| schema.contains_key(*keyword))
    {
        return json!({ "if": { "type": "null" }, "else": schema });
    }

    if let Some(Value::Array(types)) = schema.get_mut("type")
        && !types.contains(&json!("null"))
    {
        types.push("null".into());
    }

    schema.into()
}

/// Requires the properties that say `required: true` themselves, as in JSON Schema's third draft and
/// in documents of NestJS.
fn require_marked_properties(
    written: Located<'_>,
    read_only: &BTreeSet<&str>,
    schema: &mut Map<String, Value>,
) {
    for (name, property) in written.get("properties").members() {
        if property.value["required"] == true
            && !read_only.contains(name)
            && let Value::Array(names) = schema.entry("required").or_insert(json!([]))
            && !names.iter().any(|required| required == name)
        {
            names.push(name.into());
        }
    }
}

/// The fields that only responses have, so that `required` does not count for them.
fn read_only_fields(schema: Located<'_>) -> BTreeSet<&str> {
    let is_read_only = |field: Located<'_>| {
        let mut parts = [field].into_iter().chain(field.get("allOf").items());
        parts.any(|part| {
            part.value["readOnly"] == true
                || part
                    .resolved()
                    .is_ok_and(|part| part.value["readOnly"] == true)
        })
    };

    let fields = parts(schema, &["allOf"]).flat_map(|part| part.get("properties").members());
    fields
        .filter(|(_, field)| is_read_only(*field))
        .map(|(name, _)| name)
        .collect()
}

/// Whether a field of a form is a file, or a list of them. A field without a type may be a file,
/// and Django REST framework describes a file by its URI.
pub(super) fn has_file<'f>(schema: Located<'f>) -> bool {
    let all_parts = |schema: Located<'f>| {
        parts(
            schema.resolved().unwrap_or(schema),
            &["allOf", "anyOf", "oneOf"],
        )
    };

    let fields = all_parts(schema).flat_map(|part| {
        part.get("properties")
            .members()
            .map(|(_, it)| it)
            .chain([part.get("additionalProperties")])
    });

    let is_file = |it: Located<'_>| {
        matches!(it.text("format"), Some("binary" | "base64" | "uri"))
            || it.text("type") == Some("file")
            || it.text("contentMediaType").is_some()
    };

    fields
        .flat_map(all_parts)
        .flat_map(|field| all_parts(field.get("items")).chain([field]))
        .any(|it| is_file(it) || *it.value == json!({}))
}

/// Returns the strings that a schema lists for one of its fields by `enum` or `const`.
fn listed_values<'f>(schema: Located<'f>, field: &str) -> Vec<&'f str> {
    let all_parts = |schema: Located<'f>| {
        parts(
            schema.resolved().unwrap_or(schema),
            &["allOf", "anyOf", "oneOf"],
        )
    };

    let of_field = all_parts(schema).flat_map(|part| all_parts(part.get("properties").get(field)));
    of_field
        .flat_map(|part| part.get("enum").items().chain([part.get("const")]))
        .filter_map(|value| value.value.as_str())
        .collect()
}

/// Returns a schema and the subschemas that it is composed of by these keywords, such as `allOf`.
fn parts<'f>(schema: Located<'f>, keywords: &'static [&str]) -> impl Iterator<Item = Located<'f>> {
    let mut waiting = vec![schema];
    let next = move || {
        let schema = waiting.pop()?;
        waiting.extend(
            keywords
                .iter()
                .flat_map(|keyword| schema.get(keyword).items())
                .filter_map(|part| part.resolved().ok()),
        );
        Some(schema)
    };

    std::iter::from_fn(next).take(PARTS_MAX)
}
