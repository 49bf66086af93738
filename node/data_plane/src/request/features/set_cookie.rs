//! Changes attributes of the cookies that a response sets (RFC 6265, section 4.1). Their values
//! stay byte for byte.

use config::CookieFlags;
use http::{HeaderMap, HeaderValue, header};

/// One `Set-Cookie` header.
pub(super) struct SetCookie<'a> {
    /// The cookie's `name=value`.
    pair: &'a [u8],
    attributes: Vec<Vec<u8>>,
}

impl SetCookie<'_> {
    pub(super) fn name(&self) -> &[u8] {
        let (name, _) = name_and_value(self.pair);
        name
    }

    /// Returns the value of a cookie attribute, if it is UTF-8. Of several attributes with one
    /// name, browsers follow the last.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        let attribute = self
            .attributes
            .iter()
            .rfind(|attribute| has_name(attribute, name))?;
        let (_, value) = name_and_value(attribute);
        str::from_utf8(value).ok()
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.attributes
            .retain(|attribute| !has_name(attribute, name));
    }

    /// Sets or replaces a cookie attribute, which is given as `Name` or `Name=value`.
    pub(super) fn set(&mut self, attribute: &str) {
        self.remove(attribute.split('=').next().unwrap_or_default());
        self.attributes.push(attribute.into());
    }
}

fn has_name(attribute: &[u8], name: &str) -> bool {
    let (own_name, _) = name_and_value(attribute);
    own_name.eq_ignore_ascii_case(name.as_bytes())
}

fn name_and_value(text: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = text.splitn(2, |byte| *byte == b'=').map(<[u8]>::trim_ascii);
    (
        parts.next().unwrap_or_default(),
        parts.next().unwrap_or_default(),
    )
}

pub(super) fn edit_each(headers: &mut HeaderMap, edit: impl Fn(&mut SetCookie<'_>)) {
    let header::Entry::Occupied(mut lines) = headers.entry(header::SET_COOKIE) else {
        return;
    };

    for line in lines.iter_mut() {
        let mut parts = line.as_bytes().split(|byte| *byte == b';');
        let pair = parts.next().unwrap_or_default();
        let attributes = parts
            .map(<[u8]>::trim_ascii)
            .filter(|text| !text.is_empty())
            .map(Vec::from)
            .collect();
        let mut cookie = SetCookie { pair, attributes };
        edit(&mut cookie);

        let mut fields = cookie.attributes;
        fields.insert(0, pair.into());
        if let Ok(mut edited) = HeaderValue::from_bytes(&fields.join(&b"; "[..])) {
            edited.set_sensitive(line.is_sensitive());
            *line = edited;
        }
    }
}

pub(crate) fn add_flags(headers: &mut HeaderMap, flags: &CookieFlags) {
    edit_each(headers, |cookie| {
        let is_excepted = flags
            .except
            .iter()
            .any(|name| name.as_bytes() == cookie.name());
        if is_excepted {
            return;
        }

        if flags.secure {
            cookie.set("Secure");
        }
        if flags.http_only {
            cookie.set("HttpOnly");
        }
        if let Some(rule) = flags.same_site {
            cookie.set(&format!("SameSite={rule}"));
        }
    });
}
