//! Parses the headers that describe a body, such as `Content-Type` and `Content-Encoding`, and
//! updates them after the body has changed.

use config::BodyFormat;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use transcoding::MessageCoding;

/// Headers that describe the bytes of the original body, and so do not hold for a changed one.
pub const OF_ORIGINAL_BYTES: [HeaderName; 6] = [
    header::CONTENT_LENGTH,
    header::ACCEPT_RANGES,
    HeaderName::from_static("content-md5"),
    HeaderName::from_static("digest"),
    HeaderName::from_static("content-digest"),
    HeaderName::from_static("repr-digest"),
];

/// The accepted charsets, in which ASCII bytes mean what they mean in UTF-8. In others, an endpoint
/// could read other names than shoal.
const CHARSETS: [&str; 5] = ["utf-8", "utf8", "us-ascii", "iso-8859-1", "windows-1252"];

/// The media type of a SOAP envelope with or without attachments.
pub(super) const MTOM: &str = "multipart/related";

#[derive(Clone, Debug)]
pub struct ContentHead {
    /// The media type in lower case and without parameters. Empty if the head names several.
    pub media_type: String,
    /// The body's format according to its media type.
    pub format: Option<BodyFormat>,
    pub(crate) has_usable_charset: bool,
    /// The charset, if the body is XML or a form and the head names one.
    pub(super) charset: Option<String>,
    /// The boundary between the parts of a multipart form.
    pub(super) boundary: Option<String>,
    /// The content encoding. `None` if it is not known, or there are several.
    pub coding: Option<MessageCoding>,
}

impl ContentHead {
    pub fn from_headers(headers: &HeaderMap) -> Self {
        let only = |name: HeaderName, absent: &'static str| {
            let mut lines = headers.get_all(name).into_iter();
            let Some(first) = lines.next() else {
                return Some(absent);
            };

            if lines.all(|other| other == first) {
                first.to_str().ok()
            } else {
                None
            }
        };

        let coding = only(header::CONTENT_ENCODING, "")
            .and_then(|name| MessageCoding::named(name.trim_start_matches("x-").as_bytes()));
        Self {
            coding,
            ..Self::from_type(
                only(header::CONTENT_TYPE, "application/octet-stream").unwrap_or_default(),
            )
        }
    }

    /// Describes an uncompressed body with this `Content-Type`.
    pub(crate) fn from_type(content_type: &str) -> Self {
        // Some programs take the last of a list.
        let media_type = if content_type.contains(',') && !content_type.contains('"') {
            String::new()
        } else {
            BodyFormat::media_type(content_type)
        };

        let parameters = content_type
            .split(';')
            .skip(1)
            .filter_map(|parameter| parameter.split_once('='));
        let mut charsets = parameters
            .filter(|(name, _)| name.trim().eq_ignore_ascii_case("charset"))
            .map(|(_, it)| it.trim().trim_matches('"'));
        let has_usable_charset = charsets.all(|charset| {
            CHARSETS
                .iter()
                .any(|known| charset.eq_ignore_ascii_case(known))
        });

        let boundary = crate::form::parameter(content_type, "boundary").map(String::from);
        let parameter = |name| crate::form::parameter(content_type, name);
        let is_mtom = media_type == MTOM && parameter("type") == Some("application/xop+xml");
        let format =
            BodyFormat::from_media_type(&media_type).or(is_mtom.then_some(BodyFormat::Xml));
        let charset = match format {
            Some(BodyFormat::Xml | BodyFormat::Form) => parameter("charset").map(String::from),
            _ => None,
        };

        Self {
            format,
            charset,
            media_type,
            has_usable_charset,
            boundary,
            coding: Some(MessageCoding::Identity),
        }
    }

    pub(crate) fn is(&self, format: BodyFormat) -> bool {
        self.format == Some(format) && self.has_usable_charset
    }

    pub fn is_packed(&self) -> bool {
        self.coding != Some(MessageCoding::Identity)
    }
}

/// Updates a message's headers for a new, uncompressed body. `length` is `None` where it is not
/// known, as for HEAD.
pub fn describe(headers: &mut HeaderMap, length: Option<usize>, content_type: Option<HeaderValue>) {
    for name in OF_ORIGINAL_BYTES.iter().chain(&[
        header::CONTENT_ENCODING,
        header::TRANSFER_ENCODING,
        header::TRAILER,
    ]) {
        headers.remove(name);
    }

    if let Some(length) = length {
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    if let Some(content_type) = content_type {
        headers.insert(header::CONTENT_TYPE, content_type);
    }
}
