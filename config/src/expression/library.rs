//! The functions available in CEL expressions: the standard ones, the string and network
//! extensions, those of `digests`, and internal functions whose calls only `compile` generates.

use super::{HmacKey, TURNS_MAX, WORK_MAX, digests};
use cel::{
    Context, Env, ExecutionError, RuntimeOptions,
    common::{
        types::{
            CelBool, CelBytes, CelList, CelMap, CelMapKey, CelOptional, CelString, DYN_TYPE, Kind,
            STRING_TYPE, Type,
        },
        value::{CowVal, StaticVal, Val},
    },
    extensions,
};
use std::{
    any::Any,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// The internal function that matches a string against a [`Pattern`]. The `cel` crate's `matches`
/// would compile its pattern at every call.
pub(super) const MATCHES: &str = "@matches";
/// The internal function that adds the size of a value to the [`Work`] and returns the value.
pub(super) const COUNT: &str = "@count";
/// The internal functions for `==`, `!=` and `in` on values whose types are not known beforehand.
/// They fail for a string beside a number or a boolean, which CEL takes for unequal.
pub(super) const EQUALS: &str = "@equals";
pub(super) const DIFFERS: &str = "@differs";
pub(super) const AMONG: &str = "@among";
/// The generated CEL identifier of the [`Work`], which counts the cost of an evaluation.
pub(super) const WORK: &str = "@w";
/// The prefix of the numbered CEL identifiers that are generated for request inputs.
pub(super) const INPUT: &str = "@i";
/// The prefix of the numbered CEL identifiers that are generated for regular expressions.
pub(super) const PATTERN: &str = "@p";
/// The prefix of the numbered CEL identifiers that are generated for the keys of HMACs.
pub(super) const KEY: &str = "@k";

/// The bytes that each entry of a list or map adds to the cost of a CEL evaluation, in addition to
/// the size of its content.
const ENTRY_SIZE: usize = 16;

pub(super) static LIBRARY: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = Env::stdlib();
    env.set_options(RuntimeOptions::default().with_max_iterations(TURNS_MAX));

    let added = [
        env.add_extension(extensions::strings),
        env.add_extension(extensions::network),
        env.add_overload(MATCHES, MATCHES, vec![STRING_TYPE, DYN_TYPE], matches),
        env.add_overload(COUNT, COUNT, vec![DYN_TYPE, DYN_TYPE], count),
        env.add_overload(EQUALS, EQUALS, vec![DYN_TYPE, DYN_TYPE], equals),
        env.add_overload(DIFFERS, DIFFERS, vec![DYN_TYPE, DYN_TYPE], differs),
        env.add_overload(AMONG, AMONG, vec![DYN_TYPE, DYN_TYPE], among),
    ];
    assert!(
        added.iter().all(Result::is_ok),
        "no function is declared twice"
    );
    digests::add_functions(&mut env);

    Arc::new(env)
});

/// The root CEL context. Each evaluation runs in a scope within it, so that workers share no
/// reference count.
pub(super) static ROOT: LazyLock<Context<'static, 'static>> =
    LazyLock::new(|| Context::with_env(Arc::clone(&LIBRARY)));

#[derive(Clone, Debug)]
pub(super) struct Pattern(pub(super) regex::Regex);

/// The cost of one evaluation of a CEL expression: the bytes that it has read and created so far.
#[derive(Debug, Default)]
pub(super) struct Work(AtomicUsize);

impl Work {
    pub(super) fn is_exceeded(&self) -> bool {
        self.0.load(Relaxed) > WORK_MAX
    }

    /// Adds the size of `value` to the work done, and returns whether the evaluation may continue.
    pub(super) fn add(&self, value: &dyn Val) -> bool {
        !self.is_exceeded() && self.add_bytes(size(value))
    }

    pub(super) fn add_bytes(&self, count: usize) -> bool {
        self.0.store(self.0.load(Relaxed) + count, Relaxed);
        !self.is_exceeded()
    }
}

impl Clone for Work {
    fn clone(&self) -> Self {
        Self(self.0.load(Relaxed).into())
    }
}

fn size(value: &dyn Val) -> usize {
    if let Some(text) = value.downcast_ref::<CelString<'_>>() {
        text.inner().len()
    } else if let Some(bytes) = value.downcast_ref::<CelBytes<'_>>() {
        bytes.inner().len()
    } else if let Some(list) = value.downcast_ref::<CelList<'_>>() {
        list.inner()
            .iter()
            .map(|entry| ENTRY_SIZE + size(&**entry))
            .sum()
    } else if let Some(map) = value.downcast_ref::<CelMap<'_>>() {
        map.inner()
            .iter()
            .map(|(key, entry)| ENTRY_SIZE + size(key.inner()) + size(&**entry))
            .sum()
    } else {
        value
            .downcast_ref::<CelOptional<'_>>()
            .and_then(|optional| optional.inner())
            .map_or(0, size)
    }
}

fn matches<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let both = args[0]
        .downcast_ref::<CelString<'_>>()
        .zip(args[1].downcast_ref::<Pattern>());
    let (text, pattern) = both.ok_or(ExecutionError::MissingArgumentOrTarget)?;
    Ok(CowVal::owned(CelBool::from(
        pattern.0.is_match(text.inner()),
    )))
}

fn count<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let may_go_on = args[1]
        .downcast_ref::<Work>()
        .is_some_and(|work| work.add(&*args[0]));
    may_go_on
        .then(|| args.swap_remove(0))
        .ok_or(ExecutionError::MissingArgumentOrTarget)
}

fn equals<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    Ok(CowVal::owned(CelBool::from(are_equal(
        &*args[0], &*args[1],
    )?)))
}

fn differs<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    Ok(CowVal::owned(CelBool::from(!are_equal(
        &*args[0], &*args[1],
    )?)))
}

fn among<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Result<CowVal<'b, 'v>, ExecutionError> {
    let all = args[1].as_container();
    let is_found = all
        .ok_or(ExecutionError::MissingArgumentOrTarget)?
        .contains(&*args[0])?;
    if !is_found {
        let list = args[1].downcast_ref::<CelList<'_>>().into_iter();
        let map = args[1].downcast_ref::<CelMap<'_>>().into_iter();
        let entries = list.flat_map(|list| list.inner()).map(|entry| &**entry);
        let keys = map
            .flat_map(|map| map.inner().keys())
            .map(|key| key.inner());

        // A list that names both forms, as `[1, '1']` does, has one that fits.
        let mut compared = entries
            .chain(keys)
            .filter(|entry| entry.get_type().kind() != Kind::NullType)
            .map(|entry| check_comparable(&*args[0], entry));
        let first = compared.next();
        if compared.all(|it| it.is_err()) {
            first.transpose()?;
        }
    }

    Ok(CowVal::owned(CelBool::from(is_found)))
}

fn are_equal(one: &dyn Val, other: &dyn Val) -> Result<bool, ExecutionError> {
    check_comparable(one, other)?;
    Ok(one.equals(other))
}

/// Whether a value has text within, as an element of XML has if it has attributes or is repeated.
fn wraps_text(value: &dyn Val) -> bool {
    if let Some(map) = value.downcast_ref::<CelMap<'_>>() {
        return map.inner().contains_key(&CelMapKey::from("#text"));
    }

    let list = value.downcast_ref::<CelList<'_>>();
    list.and_then(|list| list.inner().first())
        .is_some_and(|first| first.get_type().kind() == Kind::String || wraps_text(&**first))
}

/// Fails where the text of XML would be unequal only because of its form.
fn check_comparable(one: &dyn Val, other: &dyn Val) -> Result<(), ExecutionError> {
    let misreads = |text: &dyn Val, with: &dyn Val| match with.get_type().kind() {
        Kind::Boolean | Kind::Int | Kind::UInt | Kind::Double => {
            text.get_type().kind() == Kind::String || wraps_text(text)
        }
        Kind::String => wraps_text(text),
        _ => false,
    };
    if misreads(one, other) || misreads(other, one) {
        return Err(ExecutionError::function_error(EQUALS, ""));
    }

    if let Some(one) = one.downcast_ref::<CelMap<'_>>()
        && let Some(other) = other.downcast_ref::<CelMap<'_>>()
    {
        for (key, one) in one.inner() {
            if let Some(other) = other.inner().get(key) {
                check_comparable(&**one, &**other)?;
            }
        }
    }
    if let Some(one) = one
        .downcast_ref::<CelOptional<'_>>()
        .and_then(CelOptional::inner)
        && let Some(other) = other
            .downcast_ref::<CelOptional<'_>>()
            .and_then(CelOptional::inner)
    {
        return check_comparable(one, other);
    }
    if let Some(one) = one.downcast_ref::<CelList<'_>>()
        && let Some(other) = other.downcast_ref::<CelList<'_>>()
    {
        for (one, other) in one.inner().iter().zip(other.inner()) {
            check_comparable(&**one, &**other)?;
        }
    }

    Ok(())
}

static OWN_TYPE: Type = Type::new_unspecified_type("shoal");

/// Makes one of shoal's types usable as an argument of a CEL function.
macro_rules! argument {
    ($name:ty) => {
        impl Val for $name {
            fn get_type(&self) -> &Type {
                &OWN_TYPE
            }

            fn cel_type() -> &'static Type {
                &OWN_TYPE
            }

            fn clone_as_boxed<'v>(&self) -> Box<dyn Val + 'v> {
                Box::new(self.clone())
            }

            fn as_any(&self) -> Option<&dyn Any> {
                Some(self)
            }
        }

        impl StaticVal for $name {}
    };
}

argument!(HmacKey);
argument!(Pattern);
argument!(Work);
