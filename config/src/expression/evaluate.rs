//! Evaluates a CEL expression for one request. An error is a sentence that contains no data sent by
//! the caller.

use super::{
    Expression, Input, InputForm, InputRead, InputValue, RequestInputs, TURNS_MAX, WORK_MAX,
    library::{self, ROOT, Work},
};
use cel::{
    ExecutionError, Value,
    common::{
        ast::{Expr, operators},
        types::{
            CelBool, CelDouble, CelInt, CelList, CelMap, CelMapKey, CelNull, CelOptional,
            CelString, CelUInt,
        },
        value::{CowVal, Val},
    },
    context::VariableResolver,
    objects::OptionalValue,
};
use serde_json::Value as Json;
use std::{borrow::Cow, collections::HashMap};

impl Expression {
    pub fn holds(&self, request: &dyn RequestInputs) -> Result<bool, String> {
        match self.evaluate(request)? {
            Value::Bool(holds) => Ok(holds),
            other => Err(format!(
                "the condition evaluated to {} instead of true or false",
                other.type_of()
            )),
        }
    }

    /// Evaluates the expression to a string. Returns `None` for `null` and for an empty optional.
    pub fn text(&self, request: &dyn RequestInputs) -> Result<Option<String>, String> {
        Self::text_of(&self.evaluate(request)?)
    }

    /// Like [`Self::text`], but a field that is `null` or empty is an error, if the expression only
    /// reads it and does not make it optional.
    pub fn required_text(&self, request: &dyn RequestInputs) -> Result<Option<String>, String> {
        let value = self.evaluate(request)?;
        let text = Self::text_of(&value)?;

        let is_optional = <&OptionalValue>::try_from(&value).is_ok();
        let only_reads = match &self.tree.expr {
            Expr::Select(_) => true,
            Expr::Call(call) => call.func_name == operators::INDEX,
            _ => false,
        };
        if only_reads && !is_optional && text.as_deref().is_none_or(str::is_empty) {
            return Err("the expression has no value".into());
        }
        Ok(text)
    }

    fn text_of(value: &Value) -> Result<Option<String>, String> {
        Ok(
            match <&OptionalValue>::try_from(value).map_or(Some(value), OptionalValue::value) {
                None | Some(Value::Null) => None,
                Some(Value::String(text)) => Some(text.to_string()),
                Some(Value::Int(number)) => Some(number.to_string()),
                Some(Value::UInt(number)) => Some(number.to_string()),
                Some(Value::Float(number)) => Some(number.to_string()),
                Some(Value::Bool(flag)) => Some(flag.to_string()),
                Some(other) => {
                    return Err(format!(
                        "the expression evaluated to {} instead of a string",
                        other.type_of()
                    ));
                }
            },
        )
    }

    fn evaluate(&self, request: &dyn RequestInputs) -> Result<Value, String> {
        let names = Names {
            expression: self,
            request,
            work: Work::default(),
        };
        let mut scope = ROOT.new_inner_scope();
        scope.set_variable_resolver(&names);
        let result = Value::resolve(&self.tree, &scope);

        // `||` and `&&` may have passed over this error.
        if names.work.is_exceeded() {
            return Err(format!(
                "the expression processed more than {} KiB of data",
                WORK_MAX >> 10
            ));
        }

        result.map_err(|error| names.sentence(&error))
    }
}

/// Resolves the identifiers that `compile` has generated in a CEL expression to their values.
struct Names<'a> {
    expression: &'a Expression,
    request: &'a dyn RequestInputs,
    work: Work,
}

impl VariableResolver for Names<'_> {
    fn resolve<'b>(&'b self, name: &str) -> Option<CowVal<'b, 'b>> {
        if let Some(read) = self.read_named(name) {
            let value = (!self.work.is_exceeded()).then(|| self.value(read))??;
            let is_counted = matches!(read.input, Input::Lookup(_));
            return (is_counted || self.work.add(&*value)).then_some(CowVal::Owned(value));
        }

        if name == library::WORK {
            return Some(CowVal::Borrowed(&self.work));
        }
        if let Some(number) = name.strip_prefix(library::KEY) {
            let key = self.expression.keys.get(number.parse::<usize>().ok()?)?;
            return Some(CowVal::Borrowed(key));
        }

        Some(CowVal::Borrowed(self.expression.patterns.get(
            name.strip_prefix(library::PATTERN)?.parse::<usize>().ok()?,
        )?))
    }
}

impl Names<'_> {
    fn read_named(&self, name: &str) -> Option<&InputRead> {
        self.expression
            .reads
            .get(name.strip_prefix(library::INPUT)?.parse::<usize>().ok()?)
    }

    fn value(&self, read: &InputRead) -> Option<Box<dyn Val + '_>> {
        let value: Box<dyn Val + '_> = match (self.request.read(&read.input), read.form) {
            (InputValue::Unknown(_), _) => return None,
            (found, InputForm::Presence) => {
                return Some(Box::new(CelBool::from(!matches!(
                    found,
                    InputValue::Missing
                ))));
            }
            (InputValue::Missing, InputForm::Optional) => {
                return Some(Box::new(CelOptional::none()));
            }
            (InputValue::Missing, _) if read.input.may_be_null() => Box::new(CelNull),
            (InputValue::Missing | InputValue::Unclear(_), _) => return None,
            (InputValue::Text(Cow::Borrowed(text)), _) => Box::new(CelString::from(text)),
            (InputValue::Text(Cow::Owned(text)), _) => Box::new(CelString::from(text)),
            (InputValue::Texts(texts), _) => list(
                texts
                    .iter()
                    .map(|text| Box::new(CelString::from(&**text)) as _),
            ),
            (InputValue::Number(number), _) => Box::new(CelInt::from(number)),
            (InputValue::Json(json), _) => from_json(json, CelString::from),
            (InputValue::Parts(parts), _) => {
                let part = parts.along(&read.steps, WORK_MAX);
                let length = part.as_ref().map_or(WORK_MAX + 1, |(_, length)| *length);
                let (json, _) = self.work.add_bytes(length).then_some(part)??;
                from_json(&json, |text| CelString::from(text.to_string()))
            }
        };

        Some(if read.form == InputForm::Optional {
            Box::new(CelOptional::of(value))
        } else {
            value
        })
    }

    /// Describes an evaluation error without request data. The `cel` crate's own messages quote the
    /// values that an operation rejected.
    fn sentence(&self, error: &ExecutionError) -> String {
        let is_written =
            |name: &str| !self.expression.is_masked && self.expression.text.contains(name);

        match error {
            ExecutionError::UndeclaredReference(name) => {
                match self
                    .read_named(name)
                    .map(|read| (&read.input, self.request.read(&read.input)))
                {
                    Some((input, InputValue::Unclear(why) | InputValue::Unknown(why))) => {
                        format!("{input} {why}")
                    }
                    Some((input, _)) => format!("the request has no {input}"),
                    None => "a variable is undefined".into(),
                }
            }
            ExecutionError::NoSuchKey(name) if is_written(name) => {
                format!("member `{name}` not found")
            }
            ExecutionError::NoSuchKey(_) | ExecutionError::IndexOutOfBounds(_) => {
                "map key not found or list index out of range".into()
            }
            ExecutionError::NoSuchOverload(call) => {
                format!(
                    "cannot apply `{}` to {}",
                    call.function().replace(['_', '@'], ""),
                    call.argument_types().join(" and ")
                )
            }
            ExecutionError::FunctionError { function, .. } if function == library::EQUALS => {
                "cannot compare a string with a number or a boolean; convert it with `int`, \
                 `double` or `bool`"
                    .into()
            }
            ExecutionError::FunctionError { function, .. } => {
                format!("invalid argument for `{function}`")
            }
            ExecutionError::IterationBudgetExceeded { .. } => {
                format!("the expression exceeded {TURNS_MAX} loop iterations")
            }
            ExecutionError::DivisionByZero(_) | ExecutionError::RemainderByZero(_) => {
                "division by zero".into()
            }
            ExecutionError::Overflow(..) => "numeric overflow".into(),
            _ => "unsupported operand type".into(),
        }
    }
}

fn list<'v>(entries: impl Iterator<Item = Box<dyn Val + 'v>>) -> Box<dyn Val + 'v> {
    Box::new(CelList::from(entries.collect::<Vec<_>>()))
}

fn from_json<'j, 'v>(json: &'j Json, string: fn(&'j str) -> CelString<'v>) -> Box<dyn Val + 'v> {
    match json {
        Json::Null => Box::new(CelNull),
        Json::Bool(flag) => Box::new(CelBool::from(*flag)),
        Json::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(whole), _) => Box::new(CelInt::from(whole)),
            (_, Some(large)) => Box::new(CelUInt::from(large)),
            _ => Box::new(CelDouble::from(number.as_f64().unwrap_or(f64::NAN))),
        },
        Json::String(text) => Box::new(string(text)),
        Json::Array(entries) => list(entries.iter().map(|entry| from_json(entry, string))),
        Json::Object(members) => {
            let members = members
                .iter()
                .map(|(name, value)| (CelMapKey::String(string(name)), from_json(value, string)));
            Box::new(CelMap::from(members.collect::<HashMap<_, _>>()))
        }
    }
}
