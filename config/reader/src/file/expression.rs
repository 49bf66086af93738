//! Conditions, and values that are written `{ expr = "…" }`.

use super::{
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    reference::ExternalText,
    section::section,
    value_schema::ValueSchema,
    variables,
};
use config::{
    Expression, Input, Secret, SentValue,
    expression::{HmacKey, KeyReference, Wanted},
    header_names::ClaimRead,
    is_identity_header,
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{borrow::Cow, sync::Arc};
use toml::de::{DeTable, DeValue};

/// An expression with its source text, which is needed to locate errors within it.
#[derive(Clone, Debug)]
pub(crate) struct WrittenExpression<const IS_CONDITION: bool> {
    pub(crate) expression: Arc<Expression>,
    text: Arc<str>,
}

pub(crate) type ConditionText = WrittenExpression<true>;

/// Returns where an expression reads one of its inputs.
pub(crate) fn place_of_read<const IS_CONDITION: bool>(
    written: &Spanned<WrittenExpression<IS_CONDITION>>,
    read: &config::InputRead,
    r: &ConfigReader<'_>,
) -> Span {
    r.texts
        .subspan(written.at, &written.text, read.range.clone())
}

impl<const IS_CONDITION: bool> ConfigValue for WrittenExpression<IS_CONDITION> {
    fn schema() -> ValueSchema {
        if IS_CONDITION {
            ValueSchema::text("a condition", "method != 'PUT'")
        } else {
            ValueSchema::text("an expression", "host.lowerAscii()")
        }
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let wanted = if IS_CONDITION {
            Wanted::Condition
        } else {
            Wanted::Text
        };

        let mut expression = match Expression::compile(
            text,
            wanted,
            r.texts.is_external(node.at),
            r.texts.place(node.at),
        ) {
            Ok(expression) => expression,
            Err(error) => {
                // Messages must not quote a key that is written in the file.
                if error.code == codes::SECRET_IN_FILE {
                    r.texts.mark_secret(node.at);
                }
                return r.report(error, node.at, text);
            }
        };

        for reference in &expression.key_references {
            let at = r.texts.subspan(node.at, text, reference.range.clone());
            expression.keys.push(read_key(reference, at, r)?);
        }

        if expression.has_backspace_in_pattern() {
            let message = "`\\b` is parsed as a backspace here, so the regular expression will not \
                           match a word boundary";
            r.problems.error(codes::BAD_REGEX, node.at, message).help(
                r#"use a raw string in TOML single quotes: 'url_path.matches(r"\badmin\b")'"#,
            );
        }

        let written = Spanned {
            value: Self {
                expression: Arc::new(expression),
                text: text.into(),
            },
            at: node.at,
        };
        let errors = r.problems.errors();

        for read in written.expression.reads() {
            match &read.input {
                Input::Claim(name) => r.header_names.read_claim(ClaimRead::Named(name.clone())),
                Input::Lookup(name) => r.header_names.read_lookup(name, &read.steps),
                Input::Roles => r.header_names.read_claim(ClaimRead::Roles),
                _ => {}
            }

            let Input::Sent(sent) = &read.input else {
                continue;
            };
            r.header_names.read_of_request(sent);
            let (SentValue::Header(name), at) = (sent, place_of_read(&written, read, r)) else {
                continue;
            };

            if let Err(error) = r.header_names.parse(name) {
                r.report::<()>(error, at, "");
            } else if is_identity_header(name) {
                let message = format!(
                    "the `{name}` header is never present, because shoal strips it from incoming \
                     requests"
                );
                r.problems
                    .error(codes::EXPRESSION_NAME, at, message)
                    .help("use `client`, `key` or `scopes` instead");
            }
        }

        (r.problems.errors() == errors).then_some(written.value)
    }
}

/// Reads the key of an HMAC like any other secret, as if `{ env = "NAME" }` were written at `at`.
fn read_key(reference: &KeyReference, at: Span, r: &mut ConfigReader<'_>) -> Option<HmacKey> {
    let spanned = |text: &str| toml::Spanned::new(0..0, Cow::Owned(text.to_string()));
    let name = DeValue::String(Cow::Owned(reference.name.clone()));
    let mut table = DeTable::new();
    table.insert(spanned(&reference.source), toml::Spanned::new(0..0, name));

    let secret: Secret = r.try_read_generated(&DeValue::Table(table), at)?;
    // Without the node's variables and files, the text is only a stand-in.
    if !r.has_external_values() {
        return Some(HmacKey::new(&[]));
    }

    let key = reference.key(secret.reveal());
    if key.is_none() {
        let message = format!("the key in `{}` cannot be decoded", reference.name);
        r.problems
            .error(codes::BAD_TEXT, at, message)
            .help("store the key in the encoding that the expression names, or remove `decode`");
    }
    key
}

section! {
    /// A value that is computed for each request.
    ExpressionTable {
        /// A CEL [expression](rules.md#compute-header-and-query-values) that computes the value. If
        /// it fails or returns `null`, the header or parameter is removed.
        expr: WrittenExpression<false> = required,
    }
}

/// A configuration value that is either written directly, as a `T`, or computed for each request by
/// a CEL expression.
#[derive(Clone, Debug)]
pub(crate) enum OrExpression<T> {
    Written(T),
    Computed(Spanned<WrittenExpression<false>>),
}

pub(crate) type HeaderText = OrExpression<ExternalText>;
pub(crate) type ParameterText = OrExpression<SharedStr>;

impl<T> OrExpression<T> {
    pub(crate) fn computed(&self) -> Option<&Expression> {
        match self {
            Self::Computed(written) => Some(&written.expression),
            Self::Written(_) => None,
        }
    }
}

/// Returns the location of the string itself, which may come from a variable.
pub(crate) fn text_at<T>(value: &Spanned<OrExpression<T>>) -> Span {
    match &value.value {
        OrExpression::Computed(written) => written.at,
        OrExpression::Written(_) => value.at,
    }
}

impl<T: ConfigValue> ConfigValue for OrExpression<T> {
    fn schema() -> ValueSchema {
        let forms = match T::schema() {
            ValueSchema::Any(forms) => forms,
            one => vec![one],
        };

        ValueSchema::Any(
            forms
                .into_iter()
                .chain([ExpressionTable::schema()])
                .collect(),
        )
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        if node
            .value
            .as_table()
            .is_some_and(|table| table.contains_key("expr"))
        {
            return ExpressionTable::read(node, r)?.expr.map(Self::Computed);
        }

        variables::read(node, r).map(Self::Written)
    }
}
