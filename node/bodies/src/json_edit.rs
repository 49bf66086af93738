//! Edits a JSON document in its text form, by cutting and inserting. Each edit is one pass that
//! also checks the syntax of the whole document.
//!
//! Paths descend into arrays whether or not they say so explicitly. An edit that hides or replaces
//! a field also applies to other spellings of its name that some parser would read as the same
//! field.

#[cfg(test)]
mod tests;

pub(crate) use crate::json_scanner::{DEPTH_MAX, JsonError};

use crate::json_scanner::{Entry, JsonScanner};
use config::{JsonEdits, JsonPath, JsonStep};
use smallvec::SmallVec;
use std::{borrow::Cow, ops::Range};

/// Options for editing one JSON body: how names match, whether it is an error response, and how
/// large it may become.
#[derive(Clone, Copy)]
pub struct EditRules {
    /// Whether JSON field names match as in protobuf's JSON mapping, where `unit_price` and
    /// `unitPrice` name the same field.
    pub is_protobuf: bool,
    /// Whether the body is an error response. Such a body is not wrapped in an object, and is
    /// unwrapped only if it can be.
    pub is_error: bool,
    /// The largest size of the edited body, in bytes.
    pub size_max: usize,
}

type Edited<'t> = Result<Cow<'t, str>, JsonError>;
type Steps<'p> = &'p [JsonStep];

/// The remaining steps of each JSON path that has matched up to the current value.
type OpenPaths<'p> = SmallVec<Steps<'p>, 8>;

/// Applies edits to a JSON body. `values` has the JSON for each path of `set`; `None` removes the
/// field.
pub(crate) fn apply<'t>(
    edits: &JsonEdits,
    values: &[Option<String>],
    text: &'t str,
    rules: EditRules,
) -> Edited<'t> {
    let mut text = match edits
        .unwrap
        .as_ref()
        .map(|path| rules.find(text, &path.0))
        .transpose()?
    {
        Some(Some(value)) if !(rules.is_error && value == "null") => Cow::Borrowed(value),
        Some(None) if !rules.is_error => return Err(JsonError::Missing),
        _ => Cow::Borrowed(text),
    };

    let mut pass = |edit: &dyn Fn(&mut Editor<'_>) -> Result<(), JsonError>| {
        if let Cow::Owned(changed) = rules.pass(&text, edit)? {
            text = Cow::Owned(changed);
        }
        Ok(())
    };

    if let Some(keep) = &edits.keep {
        pass(&|editor| editor.keep_top(&steps_of(keep)))?;
    }
    if !edits.remove.is_empty() {
        pass(&|editor| editor.filter(&steps_of(&edits.remove), false))?;
    }

    for (from, to) in &edits.rename {
        pass(&|editor| editor.rename(from, to))?;
    }

    for ((path, _), value) in edits.set.iter().zip(values) {
        let (lists, names) = path.split_at_names();
        pass(&|editor| match value {
            Some(value) => editor.visit(lists, &|editor| editor.set(names, value)),
            None => editor.filter(&[&path.0], false),
        })?;
    }

    match &edits.wrap {
        Some(path) if rules.is_error => rules.find(&text, &path.0[..0]).map(drop).map(|()| text),
        Some(path) => Ok(Cow::Owned(nested(
            &path.0,
            rules.find(&text, &[])?.unwrap_or_default(),
        ))),
        None => Ok(text),
    }
}

/// Whether the `remove` or `set` edits remove or overwrite the JSON field at the path `names`, or a
/// field that contains it. With `with_keep`, a field that the `keep` edit drops counts as well.
pub fn hides(edits: &JsonEdits, names: &[JsonStep], with_keep: bool, rules: EditRules) -> bool {
    let paths = edits
        .remove
        .iter()
        .chain(edits.set.iter().map(|(path, _)| path))
        .map(|path| &path.0[..])
        .collect::<OpenPaths<'_>>();

    let changes = |paths: &[Steps<'_>], keeps| {
        !matches!(
            rules.pass(&nested(names, "0"), &|editor| editor.filter(paths, keeps)),
            Ok(Cow::Borrowed(_))
        )
    };

    changes(&paths, false)
        || edits
            .keep
            .as_ref()
            .is_some_and(|keep| with_keep && changes(&steps_of(keep), true))
}

fn steps_of(paths: &[JsonPath]) -> OpenPaths<'_> {
    paths.iter().map(|path| &path.0[..]).collect()
}

/// Wraps a JSON value in one object for each name: `a`, `b` and `1` give `{"a":{"b":1}}`.
fn nested(names: Steps<'_>, value: &str) -> String {
    let mut text: String = names
        .iter()
        .map(|name| format!("{{{}:", quoted(name)))
        .collect();
    text.push_str(value);
    text.extend(names.iter().map(|_| '}'));
    text
}

fn quoted(step: &JsonStep) -> String {
    serde_json::json!(if let JsonStep::Name(name) = step {
        &**name
    } else {
        ""
    })
    .to_string()
}

impl EditRules {
    fn pass<'t>(
        self,
        text: &'t str,
        edit: &dyn Fn(&mut Editor<'_>) -> Result<(), JsonError>,
    ) -> Edited<'t> {
        let mut editor = Editor {
            scanner: JsonScanner::new(text),
            rules: self,
            out: None,
            copied: 0,
        };
        edit(&mut editor)?;
        editor.scanner.end()?;
        Ok(editor.out.map_or(Cow::Borrowed(text), |out| {
            Cow::Owned(out + &text[editor.copied..])
        }))
    }

    /// Returns the JSON text of the value at the path `names`, or `None` if `text` has none there.
    fn find<'t>(self, text: &'t str, names: Steps<'_>) -> Result<Option<&'t str>, JsonError> {
        let mut scanner = JsonScanner::new(text);
        let found = self.find_in(&mut scanner, names)?;
        scanner.end().map(|()| found.map(|value| &text[value]))
    }

    fn find_in(
        self,
        scanner: &mut JsonScanner<'_>,
        names: Steps<'_>,
    ) -> Result<Option<Range<usize>>, JsonError> {
        let (first, rest) = match names.split_first() {
            Some(split) if scanner.peek() == b'{' => split,
            _ => {
                return scanner
                    .skip()
                    .map(|value| names.is_empty().then_some(value));
            }
        };

        let (mut object, mut found, mut is_seen) = (scanner.open()?, None, false);
        while let Some(member) = scanner.next(&mut object)? {
            if self.is_same(&scanner.name(&member)?, first) {
                once(&mut is_seen, &member)?;
                found = self.find_in(scanner, rest)?;
            } else {
                scanner.skip()?;
            }
        }

        Ok(found)
    }

    #[inline]
    fn is_same(self, name: &str, step: &JsonStep) -> bool {
        if let (JsonStep::Name(wanted), false) = (step, self.is_protobuf) {
            name == &**wanted
        } else {
            self.is_alike(name, step)
        }
    }

    /// Whether an endpoint could take a field name for `step`. Go and ASP.NET read names in any
    /// letter case, Go also with `ſ` for `s`, and programs in C up to the first NUL.
    #[inline]
    fn is_alike(self, name: &str, step: &JsonStep) -> bool {
        let JsonStep::Name(wanted) = step else {
            return true;
        };
        if !self.is_protobuf && name.bytes().all(|byte| matches!(byte, 1..128)) {
            return name.eq_ignore_ascii_case(wanted);
        }
        self.folded(name).eq(self.folded(wanted))
    }

    fn folded(self, name: &str) -> impl Iterator<Item = char> {
        let significant = name
            .chars()
            .take_while(|c| *c != '\0')
            .filter(move |c| !(self.is_protobuf && *c == '_'));

        significant
            .map(|c| {
                Some(c.to_uppercase())
                    .filter(|upper| upper.len() == 1)
                    .and_then(|mut upper| upper.next())
                    .unwrap_or(c)
            })
            .filter_map(|c| c.to_lowercase().next())
    }
}

fn once(is_seen: &mut bool, member: &Entry) -> Result<(), JsonError> {
    if std::mem::replace(is_seen, true) {
        Err(JsonError::Duplicate(member.name.start))
    } else {
        Ok(())
    }
}

struct Editor<'t> {
    scanner: JsonScanner<'t>,
    rules: EditRules,
    /// The edited JSON for the input up to `copied`. `None` until something changes.
    out: Option<String>,
    copied: usize,
}

type Leaf<'l> = &'l dyn Fn(&mut Editor<'_>) -> Result<(), JsonError>;

impl Editor<'_> {
    /// Replaces a range of the input. Ranges must be passed in ascending order.
    fn replace(&mut self, range: Range<usize>, with: &str) -> Result<(), JsonError> {
        let text = self.scanner.text;
        let out = self
            .out
            .get_or_insert_with(|| String::with_capacity(text.len() + with.len()));
        out.push_str(&text[self.copied..range.start]);
        out.push_str(with);
        self.copied = range.end;

        if out.len() > self.rules.size_max {
            Err(JsonError::TooLarge)
        } else {
            Ok(())
        }
    }

    fn replace_value(&mut self, with: &str) -> Result<(), JsonError> {
        let value = self.scanner.skip()?;
        self.replace(value, with)
    }

    fn drop_entry(&mut self, entry: &Entry) -> Result<(), JsonError> {
        let end = self.scanner.skip()?.end;
        self.replace(entry.separator.start..end, "")
    }

    /// Keeps an entry of an object or list, and removes the comma before it if it is the first that
    /// stays.
    #[inline]
    fn keep_entry(&mut self, entry: &Entry, has_kept: &mut bool) -> Result<(), JsonError> {
        if std::mem::replace(has_kept, true) || entry.separator.is_empty() {
            Ok(())
        } else {
            self.replace(entry.separator.clone(), "")
        }
    }

    /// Whether the next JSON value is a string, a number or a boolean.
    fn is_at_scalar(&mut self) -> bool {
        !matches!(self.scanner.peek(), b'{' | b'[' | b'n')
    }

    fn keep_top(&mut self, paths: &[Steps<'_>]) -> Result<(), JsonError> {
        if self.is_at_scalar() {
            self.replace_value("null")
        } else {
            self.filter(paths, true)
        }
    }

    /// Removes the JSON fields at these paths or, if `keeps` is true, all other fields.
    fn filter(&mut self, paths: &[Steps<'_>], keeps: bool) -> Result<(), JsonError> {
        match self.scanner.peek() {
            b'{' if !paths.is_empty() || keeps => self.filter_object(paths, keeps),
            b'[' if !paths.is_empty() || keeps => {
                let inner: OpenPaths<'_> = paths.iter().map(|steps| after_list(steps)).collect();
                let (mut list, mut has_kept) = (self.scanner.open()?, false);
                while let Some(item) = self.scanner.next(&mut list)? {
                    if keeps && self.is_at_scalar() {
                        self.drop_entry(&item)?;
                    } else {
                        self.keep_entry(&item, &mut has_kept)?;
                        self.filter(&inner, keeps)?;
                    }
                }

                Ok(())
            }
            _ => self.scanner.skip().map(drop),
        }
    }

    fn filter_object(&mut self, paths: &[Steps<'_>], keeps: bool) -> Result<(), JsonError> {
        // Each with whether a member of just its name has come.
        let mut open = SmallVec::<(Steps<'_>, bool), 8>::new();
        for mut steps in paths.iter().copied() {
            while let [first @ (JsonStep::Each | JsonStep::AnyDepth), rest @ ..] = steps {
                // PHP writes a list with gaps as an object, so what is removed from a list is
                // removed from that.
                open.extend((!keeps || *first == JsonStep::AnyDepth).then_some((steps, false)));
                steps = rest;
            }

            open.push((steps, false));
        }

        let (mut object, mut has_kept, mut inner) = (self.scanner.open()?, false, OpenPaths::new());
        while let Some(member) = self.scanner.next(&mut object)? {
            let (name, mut is_named) = (self.scanner.name(&member)?, false);
            inner.clear();
            for (steps, is_seen) in &mut open {
                let step = &steps[0];
                if !(if keeps {
                    self.rules.is_same(&name, step)
                } else {
                    self.rules.is_alike(&name, step)
                }) {
                    continue;
                }

                if matches!(step, JsonStep::Name(wanted) if **wanted == *name) {
                    once(is_seen, &member)?;
                }

                let rest = if *step == JsonStep::AnyDepth {
                    *steps
                } else {
                    &steps[1..]
                };

                is_named |= rest.is_empty();
                if !rest.is_empty() && !inner.iter().any(|known| std::ptr::eq(*known, rest)) {
                    inner.push(rest);
                }
            }

            if if keeps {
                !is_named && (inner.is_empty() || self.is_at_scalar())
            } else {
                is_named
            } {
                self.drop_entry(&member)?;
                continue;
            }

            self.keep_entry(&member, &mut has_kept)?;
            if is_named || inner.is_empty() {
                self.scanner.skip().map(drop)
            } else {
                self.filter(&inner, keeps)
            }?;
        }

        Ok(())
    }

    /// Calls `leaf` for each JSON object at the path `steps`, descending into all items of the
    /// arrays on the way.
    fn visit(&mut self, steps: Steps<'_>, leaf: Leaf<'_>) -> Result<(), JsonError> {
        let names = &steps[steps
            .iter()
            .take_while(|step| **step == JsonStep::Each)
            .count()..];
        let is_list = match self.scanner.peek() {
            b'{' if names.is_empty() => return leaf(self),
            first @ (b'{' | b'[') => first == b'[',
            _ => return self.scanner.skip().map(drop),
        };

        let mut container = self.scanner.open()?;
        while let Some(entry) = self.scanner.next(&mut container)? {
            if is_list {
                self.visit(after_list(steps), leaf)?;
            } else if self.rules.is_alike(&self.scanner.name(&entry)?, &names[0]) {
                self.visit(&names[1..], leaf)?;
            } else {
                self.scanner.skip()?;
            }
        }

        Ok(())
    }

    /// Sets the field at the path `names` to `value`, in the JSON object at the scanner's position.
    fn set(&mut self, names: Steps<'_>, value: &str) -> Result<(), JsonError> {
        let (first, rest) = names
            .split_first()
            .expect("a path of `set` ends with a name");
        let (mut object, mut has_kept, mut is_seen) = (self.scanner.open()?, false, false);
        let mut end = self.scanner.at;
        while let Some(member) = self.scanner.next(&mut object)? {
            let name = self.scanner.name(&member)?;
            let (is_alike, is_same) = (
                self.rules.is_alike(&name, first),
                self.rules.is_same(&name, first),
            );
            if is_same {
                once(&mut is_seen, &member)?;
            }

            let has_fields = !rest.is_empty() && matches!(self.scanner.peek(), b'{' | b'[');
            if is_alike && !is_same && !has_fields {
                self.drop_entry(&member)?;
            } else {
                self.keep_entry(&member, &mut has_kept)?;
                match (is_alike, has_fields) {
                    (false, _) => self.scanner.skip().map(drop),
                    (true, true) => self.visit(&[], &|editor| editor.set(rest, value)),
                    (true, false) => self.replace_value(&nested(rest, value)),
                }?;
            }

            end = self.scanner.at;
        }

        if is_seen {
            Ok(())
        } else {
            self.replace(
                end..end,
                &format!(
                    "{}{}:{}",
                    if has_kept { "," } else { "" },
                    quoted(first),
                    nested(rest, value)
                ),
            )
        }
    }

    fn rename(&mut self, from: &JsonPath, to: &JsonPath) -> Result<(), JsonError> {
        match (from.0.split_last(), to.0.split_last()) {
            (Some((from, parent)), Some((to, same))) if parent == same => {
                self.visit(parent, &|editor| editor.rename_member(from, to))
            }
            _ => self.visit(from.split_at_names().0, &|editor| {
                editor.move_field(from.split_at_names().1, to.split_at_names().1)
            }),
        }
    }

    fn rename_member(&mut self, from: &JsonStep, to: &JsonStep) -> Result<(), JsonError> {
        if self
            .rules
            .find_in(&mut self.scanner.clone(), std::slice::from_ref(from))?
            .is_none()
        {
            return self.scanner.skip().map(drop);
        }

        let (mut object, mut has_kept) = (self.scanner.open()?, false);
        while let Some(member) = self.scanner.next(&mut object)? {
            let name = self.scanner.name(&member)?;
            let is_renamed = self.rules.is_same(&name, from);
            if !is_renamed && self.rules.is_alike(&name, to) {
                self.drop_entry(&member)?;
                continue;
            }

            self.keep_entry(&member, &mut has_kept)?;
            if is_renamed {
                self.replace(member.name, &quoted(to))?;
            }
            self.scanner.skip()?;
        }

        Ok(())
    }

    fn move_field(&mut self, from: Steps<'_>, to: Steps<'_>) -> Result<(), JsonError> {
        let place = self.scanner.skip()?;
        let object = &self.scanner.text[place.clone()];
        let Some(value) = self.rules.find(object, from)? else {
            return Ok(());
        };

        let without = self
            .rules
            .pass(object, &|editor| editor.filter(&[from], false))?;
        self.replace(
            place,
            &self.rules.pass(&without, &|editor| editor.set(to, value))?,
        )
    }
}

fn after_list(steps: Steps<'_>) -> Steps<'_> {
    steps.strip_prefix(&[JsonStep::Each]).unwrap_or(steps)
}
