//! The filters `bool`, `int` and `float`. They read the forms of XML Schema, and fail for a value that
//! they would change. `null` stays `null`.

use minijinja::{
    Environment, Error, ErrorKind, Value,
    value::{Kwargs, ValueKind},
};

pub(super) fn add_filters(environment: &mut Environment<'_>) {
    environment.add_filter(
        "bool",
        |value: &Value, default: Option<Value>, named: Kwargs| {
            convert(value, default, named, boolean)
        },
    );
    environment.add_filter(
        "float",
        |value: &Value, default: Option<Value>, named: Kwargs| {
            convert(value, default, named, float)
        },
    );
    environment.add_filter(
        "int",
        |value: &Value, default: Option<Value>, base: Option<u32>, named: Kwargs| {
            let base = base.or(named.get("base")?).unwrap_or(10);
            convert(value, default, named, |value| integer(value, base))
        },
    );
}

fn convert(
    value: &Value,
    default: Option<Value>,
    named: Kwargs,
    exactly: impl Fn(&Value) -> Option<Value>,
) -> Result<Value, Error> {
    let default = default.or(named.get("default")?);
    named.assert_all_used()?;

    match value.kind() {
        ValueKind::Undefined => default.ok_or(ErrorKind::UndefinedError.into()),
        ValueKind::None => Ok(default.unwrap_or_else(|| value.clone())),
        ValueKind::Bool | ValueKind::Number | ValueKind::String | ValueKind::Plain => {
            let converted = exactly(value).or(default);
            converted.ok_or(ErrorKind::InvalidOperation.into())
        }
        _ => default.ok_or(ErrorKind::InvalidOperation.into()),
    }
}

fn text(value: &Value) -> String {
    match value.kind() {
        ValueKind::Bool => u8::from(value.is_true()).to_string(),
        _ => value.to_string().trim_ascii().into(),
    }
}

fn boolean(value: &Value) -> Option<Value> {
    match &*text(value) {
        "true" | "1" => Some(true.into()),
        "false" | "0" => Some(false.into()),
        _ => None,
    }
}

fn integer(value: &Value, base: u32) -> Option<Value> {
    let whole = if value.is_number() && !value.is_integer() {
        let number = f64::try_from(value.clone()).ok()?;
        (number.fract() == 0.0 && number.abs() < 1e38).then_some(number as i128)?
    } else if value.is_number() {
        return Some(value.clone());
    } else {
        let base = Some(base).filter(|base| (2..=36).contains(base))?;
        i128::from_str_radix(&text(value), base).ok()?
    };

    Some(i64::try_from(whole).map_or(whole.into(), Value::from))
}

fn float(value: &Value) -> Option<Value> {
    let digits = |number: &str| {
        let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
        let digits = mantissa.replace(['+', '-', '.'], "");
        digits.trim_matches('0').to_owned()
    };

    // Programs write a double with its fewest digits, or with seventeen.
    let written = text(value);
    let number = written.parse::<f64>().ok().filter(|it| it.is_finite())?;
    let is_exact = |form: String| digits(&form) == digits(&written);
    (is_exact(format!("{number:e}")) || is_exact(format!("{number:.16e}"))).then(|| number.into())
}
