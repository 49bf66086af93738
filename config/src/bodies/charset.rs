//! The encoding that a body's label names.

use encoding_rs::{Encoding, REPLACEMENT, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use regex::Regex;
use std::sync::LazyLock;

/// The encoding in which a template writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Charset {
    encoding: &'static Encoding,
    /// The web reads ASCII and ISO-8859-1 as windows-1252, but their own readers know no `€`.
    last: char,
}

impl Charset {
    pub const UTF_8: Self = Self {
        encoding: UTF_8,
        last: char::MAX,
    };

    pub fn named(label: &str) -> Option<Self> {
        let encoding = Encoding::for_label(label.as_bytes()).filter(|it| *it != REPLACEMENT)?;
        let last = match &*label.to_ascii_lowercase() {
            "ascii" | "us-ascii" | "ansi_x3.4-1968" => '\x7f',
            label if encoding == WINDOWS_1252 && !label.ends_with("1252") => '\u{ff}',
            _ => char::MAX,
        };

        Some(Self { encoding, last })
    }

    pub fn has(self, sign: char) -> bool {
        // Japanese encoders write a similar character for some, even `\` for `¥`.
        let is_mapped = || {
            let mut text = [0; 4];
            let text = &*sign.encode_utf8(&mut text);
            let bytes = self.encoding.encode(text).0;
            self.encoding
                .output_encoding()
                .decode_without_bom_handling(&bytes)
                .0
                == text
        };
        sign.is_ascii() || sign <= self.last && (self.encoding == UTF_8 || is_mapped())
    }

    pub(crate) fn is_utf16(self) -> bool {
        [UTF_16LE, UTF_16BE].contains(&self.encoding)
    }

    /// Makes an XML document name this encoding, unless parsers find it by themselves. Many never see
    /// the content type.
    pub(crate) fn declare_in(self, xml: &mut String) {
        static VERSION: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new(r#"^<\?xml\s+version\s*=\s*["'][^"']*["']"#).expect("it is valid")
        });

        let name = match self.last {
            '\x7f' => return,
            '\u{ff}' => "ISO-8859-1",
            _ if self == Self::UTF_8 || self.is_utf16() => return,
            _ => self.encoding.name(),
        };
        if xml.is_empty() || declared_encoding(xml.as_bytes()).is_some() {
            return;
        }

        match VERSION.find(xml).map(|found| found.end()) {
            Some(end) => xml.insert_str(end, &format!(r#" encoding="{name}""#)),
            None => xml.insert_str(0, &format!(r#"<?xml version="1.0" encoding="{name}"?>"#)),
        }
    }

    /// Encodes a text of which it [has](Self::has) every character. UTF-16 gets a byte order mark.
    pub fn encode(self, text: String) -> Vec<u8> {
        // The library writes no UTF-16.
        let units = || "\u{feff}".encode_utf16().chain(text.encode_utf16());
        match self.encoding {
            encoding if encoding == UTF_8 => text.into(),
            encoding if encoding == UTF_16LE => units().flat_map(u16::to_le_bytes).collect(),
            encoding if encoding == UTF_16BE => units().flat_map(u16::to_be_bytes).collect(),
            encoding => encoding.encode(&text).0.into(),
        }
    }
}

/// Returns the encoding that the declaration at the start of an XML document names.
pub fn declared_encoding(xml: &[u8]) -> Option<&str> {
    let rest = xml.trim_ascii_start().strip_prefix(b"<?xml")?;
    let declaration = str::from_utf8(rest.split(|byte| *byte == b'>').next()?).ok()?;
    let (_, value) = declaration.split_once("encoding")?;
    value.split(['"', '\'']).nth(1)
}
