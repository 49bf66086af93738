//! The fuzz targets for schemas, templates and conditions. Each runs what `shoal check` accepts, as a
//! request would.

use super::{FuzzTarget, InputStructure, ReadResult, TargetReader};
use config::{BodyStep, ConfigSource, Input, InputValue, RequestInputs, Route};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

pub(super) const SCHEMA: FuzzTarget = FuzzTarget {
    name: "schema",
    reads: "a JSON Schema in YAML, which then validates bodies",
    dictionary: &[
        b"$ref: '#',",
        b"$ref: '#/$defs/a',",
        b"$dynamicRef: '#a',",
        b"$dynamicAnchor: a,",
        b"unevaluatedProperties: false,",
        b"unevaluatedItems: false,",
        b"not: {$ref: '#'},",
        b"items: {$ref: '#'},",
        b"patternProperties: {a: {$ref: '#'}},",
        b"type: object,",
    ],
    open: || reader(&SCHEMAS, validate),
    ..WORDS
};

pub(super) const TEMPLATE: FuzzTarget = FuzzTarget {
    name: "template",
    reads: "a template, which is then rendered",
    dictionary: &[
        b"ns", b"ns.a", b"[ns.a]", b"[ns]", b"==", b"+", b"*", b"~", b"|string", b"[:]", b"99999",
    ],
    open: || reader(&TEMPLATES, render),
    ..WORDS
};

pub(super) const CONDITION: FuzzTarget = FuzzTarget {
    name: "condition",
    reads: "a condition, which is then evaluated",
    dictionary: &[
        b"(",
        b")",
        b"[",
        b"]",
        b"!",
        b"-",
        b"+",
        b"%",
        b"host",
        b".?a",
        b"9223372036854775807",
    ],
    open: || reader(&CONDITIONS, evaluate),
    ..WORDS
};

const WORDS: FuzzTarget = FuzzTarget {
    name: "",
    reads: "",
    structure: InputStructure::Split(b' '),
    dictionary: &[],
    length_max: 1 << 10,
    // The compiled configuration, and the libraries' tables, which are made at their first use.
    extra_memory: 64 << 20,
    open: || reader(&[], validate),
};

const SCHEMAS: [&str; 3] = [
    "{ $ref: '#/$defs/a', $defs: { a: { properties: { a: { $ref: '#', } }, if: { not: { \
     unevaluatedProperties: false, } }, then: { required: [b], }, } } }",
    "{ $dynamicAnchor: a, anyOf: [ { items: { $dynamicRef: '#a', } }, { maximum: 3, } ], \
     unevaluatedItems: false, }",
    "{ patternProperties: { a: { $ref: '#/$defs/a', unevaluatedProperties: { type: integer, }, } \
     }, $defs: { a: &a { properties: { b: { $ref: '#', } }, }, b: *a } }",
];

const TEMPLATES: [&str; 2] = [
    "{% set ns = namespace( a=[1] ) %} {% for i in range( 50 ) %} {% set ns.a = ns.a + [i] %} \
     {% endfor %} {{ ns.a |sort |length }}",
    "{% macro f(n) %} {% if n > 0 %} {{ f( n - 1 ) }} {% else %} {{ [ n ] }} {% endif %} \
     {% endmacro %} {{ f( 3 ) }}",
];

const CONDITIONS: [&str; 2] = [
    "host .split( '.' ) .all( a, size( a + a ) < 9 ) && has( query.a )",
    "[ 1, 2 ] .map( n, n * int( query.a ) ) [ 0 ] > 1 || host .substring( 1, 2 ) .matches( 'a+' )",
];

fn reader(seeds: &[&str], read: fn(&[u8]) -> ReadResult) -> TargetReader {
    TargetReader {
        seeds: seeds.iter().map(|seed| seed.as_bytes().to_vec()).collect(),
        read: Box::new(read),
    }
}

/// Has the same content under every name.
struct AnyFile<'a>(&'a [u8]);

impl ConfigSource for AnyFile<'_> {
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Ok(self.0.to_vec())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn env(&self, _: &str) -> Option<String> {
        None
    }
}

/// Returns the route with this setting, unless `check` refuses it.
fn route(setting: &str, file: &[u8]) -> Option<Arc<Route>> {
    let text = format!(
        "[listen.main]\nbind = '127.0.0.1:80'\n[service.a]\nendpoints = ['http://127.0.0.1:81']\n\
         [[route]]\nmatch = '/'\nservice = 'a'\n{setting}"
    );
    let gateway =
        config_reader::load_text(Path::new("shoal.toml"), &text, &AnyFile(file)).gateway?;
    gateway.routes.iter().next().cloned()
}

fn validate(input: &[u8]) -> ReadResult {
    let Some(validation) = route("validate = 'f'", input).and_then(|it| it.validate.clone()) else {
        return Ok(false);
    };

    for body in [
        "1",
        "{}",
        "[[[1], 5]]",
        r#"{"a": {"a": {"b": [1]}, "b": {}}, "b": 1}"#,
    ] {
        for max in [1, 10] {
            validation.schema.violations(body.as_bytes(), max);
        }
    }
    Ok(true)
}

fn render(input: &[u8]) -> ReadResult {
    let route = route("request.body.template = 'f'", input);
    let Some([BodyStep::Template(template)]) = route.as_ref().map(|it| &it.request.body[..]) else {
        return Ok(false);
    };

    Ok(template.render(Default::default(), 20_000).is_ok())
}

struct AnyRequest;

impl RequestInputs for AnyRequest {
    fn read(&self, _: &Input) -> InputValue<'_> {
        InputValue::Text("12".into())
    }
}

fn evaluate(input: &[u8]) -> ReadResult {
    let condition = toml::Value::from(&*String::from_utf8_lossy(input));
    let route = route(&format!("require = {condition}"), &[]);
    Ok(route.is_some_and(|it| {
        it.conditions()
            .iter()
            .all(|it| it.holds(&AnyRequest).is_ok())
    }))
}
