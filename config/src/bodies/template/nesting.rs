//! Limits how deep a template's expressions and values are nested.
//!
//! MiniJinja compiles, compares and frees both by recursion, and a stack overflow ends the process.
//! It limits brackets and calls, but neither a chain such as `a + b + c`, nor a value that
//! assignments wrap again and again. Only a namespace carries one from one round of a loop to the
//! next, so the others can be counted before the template runs.

use super::RECURSION_MAX;
use crate::problem::FileMistake;
use minijinja::{
    Error, ErrorKind, State, Value,
    machinery::{Span, Token, tokenize},
    value::{Enumerator, Object, ObjectRepr, Tuple, ValueKind},
};
use std::{collections::BTreeMap, sync::Arc};

/// The most tokens of one expression, or `elif`s of one condition. Of the items of a list, a map or
/// a call, only the longest counts.
const CHAIN_MAX: usize = 1_000;

/// The most brackets and filters that assignments may put around one value.
const WRAPS_MAX: usize = 20_000;

/// The deepest nesting of a value in a namespace. A body may have 100 levels.
const DEPTH_MAX: usize = 128;

/// The most values within one in a namespace. A part that it has twice counts twice.
const VALUES_MAX: usize = 2_000_000;

/// The number of values that are copied into a namespace for one unit of fuel.
const VALUES_PER_FUEL: usize = 16;

/// The name of the filter [`stored`].
pub(super) const STORED: &str = "_stored";

type Tokens<'t> = [(Token<'t>, Span)];

/// Ends at a syntax error, as the parser does.
fn tokens(source: &str) -> impl Iterator<Item = (Token<'_>, Span)> {
    tokenize(source, false, Default::default()).map_while(Result::ok)
}

/// Finds the place at which a chain of operators or of `elif`s becomes too long.
pub(super) fn long_chain(source: &str) -> Option<FileMistake> {
    // For each open bracket, the length at its start and that of its longest item.
    let mut brackets: Vec<(usize, usize)> = Vec::new();
    // For each open `if`, the number of `elif`s around it.
    let mut conditions = Vec::new();
    let (mut length, mut branches) = (0, 0);

    let (_, span) = tokens(source).find(|(token, _)| {
        length += 1;
        match token {
            Token::VariableStart | Token::BlockStart => length = 0,
            Token::Ident("if") if length == 1 => conditions.push(branches),
            Token::Ident("elif") if length == 1 => branches += 1,
            Token::Ident("endif") if length == 1 => branches = conditions.pop().unwrap_or(0),
            Token::BracketOpen | Token::ParenOpen | Token::BraceOpen => brackets.push((length, 0)),
            Token::Comma if let Some((start, longest)) = brackets.last_mut() => {
                *longest = length.max(*longest);
                length = *start;
            }
            Token::BracketClose | Token::ParenClose | Token::BraceClose => {
                length = length.max(brackets.pop().map_or(0, |(_, longest)| longest));
            }
            Token::TemplateData(_) => length = 0,
            _ => {}
        }
        length.max(branches) > CHAIN_MAX
    })?;

    Some(FileMistake::at_offset(
        source,
        span.start_offset as usize,
        format!(
            "invalid template: more than {CHAIN_MAX} parts in one expression or chain of `elif`"
        ),
        "split the expression with {% set %}, or look the value up in a map",
    ))
}

/// Finds the assignment by which a value may become too deep, as by `{% set a = [a] %}`.
pub(super) fn deep_assignment(source: &str) -> Option<FileMistake> {
    // Each call of a macro or a recursive loop can wrap the value as often again.
    let has_calls = tokens(source).any(|(it, _)| matches!(it, Token::Ident("macro" | "recursive")));
    let wraps_max = WRAPS_MAX / if has_calls { RECURSION_MAX } else { 1 };

    let mut wraps = BTreeMap::new();
    let mut tag = Vec::new();
    let span = tokens(source).find_map(|(token, span)| {
        match token {
            Token::BlockStart | Token::VariableStart => tag.clear(),
            Token::BlockEnd => return (assign(&tag, &mut wraps) > wraps_max).then_some(span),
            token => tag.push((token, span)),
        }
        None
    })?;

    Some(FileMistake::at_offset(
        source,
        span.start_offset as usize,
        format!("invalid template: more than {wraps_max} brackets and filters around one value"),
        "change the value in a loop, with `{% set ns = namespace() %}`",
    ))
}

/// Notes how often the variables that a tag assigns have been wrapped at most, and returns that.
fn assign<'t>(tag: &Tokens<'t>, wraps: &mut BTreeMap<&'t str, usize>) -> usize {
    let [(Token::Ident("set" | "with" | "for"), _), rest @ ..] = tag else {
        return 0;
    };

    // Brackets, filters and repetition make new values around old ones. Only the deepest item of a
    // list counts.
    let (mut outer, mut own, mut most, mut read) = (Vec::new(), 0, 0, 0);
    let (mut targets, mut is_target) = (Vec::new(), true);
    for (at, (token, _)) in rest.iter().enumerate() {
        let before = at.checked_sub(1).map(|at| &rest[at].0);
        let after = rest.get(at + 1).map(|(token, _)| token);
        match token {
            Token::Assign | Token::Ident("in") => is_target = false,
            // A namespace has its own limit, and a field is no variable.
            Token::Ident(_) if is_target && matches!(after, Some(Token::Dot)) => return 0,
            Token::Ident(_) if matches!(before, Some(Token::Dot)) => {}
            Token::Ident(name) if is_target || matches!(after, Some(Token::Assign)) => {
                targets.push(*name);
            }
            Token::Ident(name) => read = read.max(wraps.get(name).copied().unwrap_or(0)),
            Token::Pipe | Token::Mul => own += 1,
            Token::BracketOpen | Token::ParenOpen | Token::BraceOpen => {
                own += 1;
                outer.push((own, own));
            }
            Token::Comma if let Some((start, deepest)) = outer.last_mut() => {
                *deepest = own.max(*deepest);
                own = *start;
            }
            Token::BracketClose | Token::ParenClose | Token::BraceClose => {
                own = own.max(outer.pop().map_or(0, |(_, deepest)| deepest));
            }
            _ => {}
        }
        most = most.max(own);
    }

    for name in targets {
        let known = wraps.entry(name).or_default();
        *known = (read + most).max(*known);
    }
    read + most
}

/// Returns the template with the filter [`STORED`] around each value that it assigns to a namespace,
/// as in `{% set ns.total = … %}`. Lines keep their numbers.
pub(super) fn with_stored_values(source: &str) -> String {
    let (mut text, mut copied) = (String::new(), 0);
    let mut insert = |at: u32, added: &str| {
        text.extend([&source[copied..at as usize], added]);
        copied = at as usize;
    };

    let mut tag = Vec::new();
    for (token, span) in tokens(source) {
        match token {
            Token::BlockStart | Token::VariableStart => tag.clear(),
            Token::BlockEnd if let Some((start, end)) = value_for_namespace(&tag) => {
                insert(start, "(");
                insert(end, &format!(")|{STORED}"));
            }
            token => tag.push((token, span)),
        }
    }

    text + &source[copied..]
}

/// Returns where the value begins and ends, if these tokens of a tag assign it to a namespace.
fn value_for_namespace(tag: &Tokens<'_>) -> Option<(u32, u32)> {
    let [(Token::Ident("set"), _), rest @ ..] = tag else {
        return None;
    };
    let ends_target = |(token, _): &(Token<'_>, _)| matches!(token, Token::Assign | Token::Pipe);
    let (target, value) = rest.split_at(rest.iter().position(ends_target)?);

    let has_dot = target.iter().any(|(token, _)| matches!(token, Token::Dot));
    let [(Token::Assign, _), value @ ..] = value else {
        return None;
    };
    let new = appended(target, value).unwrap_or(value);
    has_dot.then_some((new.first()?.1.start_offset, new.last()?.1.end_offset))
}

/// Returns the list in `ns.items + […]`, if `ns.items` is the target. The items that are there
/// already need no second copy, which in a loop would take quadratic time.
fn appended<'v, 't>(target: &Tokens<'t>, value: &'v Tokens<'t>) -> Option<&'v Tokens<'t>> {
    let name = |tokens: &Tokens<'t>| match tokens {
        [
            (Token::Ident(space), _),
            (Token::Dot, _),
            (Token::Ident(field), _),
        ] => Some((*space, *field)),
        _ => None,
    };
    let (left, [(Token::Plus, _), list @ ..]) = value.split_at_checked(3)? else {
        return None;
    };

    let mut open = 0;
    let end = list.iter().position(|(token, _)| {
        open += i32::from(matches!(token, Token::BracketOpen));
        open -= i32::from(matches!(token, Token::BracketClose));
        open == 0
    })?;
    (name(left)? == name(target)? && end + 1 == list.len()).then_some(list)
}

/// Copies a value for a namespace, or fails if it is too deep or too large. The copy refers to no
/// namespace and no lazy sequence, so it forms no cycle and hides no depth.
pub(super) fn stored(state: &State<'_, '_>, value: Value) -> Result<Value, Error> {
    let mut copier = Copier { state, visited: 0 };
    Ok(copier.copy(value, DEPTH_MAX)?.0)
}

#[derive(Clone, Copy, Debug)]
struct Extent {
    depth: usize,
    values: usize,
}

/// A list or map that has been copied before. A list that grows in a loop is thus not copied in
/// depth each time.
#[derive(Debug)]
struct StoredValue(Value, Extent);

impl Object for StoredValue {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        self.0.as_object().map_or(ObjectRepr::Seq, |it| it.repr())
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.0.as_object()?.get_value(key)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        self.0
            .as_object()
            .map_or(Enumerator::Empty, |it| it.enumerate())
    }
}

struct Copier<'s, 'a, 'b> {
    state: &'s State<'a, 'b>,
    visited: usize,
}

impl Copier<'_, '_, '_> {
    fn copy(&mut self, value: Value, depth_max: usize) -> Result<(Value, Extent), Error> {
        self.visited += 1;
        if self.visited.is_multiple_of(VALUES_PER_FUEL) {
            self.state.consume_fuel(1)?;
        }

        let (copy, extent) = match (value.downcast_object_ref::<StoredValue>(), value.kind()) {
            (Some(&StoredValue(_, extent)), _) => (value, extent),
            (_, ValueKind::Map | ValueKind::Seq | ValueKind::Iterable) => {
                let below = depth_max
                    .checked_sub(1)
                    .ok_or(ErrorKind::InvalidOperation)?;
                self.copy_container(value, below)?
            }
            _ => (
                value,
                Extent {
                    depth: 0,
                    values: 1,
                },
            ),
        };

        if extent.depth > depth_max || extent.values > VALUES_MAX {
            return Err(ErrorKind::InvalidOperation.into());
        }
        Ok((copy, extent))
    }

    fn copy_container(&mut self, value: Value, below: usize) -> Result<(Value, Extent), Error> {
        let mut extent = Extent {
            depth: 1,
            values: 1,
        };
        let mut copy = |inner: Value| {
            let (copy, Extent { depth, values }) = self.copy(inner, below)?;
            extent.depth = extent.depth.max(depth + 1);
            extent.values += values;
            Ok::<_, Error>(copy)
        };

        let copy = if value.kind() == ValueKind::Map {
            let member = |key: Value| {
                let inner = value.get_item(&key)?;
                Ok((copy(key)?, copy(inner)?))
            };
            let members: Result<Vec<_>, Error> = value.try_iter()?.map(member).collect();
            Value::from_pairs(members?)
        } else {
            let items: Vec<_> = value.try_iter()?.map(copy).collect::<Result<_, _>>()?;
            if value.is_tuple() {
                return Ok((Tuple::new(items).into(), extent));
            }
            // An item of `groupby` is a list whose two items also have names.
            if !value.get_attr("grouper")?.is_undefined() {
                return Ok((value, extent));
            }
            Value::from(items)
        };

        Ok((Value::from_object(StoredValue(copy, extent)), extent))
    }
}
