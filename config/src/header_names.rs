//! Parses and records the header names in a configuration, to determine which headers each route
//! may read or change.
//!
//! Every header name in a file goes through [`HeaderNameLog::parse`]; a test checks that no other
//! code in this crate parses one. A new configuration key therefore needs no registration: a header
//! that it names is recorded for the enclosing table, and for each route that refers to that table.
//! The request values that placeholders and expressions read, and all token claims and lookups that
//! are read, are recorded in the same way.

use crate::{
    SentValue, ValueTemplate, ValueTemplatePart,
    problem::{PatternError, codes},
};
use http::HeaderName;
use std::sync::Arc;

/// The distinct header names that a part of the configuration mentions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NamedHeaders(Option<Arc<NameLists>>);

#[derive(PartialEq, Eq, Debug)]
struct NameLists {
    headers: Vec<HeaderName>,
    sent: Option<Arc<[SentValue]>>,
    claims: Box<[ClaimRead]>,
    lookups: Box<[Arc<str>]>,
    lookup_reads: Box<[LookupRead]>,
}

/// A part of the lookups' results that is read, with all that is within it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LookupRead {
    /// The name of the lookup, and then those of fields, from the outside in. Empty for all lookups.
    pub path: Arc<[Box<str>]>,
    pub is_of_template: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ClaimRead {
    Named(Arc<str>),
    /// The caller's roles, from whichever claim holds them.
    Roles,
    All,
}

enum Named {
    Header(HeaderName),
    Sent(SentValue),
    Claim(ClaimRead),
    Lookup(Arc<str>),
    LookupRead(LookupRead),
}

/// Whether `pattern`, which is a header name or a prefix followed by `*`, includes the header
/// `name`. Both are in lower case. Many servers read any punctuation in a name as `-`, so
/// `x-internal-*` also includes `x_internal_role`.
pub fn covers_header(pattern: &str, name: &str) -> bool {
    let Some(start) = pattern.strip_suffix('*') else {
        return pattern == name;
    };

    let is_alike =
        |(own, other): (u8, u8)| own == other || own == b'-' && !other.is_ascii_alphanumeric();
    start.len() <= name.len() && start.bytes().zip(name.bytes()).all(is_alike)
}

impl NamedHeaders {
    pub fn contains(&self, name: &HeaderName) -> bool {
        self.0.as_ref().is_some_and(|lists| {
            lists
                .headers
                .iter()
                .any(|own| covers_header(own.as_str(), name.as_str()))
        })
    }

    pub fn claims(&self) -> &[ClaimRead] {
        self.0.as_ref().map_or(&[], |lists| &lists.claims)
    }

    /// Returns the names of the lookups whose results are read.
    pub fn lookups(&self) -> &[Arc<str>] {
        self.0.as_ref().map_or(&[], |lists| &lists.lookups)
    }

    pub fn lookup_reads(&self) -> &[LookupRead] {
        self.0.as_ref().map_or(&[], |lists| &lists.lookup_reads)
    }

    /// Returns the distinct headers, cookies and query parameters that placeholders read, or `None`
    /// if they read none.
    #[inline]
    pub fn sent_values(&self) -> Option<&Arc<[SentValue]>> {
        self.0.as_ref()?.sent.as_ref()
    }
}

/// The header names found while a configuration is read, in order. Those of one route, service or
/// other definition lie between a [`mark`](Self::mark) and that definition's end.
#[derive(Default)]
pub struct HeaderNameLog {
    named: Vec<Named>,
    /// Whether header names may have underscores. Kubernetes objects may use any name that HTTP
    /// allows.
    pub allows_underscores: bool,
}

#[derive(Clone, Copy)]
pub struct HeaderNameMark(usize);

impl HeaderNameLog {
    pub fn parse(&mut self, text: &str) -> Result<HeaderName, PatternError> {
        let all = 0..text.len();
        if text.contains('_') && !self.allows_underscores {
            let help = format!(
                "use `{}`; many servers treat `_` and `-` in header names as the same",
                text.replace('_', "-")
            );
            return Err(PatternError::new(
                codes::BAD_HEADER,
                all,
                format!("header name `{text}` contains an underscore"),
                help,
            ));
        }

        let name = HeaderName::from_bytes(text.as_bytes()).map_err(|_| {
            let help = "use only letters, digits and `-` in header names";
            PatternError::new(
                codes::BAD_HEADER,
                all,
                format!("invalid header name `{text}`"),
                help,
            )
        })?;

        Ok(self.implied(name))
    }

    /// Records and returns a header name that a configuration key implies without spelling it, such
    /// as a default.
    pub fn implied(&mut self, name: HeaderName) -> HeaderName {
        self.named.push(Named::Header(name.clone()));
        name
    }

    /// Records the request values, claims and lookups that the placeholders of a template read.
    pub fn read_by(&mut self, template: &ValueTemplate) {
        for part in &template.0 {
            self.read_by_part(part);
        }
    }

    pub fn read_by_part(&mut self, part: &ValueTemplatePart) {
        match part {
            ValueTemplatePart::Sent(sent) => self.read_of_request(sent),
            ValueTemplatePart::Claim(name) => self.read_claim(ClaimRead::Named(name.clone())),
            ValueTemplatePart::Lookup(field) => self.read_lookup(&field.lookup, &field.steps),
            _ => {}
        }
    }

    /// Records that a placeholder or an expression reads a lookup's value at `steps`.
    pub fn read_lookup(&mut self, name: &Arc<str>, steps: &[Box<str>]) {
        let path = std::iter::once(Box::from(&**name)).chain(steps.iter().cloned());
        self.named.push(Named::Lookup(name.clone()));
        self.named.push(Named::LookupRead(LookupRead {
            path: path.collect(),
            is_of_template: false,
        }));
    }

    /// Records the lookups that a body template names, and the paths of [`LookupRead`] that it reads.
    pub fn read_lookups_of_template(
        &mut self,
        names: impl Iterator<Item = Arc<str>>,
        paths: impl Iterator<Item = Arc<[Box<str>]>>,
    ) {
        self.named.extend(names.map(Named::Lookup));
        self.named.extend(paths.map(|path| {
            Named::LookupRead(LookupRead {
                path,
                is_of_template: true,
            })
        }));
    }

    pub fn read_claim(&mut self, claim: ClaimRead) {
        self.named.push(Named::Claim(claim));
    }

    pub fn read_of_request(&mut self, sent: &SentValue) {
        if let SentValue::Header(name) = sent {
            let _ = self.parse(name);
        }
        self.named.push(Named::Sent(sent.clone()));
    }

    /// Records the header names that another definition uses, such as a service, as also used by
    /// the definition being read.
    pub fn include(&mut self, names: &NamedHeaders) {
        let Some(lists) = &names.0 else { return };
        self.named
            .extend(lists.headers.iter().cloned().map(Named::Header));
        self.named.extend(
            lists
                .sent
                .iter()
                .flat_map(|sent| sent.iter())
                .cloned()
                .map(Named::Sent),
        );
        self.named
            .extend(lists.claims.iter().cloned().map(Named::Claim));
        self.named
            .extend(lists.lookups.iter().cloned().map(Named::Lookup));
        self.named
            .extend(lists.lookup_reads.iter().cloned().map(Named::LookupRead));
    }

    pub fn mark(&self) -> HeaderNameMark {
        HeaderNameMark(self.named.len())
    }

    pub fn since(&self, mark: HeaderNameMark) -> NamedHeaders {
        let mut names = Vec::new();
        let mut sent = Vec::new();
        let mut claims = std::collections::BTreeSet::new();
        let mut lookups = std::collections::BTreeSet::new();
        let mut lookup_reads = std::collections::BTreeSet::new();
        for named in &self.named[mark.0..] {
            match named {
                Named::Header(name) => names.push(name.clone()),
                Named::Sent(value) => sent.push(value.clone()),
                Named::Claim(claim) => claims.extend([claim.clone()]),
                Named::Lookup(name) => lookups.extend([name.clone()]),
                Named::LookupRead(read) => lookup_reads.extend([read.clone()]),
            }
        }

        sent.sort_unstable();
        sent.dedup();
        names.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
        names.dedup();
        let sent = (!sent.is_empty()).then(|| sent.into());

        // Most tables name none.
        let has_any = !names.is_empty()
            || sent.is_some()
            || !claims.is_empty()
            || !lookups.is_empty()
            || !lookup_reads.is_empty();
        NamedHeaders(has_any.then(|| {
            Arc::new(NameLists {
                headers: names,
                sent,
                claims: claims.into_iter().collect(),
                lookups: lookups.into_iter().collect(),
                lookup_reads: lookup_reads.into_iter().collect(),
            })
        }))
    }
}

/// The response headers that decide who may store, read or frame a page, besides those of CORS.
#[rustfmt::skip]
const PROTECTED_HEADERS: [&str; 9] = [
    "cache-control", "expires", "cdn-cache-control", "cloudflare-cdn-cache-control",
    "surrogate-control", "edge-control", "x-accel-expires", "content-security-policy",
    "x-frame-options",
];

/// Whether `[defaults]` leave this response header of shoal's own pages alone. For a prefix with `*`,
/// whether that holds for any of its headers.
pub fn is_protected_header(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with("access-control-")
        || PROTECTED_HEADERS
            .iter()
            .any(|own| covers_header(&name, own))
}
