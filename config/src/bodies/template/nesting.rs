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
const WRAPS_MAX: usize = 5_000;

/// The least that a call of a macro counts towards [`RECURSION_MAX`].
const MACRO_COST: usize = 5;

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
pub(super) fn tokens(source: &str) -> impl Iterator<Item = (Token<'_>, Span)> {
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

/// Finds the tag by which a value may become too deep, as by `{% set a = [a] %}`.
pub(super) fn deep_assignment(source: &str) -> Option<FileMistake> {
    let mut wraps = BTreeMap::new();
    // For each open macro and loop, how often its body may run within itself.
    let mut bodies = Vec::new();
    let mut tag = Vec::new();

    let span = tokens(source).find_map(|(token, span)| {
        if !matches!(token, Token::BlockEnd | Token::VariableEnd) {
            tag.push(token);
            return None;
        }

        let start = tag
            .iter()
            .rposition(|it| matches!(it, Token::BlockStart | Token::VariableStart));
        let words = &tag[start?..];
        let (keyword, rest) = match words {
            [Token::BlockStart, Token::Ident(keyword), rest @ ..] => (*keyword, rest),
            _ => ("", words),
        };
        match (keyword, rest) {
            ("macro" | "call", _) => bodies.push(RECURSION_MAX / MACRO_COST),
            ("for", [.., Token::Ident("recursive")]) => bodies.push(RECURSION_MAX),
            ("for", _) => bodies.push(1),
            ("endmacro" | "endcall" | "endfor", _) => _ = bodies.pop(),
            _ => {}
        }

        let depth = depth_of(rest, &wraps, bodies.iter().copied().max().unwrap_or(1));
        if matches!(keyword, "set" | "with" | "for") {
            for name in targets(rest) {
                let known = wraps.entry(name).or_default();
                *known = depth.max(*known);
            }
        }

        tag.clear();
        (depth > WRAPS_MAX).then_some(span)
    })?;

    Some(FileMistake::at_offset(
        source,
        span.start_offset as usize,
        "invalid template: too many brackets and filters around one value".to_owned(),
        "change the value in a loop, with `{% set ns = namespace() %}`",
    ))
}

/// Returns the most brackets and filters around a variable of a tag, each counted `times`, together
/// with those that earlier assignments have put around it.
fn depth_of(tag: &[Token<'_>], wraps: &BTreeMap<&str, usize>, times: usize) -> usize {
    // What applies to a value stands after it, or closes after it.
    let (mut outer, mut around, mut deepest, mut is_tuple) = (Vec::new(), 0, 0, false);
    for (at, token) in tag.iter().enumerate().rev() {
        let in_bracket = outer.last().map_or(0, |around| around + times);
        match token {
            Token::Ident(_) if matches!(tag[..at], [.., Token::Dot]) => {}
            Token::Ident(name) => deepest = deepest.max(around + wraps.get(name).unwrap_or(&0)),
            Token::Pipe | Token::Mul => around += times,
            Token::BracketClose | Token::ParenClose | Token::BraceClose => {
                outer.push(around);
                around += times;
            }
            // A slice is a view of the value before it.
            Token::BracketOpen => around = outer.pop().unwrap_or(0) + times,
            Token::ParenOpen | Token::BraceOpen => around = outer.pop().unwrap_or(0),
            Token::Comma | Token::Plus | Token::Tilde | Token::Assign => {
                is_tuple |= outer.is_empty() && matches!(token, Token::Comma);
                around = in_bracket;
            }
            _ => {}
        }
    }

    deepest + if is_tuple { times } else { 0 }
}

/// Returns at least the variables that a tag assigns. A namespace has its own limit.
fn targets<'t>(tag: &[Token<'t>]) -> impl Iterator<Item = &'t str> {
    let ends_first =
        |it: &Token<'_>| matches!(it, Token::Assign | Token::Pipe | Token::Ident("in"));
    let first_end = tag.iter().position(ends_first).unwrap_or(tag.len());

    tag.iter().enumerate().filter_map(move |(at, token)| {
        let (before, after) = (tag[..at].last(), tag.get(at + 1));
        let is_path = matches!(before, Some(Token::Dot)) || matches!(after, Some(Token::Dot));
        let is_target = at < first_end || matches!(after, Some(Token::Assign));
        match token {
            Token::Ident(name) if is_target && !is_path => Some(*name),
            _ => None,
        }
    })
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
            Token::BlockEnd if let Some(end) = filters_for_namespace(&tag) => {
                insert(end, &format!("|{STORED}"));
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

/// Returns where the filters end, if the tag begins a block such as `{% set ns.a | trim %}`.
fn filters_for_namespace(tag: &Tokens<'_>) -> Option<u32> {
    let ends_target = |(token, _): &(Token<'_>, _)| matches!(token, Token::Assign | Token::Pipe);
    let (target, filters) = tag.split_at(tag.iter().position(ends_target)?);

    let is_for_namespace = matches!(target, [(Token::Ident("set"), _), ..])
        && target.iter().any(|(token, _)| matches!(token, Token::Dot));
    let end = filters.last()?.1.end_offset;
    (is_for_namespace && matches!(filters[0].0, Token::Pipe)).then_some(end)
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
