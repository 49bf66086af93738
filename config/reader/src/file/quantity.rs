//! Numbers with a valid range, and quantities with units.

use super::{
    reader::{ConfigReader, ConfigValue, TomlNode},
    value_schema::{TextSchema, ValueSchema},
};
use config::{ByteSize, Quota, Rate, Ratio, TimeZone, UnitError, parse_duration, problem::codes};
use std::time::Duration;
use toml::de::DeValue;

/// An integer from `MIN` to `MAX`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BoundedInt<const MIN: i64, const MAX: i64>(pub(crate) i64);

impl<const MIN: i64, const MAX: i64> BoundedInt<MIN, MAX> {
    /// Converts the number. `T` must be able to hold all numbers in the range.
    pub(crate) fn get<T: TryFrom<i64, Error: std::fmt::Debug>>(self) -> T {
        T::try_from(self.0).expect("the bounds of the key fit its type")
    }
}

impl<const MIN: i64, const MAX: i64> ConfigValue for BoundedInt<MIN, MAX> {
    fn schema() -> ValueSchema {
        ValueSchema::Whole { min: MIN, max: MAX }
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let DeValue::Integer(number) = node.value else {
            return r.wrong_type(node, &Self::schema());
        };

        match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(value) if (MIN..=MAX).contains(&value) => Some(Self(value)),
            _ => {
                let key = r.current_key();
                r.problems.error(
                    codes::OUT_OF_RANGE,
                    node.at,
                    format!(
                        "`{key}` must be {}, not {number}",
                        Self::schema().expected()
                    ),
                );

                None
            }
        }
    }
}

/// The multiple of its fair share of the load that an endpoint may carry; 1.0 allows no more than
/// that share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadFactor(pub(crate) f64);

impl ConfigValue for LoadFactor {
    fn schema() -> ValueSchema {
        ValueSchema::Number {
            min: 1.0,
            max: 100.0,
        }
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let number = match node.value {
            DeValue::Float(number) => number.as_str().replace('_', "").parse().ok(),
            DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
                .ok()
                .map(|number| number as f64),
            _ => return r.wrong_type(node, &Self::schema()),
        };

        let valid = number.filter(|number| (1.0..=100.0).contains(number));
        if valid.is_none() {
            let key = r.current_key();
            r.problems.error(
                codes::OUT_OF_RANGE,
                node.at,
                format!("`{key}` must be {}", Self::schema().expected()),
            );
        }

        valid.map(Self)
    }
}

/// Reads a quantity with its unit, or reports what is expected.
fn quantity<T>(
    node: TomlNode<'_>,
    r: &mut ConfigReader<'_>,
    schema: &ValueSchema,
    parse: fn(&str) -> Result<T, UnitError>,
) -> Option<T> {
    let text = r.text(node, schema)?;
    match parse(text) {
        Ok(value) => Some(value),
        Err(error) => {
            let key = r.current_key();
            r.problems
                .error(
                    codes::BAD_QUANTITY,
                    node.at,
                    format!("`{key}` must be {}, not \"{text}\"", schema.expected()),
                )
                .help(error.0);
            None
        }
    }
}

pub(crate) fn duration_schema() -> ValueSchema {
    ValueSchema::Text(TextSchema {
        what: "a duration",
        example: "250ms",
        pattern: Some("^[0-9]+ ?(ms|s|m|h|d)$"),
    })
}

fn size_schema() -> ValueSchema {
    ValueSchema::Size {
        min: ByteSize(0),
        max: ByteSize(u64::MAX),
    }
}

/// Reads a duration such as `"250ms"`. Zero is rejected, because a timeout of zero would fail every
/// request.
impl ConfigValue for Duration {
    fn schema() -> ValueSchema {
        duration_schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let duration = quantity(node, r, &Self::schema(), parse_duration)?;
        if duration.is_zero() {
            let key = r.current_key();
            r.problems.error(
                codes::OUT_OF_RANGE,
                node.at,
                format!("`{key}` must be greater than zero"),
            );
            return None;
        }

        Some(duration)
    }
}

/// A duration that may be zero.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DurationOrZero(pub(crate) Duration);

impl ConfigValue for DurationOrZero {
    fn schema() -> ValueSchema {
        duration_schema()
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        quantity(node, r, &Self::schema(), parse_duration).map(Self)
    }
}

/// A duration, or `"none"`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DurationOrNone(pub(crate) Option<Duration>);

impl DurationOrNone {
    pub(crate) fn timeout(self) -> Duration {
        self.0.unwrap_or(config::NO_TIMEOUT)
    }
}

impl ConfigValue for DurationOrNone {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![duration_schema(), ValueSchema::Keywords(&["none"])])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "none" => Some(Self(None)),
            _ => Duration::read(node, r).map(|duration| Self(Some(duration))),
        }
    }
}

/// A size from `MIN` to `MAX` bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BoundedSize<const MIN: u64, const MAX: u64>(pub(crate) ByteSize);

impl<const MIN: u64, const MAX: u64> ConfigValue for BoundedSize<MIN, MAX> {
    fn schema() -> ValueSchema {
        ValueSchema::Size {
            min: ByteSize(MIN),
            max: ByteSize(MAX),
        }
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let size = quantity(node, r, &Self::schema(), ByteSize::parse)?;
        if !(MIN..=MAX).contains(&size.0) {
            let key = r.current_key();
            let bounds = format!("between {} and {}", ByteSize(MIN), ByteSize(MAX));
            r.problems.error(
                codes::OUT_OF_RANGE,
                node.at,
                format!("`{key}` must be {bounds}, not {size}"),
            );
            return None;
        }

        Some(Self(size))
    }
}

/// A size, or `"unlimited"`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeOrUnlimited(pub(crate) Option<ByteSize>);

impl ConfigValue for SizeOrUnlimited {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![size_schema(), ValueSchema::Keywords(&["unlimited"])])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(text) if text == "unlimited" => Some(Self(None)),
            _ => quantity(node, r, &Self::schema(), ByteSize::parse).map(|size| Self(Some(size))),
        }
    }
}

impl ConfigValue for Rate {
    fn schema() -> ValueSchema {
        ValueSchema::Text(TextSchema {
            what: "a rate",
            example: "100/s",
            pattern: Some("^[0-9]+/(s|sec|second|min|minute|h|hour|d|day|[0-9]+ ?(ms|s|m|h|d))$"),
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        quantity(node, r, &Self::schema(), Self::parse)
    }
}

impl ConfigValue for Quota {
    fn schema() -> ValueSchema {
        ValueSchema::Text(TextSchema {
            what: "a quota",
            example: "100000/month",
            pattern: Some("^[0-9]+/(day|week|month)$"),
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        quantity(node, r, &Self::schema(), Self::parse)
    }
}

impl ConfigValue for TimeZone {
    fn schema() -> ValueSchema {
        ValueSchema::Text(TextSchema {
            what: "a time zone",
            example: "Europe/Berlin",
            pattern: None,
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        quantity(node, r, &Self::schema(), Self::parse)
    }
}

impl ConfigValue for Ratio {
    fn schema() -> ValueSchema {
        ValueSchema::Text(TextSchema {
            what: "a percentage",
            example: "20%",
            pattern: Some("^[0-9]+(\\.[0-9]+)?%$"),
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        quantity(node, r, &Self::schema(), Self::parse)
    }
}
