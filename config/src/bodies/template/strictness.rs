//! Makes a template fail where Jinja would go on with a wrong result: in a loop over a missing value,
//! and in a comparison of a string with a number or a boolean. All values of XML are strings.
//!
//! MiniJinja has no hook for either, so the template is rewritten to call filters. Lines keep their
//! numbers.

use super::nesting::tokens;
use minijinja::{
    Environment, Error, ErrorKind, State, Value,
    machinery::{Span, Token},
    tests,
    value::ValueKind,
};
use std::ops::Range;

pub(super) const COMPARED: &str = "_compared";
pub(super) const PRESENT: &str = "_present";

/// A part of the source, and its replacement.
type Edit = (Range<u32>, String);

type Comparison = fn(&Value, &Value) -> bool;

const COMPARISONS: [(&[&str], Comparison); 7] = [
    (&["==", "eq", "equalto"], tests::is_eq),
    (&["!=", "ne"], tests::is_ne),
    (&["sameas"], tests::is_sameas),
    (&["<", "lt", "lessthan"], tests::is_lt),
    (&["<=", "le"], tests::is_le),
    (&[">", "gt", "greaterthan"], tests::is_gt),
    (&[">=", "ge"], tests::is_ge),
];

/// The bytes of a string that are compared for one unit of fuel.
const BYTES_PER_FUEL: usize = 64;

pub(super) fn add_functions(environment: &mut Environment<'_>) {
    for (names, holds) in COMPARISONS {
        for name in names {
            environment.add_test(
                *name,
                move |state: &State<'_, '_>, one: &Value, other: &Value| {
                    // A nil or a missing value has no place among numbers, although it equals none.
                    let is_absent = |value: &Value| value.is_none() || value.is_undefined();
                    if names[0].starts_with(['<', '>']) && (is_absent(one) || is_absent(other)) {
                        return Err(ErrorKind::InvalidOperation.into());
                    }

                    charge(state, one)?;
                    check_comparable(one, other)?;
                    Ok::<_, Error>(holds(one, other))
                },
            );
        }
    }
    for (name, wanted) in [("true", true), ("false", false)] {
        environment.add_test(name, move |value: &Value| {
            check_comparable(value, &wanted.into())?;
            Ok::<_, Error>(value.kind() == ValueKind::Bool && value.is_true() == wanted)
        });
    }

    let number = |value: &Value| check_comparable(value, &0.into()).map(|()| value.clone());
    environment.add_test("even", move |value: &Value| {
        number(value).map(tests::is_even)
    });
    environment.add_test("odd", move |value: &Value| number(value).map(tests::is_odd));
    environment.add_test("divisibleby", move |value: &Value, by: &Value| {
        Ok::<_, Error>(tests::is_divisibleby(&number(value)?, &number(by)?))
    });

    environment.add_test("in", is_in);
    environment.add_filter(COMPARED, compared);
    environment.add_filter(PRESENT, |value: Value| match value.kind() {
        ValueKind::Undefined => Err(Error::from(ErrorKind::UndefinedError)),
        // The text of a single element, where a list was expected.
        ValueKind::String => Err(Error::from(ErrorKind::InvalidOperation)),
        _ => Ok(value),
    });
}

/// Whether a value has text within, as an element of XML has if it has attributes or is repeated.
fn wraps_text(value: &Value) -> bool {
    match value.kind() {
        ValueKind::Map => value
            .get_attr("#text")
            .is_ok_and(|text| !text.is_undefined()),
        ValueKind::Seq => value
            .get_item_by_index(0)
            .is_ok_and(|first| first.kind() == ValueKind::String || wraps_text(&first)),
        _ => false,
    }
}

fn check_comparable(one: &Value, other: &Value) -> Result<(), Error> {
    let misreads = |text: &Value, with: &Value| match with.kind() {
        ValueKind::Bool | ValueKind::Number => text.kind() == ValueKind::String || wraps_text(text),
        ValueKind::String => wraps_text(text),
        _ => false,
    };
    if misreads(one, other) || misreads(other, one) {
        return Err(ErrorKind::InvalidOperation.into());
    }

    let kinds = [one.kind(), other.kind()];
    if kinds == [ValueKind::Map; 2] {
        for key in one.try_iter()? {
            check_comparable(&one.get_item(&key)?, &other.get_item(&key)?)?;
        }
    }
    if kinds == [ValueKind::Seq; 2] {
        for (one, other) in one.try_iter()?.zip(other.try_iter()?) {
            check_comparable(&one, &other)?;
        }
    }

    Ok(())
}

/// A comparison visits at most the parts of one of its values.
fn charge(state: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    state.consume_fuel((value.as_str().map_or(0, str::len) / BYTES_PER_FUEL) as u64)?;
    if matches!(
        value.kind(),
        ValueKind::Map | ValueKind::Seq | ValueKind::Iterable
    ) {
        for entry in value.try_iter()? {
            state.consume_fuel(1)?;
            match value.kind() {
                ValueKind::Map => charge(state, &value.get_item(&entry)?)?,
                _ => charge(state, &entry)?,
            }
        }
    }

    Ok(())
}

fn is_in(state: &State<'_, '_>, value: &Value, all: &Value) -> Result<bool, Error> {
    let is_found = tests::is_in(state, value, all)?;
    if !is_found
        && matches!(
            all.kind(),
            ValueKind::Seq | ValueKind::Iterable | ValueKind::Map
        )
    {
        // A list that names both forms, as `[1, "1"]` does, has one that fits.
        let items = all.try_iter()?.filter(|item| !item.is_none());
        let mut checked = items.map(|item| check_comparable(value, &item));
        let first = checked.next();
        if checked.all(|it| it.is_err()) {
            first.transpose()?;
        }
    }

    Ok(is_found)
}

/// Evaluates a chain such as `[a, "<", b, "<=", c]`.
fn compared(state: &mut State<'_, '_>, chain: Vec<Value>) -> Result<bool, Error> {
    for link in chain.windows(3).step_by(2) {
        let operator = link[1].as_str().unwrap_or_default();
        let test = operator.trim_start_matches("not ");
        if state.perform_test(test, &[link[0].clone(), link[2].clone()])? != (test == operator) {
            return Ok(false);
        }
    }

    Ok(true)
}

pub(super) fn rewritten(source: &str) -> String {
    let with_loops = apply(source, guard_loops);
    apply(&with_loops, guard_comparisons)
}

/// Applies the edits that a function finds in the tokens of each tag.
fn apply(source: &str, find: fn(&[(Token<'_>, Span)], &mut Vec<Edit>)) -> String {
    let (mut edits, mut tag) = (Vec::new(), Vec::new());
    for (token, span) in tokens(source) {
        if matches!(token, Token::BlockStart | Token::VariableStart) {
            tag.clear();
        }
        let is_end = matches!(token, Token::BlockEnd | Token::VariableEnd);
        tag.push((token, span));
        if is_end {
            find(&tag, &mut edits);
        }
    }

    edits.sort_by_key(|(place, _)| (place.start, place.end));
    let (mut text, mut copied) = (String::new(), 0);
    for (place, new) in edits {
        text.extend([&source[copied..place.start as usize], &new]);
        copied = place.end as usize;
    }
    text + &source[copied..]
}

/// Returns the position of the `in` that belongs to a tag `{% for … in … %}`.
fn in_of_loop(tag: &[(Token<'_>, Span)]) -> Option<usize> {
    let [(Token::BlockStart, _), (Token::Ident("for"), _), ..] = tag else {
        return None;
    };
    tag.iter()
        .position(|(token, _)| matches!(token, Token::Ident("in")))
}

/// Filters take a missing value for an empty list, so the guard comes before the first of them,
/// unless that gives a default.
fn guard_loops(tag: &[(Token<'_>, Span)], edits: &mut Vec<Edit>) {
    let Some(start) = in_of_loop(tag) else { return };

    let mut depth = 0;
    for (at, pair) in tag.windows(2).enumerate().skip(start + 1) {
        let ((token, span), (next, _)) = (&pair[0], &pair[1]);
        match token {
            Token::BracketOpen | Token::ParenOpen | Token::BraceOpen => depth += 1,
            Token::BracketClose | Token::ParenClose | Token::BraceClose => depth -= 1,
            _ => {}
        }

        let is_end = match next {
            Token::Pipe if matches!(tag[at + 2].0, Token::Ident("default" | "d")) => false,
            Token::Pipe | Token::BlockEnd => true,
            Token::Ident("if" | "recursive") => !matches!(token, Token::Dot),
            _ => false,
        };
        if depth == 0 && is_end {
            return edits.push((span.end_offset..span.end_offset, format!("|{PRESENT}")));
        }
    }
}

/// A run of operands and comparisons, within one pair of brackets.
#[derive(Default)]
struct Chain {
    extent: Option<Range<u32>>,
    operators: Vec<Edit>,
}

impl Chain {
    fn extend(&mut self, span: &Span) {
        let extent = self
            .extent
            .get_or_insert(span.start_offset..span.end_offset);
        extent.end = span.end_offset;
    }

    /// Turns `a < b` into `[a, '<', b]|_compared`.
    fn finish(&mut self, edits: &mut Vec<Edit>) {
        let Self { extent, operators } = std::mem::take(self);
        if let (Some(Range { start, end }), false) = (extent, operators.is_empty()) {
            edits.push((start..start, " [".into()));
            edits.extend(operators);
            edits.push((end..end, format!("]|{COMPARED} ")));
        }
    }
}

fn guard_comparisons(tag: &[(Token<'_>, Span)], edits: &mut Vec<Edit>) {
    // Neither the keyword of a block nor the variables of a loop are an expression.
    let keyword = usize::from(matches!(tag[0].0, Token::BlockStart));
    let start = in_of_loop(tag).unwrap_or(keyword) + 1;

    let (mut chain, mut outer) = (Chain::default(), Vec::new());
    for (at, (token, span)) in tag.iter().enumerate().skip(start) {
        let is_name = matches!(
            &tag[..at],
            [.., (Token::Dot | Token::Pipe | Token::Ident("is"), _)]
                | [.., (Token::Ident("is"), _), (Token::Ident("not"), _)]
        );
        let is_before_in = matches!(tag.get(at + 1), Some((Token::Ident("in"), _)));
        let is_after_not = matches!(tag[at - 1].0, Token::Ident("not"));

        let operator = match token {
            Token::Eq => ", '==', ",
            Token::Ne => ", '!=', ",
            Token::Lt => ", '<', ",
            Token::Lte => ", '<=', ",
            Token::Gt => ", '>', ",
            Token::Gte => ", '>=', ",
            Token::Ident("not") if !is_name && is_before_in => "",
            Token::Ident("in") if !is_name && is_after_not => ", 'not in', ",
            Token::Ident("in") if !is_name => ", 'in', ",
            Token::Ident("and" | "or" | "not" | "if" | "else" | "recursive") if !is_name => {
                chain.finish(edits);
                continue;
            }
            Token::Comma | Token::Colon | Token::Assign | Token::BlockEnd | Token::VariableEnd => {
                chain.finish(edits);
                continue;
            }
            Token::BracketOpen | Token::ParenOpen | Token::BraceOpen => {
                chain.extend(span);
                outer.push(std::mem::take(&mut chain));
                continue;
            }
            Token::BracketClose | Token::ParenClose | Token::BraceClose => {
                chain.finish(edits);
                chain = outer.pop().unwrap_or_default();
                chain.extend(span);
                continue;
            }
            _ => {
                chain.extend(span);
                continue;
            }
        };
        chain
            .operators
            .push((span.start_offset..span.end_offset, operator.into()));
    }
}
