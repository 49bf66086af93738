//! Infers the result type of a CEL operator or function from its argument types, and detects
//! arguments of the wrong type.

use super::library::LIBRARY;
use cel::common::{
    ast::operators,
    types::{Kind, Type},
};
use std::fmt;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ValueType {
    /// A type that is known only at evaluation, such as that of a claim.
    Any,
    List(Box<ValueType>),
    Optional(Box<ValueType>),
    /// Any other type, by its name in CEL.
    Other(String),
}

use ValueType::{Any, List, Optional, Other};

impl ValueType {
    pub(super) fn named(name: &str) -> Self {
        Other(name.into())
    }

    pub(super) fn from_type(declared: &Type) -> Self {
        let inner = || Box::new(declared.parameters().next().map_or(Any, Self::from_type));
        match declared.kind() {
            Kind::Dyn | Kind::Any | Kind::TypeParam => Any,
            Kind::List => List(inner()),
            _ if declared.name() == "optional_type" => Optional(inner()),
            _ => Self::named(declared.name()),
        }
    }

    /// Whether a value of this type may have one of the types in `names`.
    pub(super) fn may_be(&self, names: &[&str]) -> bool {
        *self == Any || matches!(self, Other(name) if names.contains(&&**name))
    }

    /// Whether the type of a value, or of one within it, is known only at evaluation.
    pub(super) fn is_open(&self) -> bool {
        *self == Any || matches!(self, List(inner) | Optional(inner) if inner.is_open())
    }

    fn fits(&self, other: &Self) -> bool {
        match (self, other) {
            (Any, _) | (_, Any) => true,
            (List(a), List(b)) | (Optional(a), Optional(b)) => a.fits(b),
            _ => self == other,
        }
    }

    fn may_equal(&self, other: &Self) -> bool {
        const NUMBERS: [&str; 3] = ["int", "uint", "double"];

        match (self, other) {
            (List(a), List(b)) | (Optional(a), Optional(b)) => a.may_equal(b),
            _ => {
                self.fits(other)
                    || self.may_be(&NUMBERS) && other.may_be(&NUMBERS)
                    || [self, other].contains(&&Self::named("null_type"))
            }
        }
    }

    /// Returns the type of a value that has either this type or `other`.
    pub(super) fn or(self, other: Self) -> Self {
        if self == other { self } else { Any }
    }

    /// Returns the type of the loop variable when iterating over this type, or `None` if it cannot
    /// be iterated.
    pub(super) fn entry(&self) -> Option<Self> {
        if let List(entry) = self {
            Some(Self::clone(entry))
        } else {
            self.may_be(&["map"]).then_some(Any)
        }
    }

    /// Returns the type that results from indexing a value of this type with `key`, or `None` if it
    /// cannot be indexed that way.
    pub(super) fn indexed(&self, key: &Self) -> Option<Self> {
        match self {
            Optional(inner) => Some(Optional(Box::new(inner.indexed(key)?))),
            List(_) if !key.may_be(&["int", "uint", "double"]) => None,
            _ => self.entry(),
        }
    }
}

impl fmt::Display for ValueType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Any => f.write_str("dyn"),
            List(entry) => write!(f, "list({entry})"),
            Optional(inner) => write!(f, "optional({inner})"),
            Other(name) => f.write_str(name),
        }
    }
}

/// Returns the result type of an operator, or `None` if it takes no such arguments.
pub(super) fn from_operator(name: &str, args: &[ValueType]) -> Option<ValueType> {
    let boolean = || ValueType::named("bool");
    let calculated = |a: &ValueType, b: &ValueType, names: &[&str]| {
        (a.fits(b) && a.may_be(names) && b.may_be(names))
            .then(|| if *a == Any { b.clone() } else { a.clone() })
    };

    match (name, args) {
        (operators::CONDITIONAL, [condition, a, b]) => {
            condition.may_be(&["bool"]).then(|| a.clone().or(b.clone()))
        }
        (
            operators::LOGICAL_AND
            | operators::LOGICAL_OR
            | operators::LOGICAL_NOT
            | operators::NOT_STRICTLY_FALSE,
            _,
        ) => args.iter().all(|arg| arg.may_be(&["bool"])).then(boolean),
        (operators::EQUALS | operators::NOT_EQUALS, [a, b]) => a.may_equal(b).then(boolean),
        (
            operators::LESS
            | operators::LESS_EQUALS
            | operators::GREATER
            | operators::GREATER_EQUALS,
            [a, b],
        ) => {
            let is_ordered =
                |arg: &ValueType| arg.may_be(&["int", "uint", "double", "string", "bytes", "bool"]);
            (is_ordered(a) && is_ordered(b) && a.may_equal(b)).then(boolean)
        }
        (operators::IN, [entry, all]) => all.entry()?.may_equal(entry).then(boolean),
        (operators::ADD, [List(a), List(b)]) => {
            Some(List(Box::new(ValueType::clone(a).or(ValueType::clone(b)))))
        }
        (operators::ADD, [List(_), Any] | [Any, List(_)]) => Some(List(Box::new(Any))),
        (operators::ADD, [a, b]) => calculated(a, b, &["int", "uint", "double", "string", "bytes"]),
        (operators::SUBSTRACT | operators::MULTIPLY | operators::DIVIDE, [a, b]) => {
            calculated(a, b, &["int", "uint", "double"])
        }
        (operators::MODULO, [a, b]) => calculated(a, b, &["int", "uint"]),
        (operators::NEGATE, [a]) => calculated(a, a, &["int", "double"]),
        (operators::INDEX, [all, key]) => all.indexed(key),
        (operators::OPT_INDEX | operators::OPT_SELECT, [all, key]) => {
            all.indexed(key).map(|found| {
                if let Optional(_) = found {
                    found
                } else {
                    Optional(Box::new(found))
                }
            })
        }
        _ => None,
    }
}

/// Returns the result type of a function. The first of `args` is the target of a member function.
/// The error lists the forms that the function has.
pub(super) fn from_function(
    name: &str,
    is_member: bool,
    args: &[ValueType],
) -> Result<ValueType, Vec<String>> {
    if let ("orValue" | "value", true, [Optional(inner), default @ ..]) = (name, is_member, args)
        && default.len() == usize::from(name == "orValue")
    {
        return Ok(default
            .iter()
            .cloned()
            .fold(ValueType::clone(inner), ValueType::or));
    }

    let mut results = Vec::new();
    let mut forms = Vec::new();
    for overload in LIBRARY
        .function(name)
        .into_iter()
        .flat_map(|function| function.overloads())
    {
        let declared: Vec<_> = overload.arg_types().map(ValueType::from_type).collect();
        if overload.is_member_function() == is_member
            && declared.len() == args.len()
            && declared.iter().zip(args).all(|(a, b)| a.fits(b))
        {
            results.push(ValueType::from_type(overload.result_type()));
        }

        forms.push(call_text(name, overload.is_member_function(), &declared));
    }

    results.into_iter().reduce(ValueType::or).ok_or(forms)
}

/// Formats the signature of a call for messages, such as `string.startsWith(string)`.
pub(super) fn call_text(name: &str, is_member: bool, args: &[ValueType]) -> String {
    let listed = |args: &[ValueType]| {
        args.iter()
            .map(ValueType::to_string)
            .collect::<Vec<_>>()
            .join(", ")
    };

    match args {
        [target, rest @ ..] if is_member => format!("{target}.{name}({})", listed(rest)),
        _ => format!("{name}({})", listed(args)),
    }
}
