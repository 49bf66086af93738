//! Scans a path, and rewrites it if it is not in normal form.

use super::{NormalPath, TargetError};
use config::percent::escaped_byte;
use std::borrow::Cow;

/// How a byte of a path is treated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PathByte {
    /// A byte that is copied unchanged.
    Plain,
    Slash,
    Semicolon,
    Percent,
    /// A byte that is not valid in a URI, but is often sent and has no special meaning. It is
    /// percent-encoded.
    Foreign,
    Control,
    Backslash,
    Query,
    Fragment,
}

pub(super) static PATH_BYTES: [PathByte; 256] = {
    let mut table = [PathByte::Plain; 256];
    let mut at = 0;
    while at < 256 {
        table[at] = match at as u8 {
            b'/' => PathByte::Slash,
            b';' => PathByte::Semicolon,
            b'%' => PathByte::Percent,
            b'\\' => PathByte::Backslash,
            b'?' => PathByte::Query,
            b'#' => PathByte::Fragment,
            0..=b' ' | 0x7f => PathByte::Control,
            b'"' | b'<' | b'>' | b'[' | b']' | b'^' | b'`' | b'{' | b'|' | b'}' | 0x80.. => {
                PathByte::Foreign
            }
            _ => PathByte::Plain,
        };

        at += 1;
    }

    table
};

/// Checks that a path is in normal form and has no escape. If so, returns whether it contains a
/// semicolon; otherwise `None`.
#[inline]
pub(super) fn scan_normal(path: &[u8]) -> Option<bool> {
    if path.first() != Some(&b'/') {
        return None;
    }

    let mut semicolon = false;
    for (at, byte) in path
        .iter()
        .enumerate()
        .filter(|(_, byte)| !matches!(PATH_BYTES[**byte as usize], PathByte::Plain))
    {
        match PATH_BYTES[*byte as usize] {
            PathByte::Slash if path.get(at + 1) == Some(&b'/') => return None,
            PathByte::Slash if begins_with_dots(&path[at + 1..]) => return None,
            PathByte::Slash => {}
            PathByte::Semicolon if begins_with_dots(&path[at + 1..]) => return None,
            PathByte::Semicolon => semicolon = true,
            _ => return None,
        }
    }

    Some(semicolon)
}

/// Whether the text up to the next delimiter is `.` or `..`.
#[inline]
fn begins_with_dots(rest: &[u8]) -> bool {
    let dots = rest
        .iter()
        .take(3)
        .take_while(|byte| **byte == b'.')
        .count();
    matches!(dots, 1 | 2) && matches!(rest.get(dots), None | Some(b'/' | b';'))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DotSegments {
    Resolve,
    Refuse,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RepeatedSlashes {
    Merge,
    Keep,
}

pub(super) fn normalise_path(
    path: &str,
    dots: DotSegments,
    slashes: RepeatedSlashes,
) -> Result<NormalPath<'static>, TargetError> {
    let mut rest = path
        .strip_prefix('/')
        .ok_or(TargetError::Relative)?
        .as_bytes();

    let mut out = PathNormaliser::new(path.len(), dots, slashes);
    while let Some((&byte, behind)) = rest.split_first() {
        rest = behind;
        match PATH_BYTES[byte as usize] {
            PathByte::Plain => out.plain(byte),
            PathByte::Slash => {
                out.end_segment()?;
                out.begin_segment();
            }
            PathByte::Semicolon => out.divider(";"),
            PathByte::Foreign => out.escape(byte),
            PathByte::Percent => match escaped_byte(rest) {
                Some(decoded) => {
                    out.escaped(decoded)?;
                    rest = &rest[2..];
                }
                // A percent sign that begins no escape.
                None => out.escaped(b'%')?,
            },
            PathByte::Control => return Err(TargetError::Control),
            PathByte::Backslash => return Err(TargetError::Backslash),
            PathByte::Query => return Err(TargetError::Query),
            PathByte::Fragment => return Err(TargetError::Fragment),
        }
    }

    out.end()
}

/// The state while a request path is rewritten into normal form: the output so far, and what the
/// path was found to contain.
struct PathNormaliser {
    text: String,
    dots: DotSegments,
    slashes: RepeatedSlashes,
    /// The start of the last segment in `text`, after its slash.
    segment: usize,
    /// Whether the current path segment contains something that an endpoint may take for a
    /// delimiter, such as `;` or an escaped slash.
    divided: bool,
    /// Whether the last path segment was `.` or `..`, so that the slash after it is dropped, too.
    resolved: bool,
    encoded_slash: bool,
    semicolon: bool,
    double_slash: bool,
    escaped_percent: bool,
    /// Whether an escaped byte may begin an overlong UTF-8 sequence.
    overlong: bool,
    /// Whether the path percent-encodes a character that a segment may contain as it is, such as
    /// `%3A` for `:`.
    escaped_needlessly: bool,
}

impl PathNormaliser {
    fn new(capacity: usize, dots: DotSegments, slashes: RepeatedSlashes) -> Self {
        let mut text = String::with_capacity(capacity);
        text.push('/');

        Self {
            text,
            dots,
            slashes,
            segment: 1,
            divided: false,
            resolved: false,
            encoded_slash: false,
            semicolon: false,
            double_slash: false,
            escaped_percent: false,
            overlong: false,
            escaped_needlessly: false,
        }
    }

    fn plain(&mut self, byte: u8) {
        self.text.push(char::from(byte));
    }

    /// Appends a byte percent-encoded. Bytes that are not UTF-8 are escaped, too: their encoding is
    /// the endpoint's choice (RFC 3986, section 2.5).
    fn escape(&mut self, byte: u8) {
        self.overlong |= matches!(byte, 0xc0 | 0xc1 | 0xe0 | 0xf0);
        push_escape(&mut self.text, byte);
    }

    /// Appends the byte that an escape stands for.
    fn escaped(&mut self, byte: u8) -> Result<(), TargetError> {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => self.plain(byte),
            b'/' => self.divider("%2F"),
            b'\\' => self.divider("%5C"),
            b';' => self.divider("%3B"),
            0..0x20 | 0x7f => return Err(TargetError::Control),
            _ => {
                self.escaped_percent |= byte == b'%';
                self.escaped_needlessly |= NEEDLESSLY_ESCAPED.contains(&byte);
                self.escape(byte);
            }
        }

        Ok(())
    }

    fn divider(&mut self, text: &'static str) {
        self.text.push_str(text);
        self.divided = true;
        match text {
            ";" | "%3B" => self.semicolon = true,
            _ => self.encoded_slash = true,
        }
    }

    /// Resolves the last segment if it is a dot segment.
    fn end_segment(&mut self) -> Result<(), TargetError> {
        let segment = &self.text[self.segment..];
        self.resolved = matches!(segment, "." | "..");
        match segment {
            "." | ".." if self.dots == DotSegments::Refuse => return Err(TargetError::HiddenDots),
            "." => self.text.truncate(self.segment),
            ".." => {
                let parent = self.text[..self.segment - 1]
                    .rfind('/')
                    .ok_or(TargetError::AboveRoot)?;
                self.segment = parent + 1;
                self.text.truncate(self.segment);
            }
            _ if self.divided && hides_dots(segment) => return Err(TargetError::HiddenDots),
            _ => {}
        }

        self.divided = false;
        Ok(())
    }

    fn begin_segment(&mut self) {
        let empty = self.text.len() == self.segment;
        self.double_slash |= empty && !self.resolved;
        if !empty || (self.slashes == RepeatedSlashes::Keep && !self.resolved) {
            self.text.push('/');
            self.segment = self.text.len();
        }
    }

    fn end(mut self) -> Result<NormalPath<'static>, TargetError> {
        self.end_segment()?;
        let double_escape = self.escaped_percent && hides_reserved(&self.text)?;
        if self.overlong && hides_overlong(&self.text) {
            return Err(TargetError::Encoding);
        }

        // The flagged segment may have been removed by a `..`.
        let encoded_slash =
            self.encoded_slash && (self.text.contains("%2F") || self.text.contains("%5C"));
        let semicolon = self.semicolon && (self.text.contains(';') || self.text.contains("%3B"));
        let unescaped = self
            .escaped_needlessly
            .then(|| unescaped(&self.text))
            .filter(|unescaped| *unescaped != self.text)
            .map(Into::into);

        let double_slash = self.double_slash;
        Ok(NormalPath {
            text: Cow::Owned(self.text),
            unescaped,
            encoded_slash,
            semicolon,
            double_slash,
            double_escape,
        })
    }
}

/// Characters that a path segment may contain unescaped (RFC 3986, section 3.3), beside the
/// unreserved ones. The semicolon is left out, because each route's settings say how it is treated.
/// Most endpoints treat `%3A` and `:` alike, and some do not.
pub(super) const NEEDLESSLY_ESCAPED: &[u8] = b":@!$&'()*+,=";

fn unescaped(normal: &str) -> String {
    let mut text = String::with_capacity(normal.len());
    let mut pieces = normal.split('%');
    text.push_str(pieces.next().unwrap_or_default());

    for piece in pieces {
        match escaped_byte(piece.as_bytes()).filter(|byte| NEEDLESSLY_ESCAPED.contains(byte)) {
            Some(byte) => {
                text.push(char::from(byte));
                text.push_str(&piece[2..]);
            }
            None => {
                text.push('%');
                text.push_str(piece);
            }
        }
    }

    text
}

/// Whether an endpoint that unescapes a path before splitting it, or drops what follows a
/// semicolon, would find a dot segment.
fn hides_dots(segment: &str) -> bool {
    let pieces = segment.split(';').flat_map(|piece| piece.split("%3B"));
    pieces
        .flat_map(|piece| piece.split("%2F"))
        .flat_map(|piece| piece.split("%5C"))
        .any(|piece| matches!(piece, "." | ".."))
}

/// Whether the path has a double escape, such as `%252F`, of a reserved character, a dot, a
/// backslash or a percent sign. The route decides whether to allow that. One of a control character
/// or a dot segment is an error, because those are never escaped twice by mistake.
pub(super) fn hides_reserved(path: &str) -> Result<bool, TargetError> {
    let twice = |five: &[u8]| five.strip_prefix(b"%25").and_then(escaped_byte);
    let mut reserved = false;
    for byte in path.as_bytes().windows(5).filter_map(twice) {
        if matches!(byte, 0..0x20 | 0x7f) {
            return Err(TargetError::DoubleEncoding);
        }
        reserved |= b".%\\:/?#[]@!$&'()*+,;=".contains(&byte);
    }

    if reserved {
        let mut once = path.to_ascii_uppercase();
        while once.contains("%25") {
            once = once.replace("%25", "%");
        }

        if once.replace("%2E", ".").split('/').any(hides_dots) {
            return Err(TargetError::DoubleEncoding);
        }
    }

    Ok(reserved)
}

/// Whether the path contains an overlong UTF-8 form of a dot, a slash, a backslash or a control
/// character. Careless decoders take it for the character itself (RFC 3629, section 10). In other
/// encodings these byte sequences are rare.
pub(super) fn hides_overlong(path: &str) -> bool {
    let mut pieces = path.split('%');
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces.map(str::as_bytes) {
        bytes.extend(escaped_byte(piece));
        bytes.extend(piece.iter().skip(2));
    }

    let character = |bytes: &[u8]| match *bytes {
        [high @ (0xc0 | 0xc1), low @ 0x80..0xc0, ..]
        | [0xe0, high @ (0x80 | 0x81), low @ 0x80..0xc0, ..]
        | [0xf0, 0x80, high @ (0x80 | 0x81), low @ 0x80..0xc0, ..] => {
            Some((high & 1) << 6 | low & 0x3f)
        }
        _ => None,
    };

    (0..bytes.len())
        .filter_map(|at| character(&bytes[at..]))
        .any(|byte| matches!(byte, 0..0x20 | 0x7f | b'.' | b'/' | b'\\'))
}

pub(super) fn push_escape(text: &mut String, byte: u8) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    text.push('%');
    text.push(char::from(DIGITS[usize::from(byte >> 4)]));
    text.push(char::from(DIGITS[usize::from(byte & 15)]));
}
