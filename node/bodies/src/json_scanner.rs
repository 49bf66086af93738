//! Scans a JSON document (RFC 8259) and checks its syntax, without deserialising its values.

use std::{borrow::Cow, ops::Range};

pub(crate) const DEPTH_MAX: usize = 100;

/// What is wrong with a JSON text, and at which byte.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JsonError {
    Malformed(usize),
    TooDeep,
    /// An object has a name twice. Programs differ in which of the two values they take.
    Duplicate(usize),
    /// The result of an edit is too large.
    TooLarge,
    /// The JSON body has no value at the path that an `unwrap` edit is to extract.
    Missing,
}

#[derive(Clone)]
pub(super) struct JsonScanner<'t> {
    pub(super) text: &'t str,
    pub(super) at: usize,
    depth: usize,
}

/// A JSON object or array that the scanner has entered, and whose entries it is reading.
pub(super) struct Container {
    close: u8,
    is_first: bool,
}

/// A member of a JSON object or an item of an array. When it is returned, the scanner is positioned
/// at its value.
pub(super) struct Entry {
    /// The range from the end of the previous entry to the start of this one. Empty for the first.
    pub(super) separator: Range<usize>,
    /// The range of the member's name, with its quotes. Empty for an item of a list.
    pub(super) name: Range<usize>,
    has_escapes: bool,
}

impl<'t> JsonScanner<'t> {
    /// Creates a scanner at the first value, after any byte order mark and whitespace.
    pub(super) fn new(text: &'t str) -> Self {
        let mut scanner = Self {
            text,
            at: text.len() - config::strip_bom(text).len(),
            depth: 0,
        };
        scanner.peek();
        scanner
    }

    /// Skips spaces, and returns the next byte; 0 at the end.
    #[inline(always)]
    pub(super) fn peek(&mut self) -> u8 {
        loop {
            match self.byte() {
                b' ' | b'\n' | b'\r' | b'\t' => self.at += 1,
                byte => return byte,
            }
        }
    }

    #[inline(always)]
    fn byte(&self) -> u8 {
        self.text.as_bytes().get(self.at).copied().unwrap_or(0)
    }

    fn malformed<T>(&self) -> Result<T, JsonError> {
        Err(JsonError::Malformed(self.at))
    }

    #[inline(always)]
    fn expect(&mut self, byte: u8) -> Result<(), JsonError> {
        if self.peek() != byte {
            return self.malformed();
        }
        self.at += 1;
        self.peek();
        Ok(())
    }

    /// Checks that only whitespace remains.
    pub(super) fn end(&mut self) -> Result<(), JsonError> {
        self.peek();
        if self.at == self.text.len() {
            Ok(())
        } else {
            self.malformed()
        }
    }

    /// Enters an object or a list. The scanner must be at `{` or `[`.
    #[inline]
    pub(super) fn open(&mut self) -> Result<Container, JsonError> {
        if self.depth == DEPTH_MAX {
            return Err(JsonError::TooDeep);
        }

        let close = if self.byte() == b'{' { b'}' } else { b']' };
        (self.at, self.depth) = (self.at + 1, self.depth + 1);
        Ok(Container {
            close,
            is_first: true,
        })
    }

    /// Returns the next entry of a container, or `None` at its end. The previous entry's value must
    /// have been consumed.
    #[inline(always)]
    pub(super) fn next(&mut self, container: &mut Container) -> Result<Option<Entry>, JsonError> {
        let mut before = self.at;
        if self.peek() == container.close {
            (self.at, self.depth) = (self.at + 1, self.depth - 1);
            return Ok(None);
        }

        if std::mem::take(&mut container.is_first) {
            before = self.at;
        } else {
            self.expect(b',')?;
        }

        let mut entry = Entry {
            separator: before..self.at,
            name: self.at..self.at,
            has_escapes: false,
        };

        if container.close == b'}' {
            if self.byte() != b'"' {
                return self.malformed();
            }
            entry.has_escapes = self.string()?;
            entry.name.end = self.at;
            self.expect(b':')?;
        }

        Ok(Some(entry))
    }

    /// The name of a member without its escapes. Half of a surrogate pair is malformed, because
    /// some programs leave it out.
    #[inline]
    pub(super) fn name(&self, member: &Entry) -> Result<Cow<'t, str>, JsonError> {
        if !member.has_escapes {
            return Ok(Cow::Borrowed(
                &self.text[member.name.start + 1..member.name.end - 1],
            ));
        }

        serde_json::from_str(&self.text[member.name.clone()])
            .map(Cow::Owned)
            .map_err(|_| JsonError::Malformed(member.name.start))
    }

    /// Skips a value, and returns its byte range.
    pub(super) fn skip(&mut self) -> Result<Range<usize>, JsonError> {
        let start = self.at;
        match self.byte() {
            b'"' => drop(self.string()?),
            b'{' | b'[' => {
                let mut container = self.open()?;
                while self.next(&mut container)?.is_some() {
                    self.skip()?;
                }
            }
            b't' => self.word("true")?,
            b'f' => self.word("false")?,
            b'n' => self.word("null")?,
            _ => self.number()?,
        }

        Ok(start..self.at)
    }

    #[inline]
    fn word(&mut self, word: &str) -> Result<(), JsonError> {
        if !self.text.as_bytes()[self.at..].starts_with(word.as_bytes()) {
            return self.malformed();
        }
        self.at += word.len();
        Ok(())
    }

    fn number(&mut self) -> Result<(), JsonError> {
        self.at += usize::from(self.byte() == b'-');
        if self.byte() == b'0' {
            self.at += 1;
        } else {
            self.digits()?;
        }

        if self.byte() == b'.' {
            self.at += 1;
            self.digits()?;
        }

        if matches!(self.byte(), b'e' | b'E') {
            self.at += 1;
            self.at += usize::from(matches!(self.byte(), b'+' | b'-'));
            self.digits()?;
        }

        Ok(())
    }

    #[inline]
    fn digits(&mut self) -> Result<(), JsonError> {
        let count = self.text.as_bytes()[self.at..]
            .iter()
            .take_while(|byte| byte.is_ascii_digit())
            .count();
        self.at += count;
        if count == 0 { self.malformed() } else { Ok(()) }
    }

    /// Skips a string, and returns whether it has escapes.
    #[inline]
    fn string(&mut self) -> Result<bool, JsonError> {
        let (bytes, mut has_escapes) = (self.text.as_bytes(), false);
        self.at += 1;

        loop {
            self.at += plain_length(&bytes[self.at..]);
            self.at += match bytes[self.at..] {
                [b'"', ..] => {
                    self.at += 1;
                    return Ok(has_escapes);
                }
                [
                    b'\\',
                    b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't',
                    ..,
                ] => 2,
                [b'\\', b'u', a, b, c, d, ..] if [a, b, c, d].iter().all(u8::is_ascii_hexdigit) => {
                    6
                }
                _ => return self.malformed(),
            };

            has_escapes = true;
        }
    }

    /// Skips a value like [`Self::skip`], refuses names that one object has twice, and returns the
    /// number of values.
    fn count(&mut self, names: &mut Vec<(Cow<'t, str>, usize)>) -> Result<usize, JsonError> {
        if !matches!(self.byte(), b'{' | b'[') {
            return self.skip().map(|_| 1);
        }

        let (mut container, mut values, own) = (self.open()?, 1, names.len());
        while let Some(entry) = self.next(&mut container)? {
            if !entry.name.is_empty() {
                names.push((self.name(&entry)?, entry.name.start));
            }
            values += self.count(names)?;
        }

        names[own..].sort_unstable();
        if let Some(pair) = names[own..].windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(JsonError::Duplicate(pair[1].1));
        }
        names.truncate(own);

        Ok(values)
    }
}

/// Checks that `text` is valid JSON without duplicate member names, and returns the number of its
/// values.
pub(super) fn count_values(text: &str) -> Result<usize, JsonError> {
    let mut scanner = JsonScanner::new(text);
    let values = scanner.count(&mut Vec::new())?;
    scanner.end().map(|()| values)
}

/// The number of bytes before the first quote, backslash or control character. It looks at eight at
/// a time.
#[inline(always)]
fn plain_length(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 0xff;

    // The lowest byte below `bound` gets its top bit set. Bytes after it may be wrong, and are not
    // looked at.
    let below = |word: u64, bound: u8| word.wrapping_sub(ONES * u64::from(bound)) & !word;
    let (words, rest) = bytes.as_chunks::<8>();
    for (index, word) in words
        .iter()
        .map(|word| u64::from_le_bytes(*word))
        .enumerate()
    {
        let found = below(word, b' ')
            | below(word ^ (ONES * u64::from(b'"')), 1)
            | below(word ^ (ONES * u64::from(b'\\')), 1);
        if found & (ONES << 7) != 0 {
            return index * 8 + (found & (ONES << 7)).trailing_zeros() as usize / 8;
        }
    }

    words.len() * 8
        + rest
            .iter()
            .take_while(|byte| !matches!(byte, b'"' | b'\\' | ..b' '))
            .count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_name_may_occur_once_in_each_object() {
        assert_eq!(
            count_values(
                "\u{feff} {\"a\":{\"a\":1},\"b\":[{\"a\":null},{\"a\":\"\"}],\"A\":0}\r\n"
            ),
            Ok(9)
        );
        assert_eq!(
            count_values(r#"[{"a":1,"b":{},"\u0061":2}]"#),
            Err(JsonError::Duplicate(15))
        );
        assert_eq!(
            count_values(r#"{"a\ud800":1}"#),
            Err(JsonError::Malformed(1))
        );
    }

    #[test]
    fn depth_is_bounded() {
        assert_eq!(
            count_values(&("[".repeat(DEPTH_MAX) + &"]".repeat(DEPTH_MAX))),
            Ok(DEPTH_MAX)
        );
        assert_eq!(
            count_values(&"[".repeat(1_000_000)),
            Err(JsonError::TooDeep)
        );
    }

    proptest! {
        #[test]
        fn it_takes_what_serde_takes(
            text in r#"(\[|\]|\{"a":|\}|,|,"b":| |-?[01]{1,2}(\.[05]?)?([eE][+-]?1?)?|true|nul|null|"[aä\\"n\t]{0,12}"|"\\u00[4g]1"){1,6}"#,
        ) {
            let mut scanner = JsonScanner::new(&text);
            let is_taken = scanner.skip().and_then(|_| scanner.end()).is_ok();
            prop_assert_eq!(
                is_taken,
                serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok()
            );
        }
    }
}
