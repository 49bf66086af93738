//! Compares what a test expects with what would become of its request.

use config::{Expectations, ExpectedHeader, RouteId, ServiceName, covers_header};
use http::{HeaderMap, HeaderName};
use std::{fmt, sync::Arc};

/// The headers that steps after those of a test may change.
const NEGOTIATED: [&str; 7] = [
    "accept-encoding",
    "range",
    "if-range",
    "if-match",
    "if-none-match",
    "if-modified-since",
    "if-unmodified-since",
];

pub(super) struct Outcome {
    /// The route, and then its version and its operation.
    pub(super) routes: Vec<RouteId>,
    /// The enforced limits that count the request, sorted.
    pub(super) limits: Vec<Arc<str>>,
    /// The headers in which a real caller might have the credential that the test assumes.
    pub(super) left_out: Vec<HeaderName>,
    pub(super) ending: Ending,
}

pub(super) enum Ending {
    Forwarded(Sent),
    /// The caller gets this status, and the service the request later.
    Queued(u16, Sent),
    Answered {
        status: u16,
        /// What follows the status in a message.
        about: String,
        location: Option<String>,
    },
    /// The caller gets this, whose status is not known.
    Unforwarded(&'static str),
    Undecided(String),
}

/// The request that a service gets. `Err` says why a part is not known.
pub(super) struct Sent {
    pub(super) service: ServiceName,
    pub(super) path: Result<String, &'static str>,
    pub(super) headers: Result<HeaderMap, &'static str>,
}

pub(super) enum Unmet {
    /// What was expected, and what was got.
    Failed(String),
    Undecided(String),
}

/// Returns the first expectation that is not met.
pub(super) fn check(expected: &Expectations, outcome: &Outcome) -> Result<(), Unmet> {
    let ending = &outcome.ending;
    let (status, location, sent) = match ending {
        Ending::Undecided(why) => return Err(Unmet::Undecided(why.clone())),
        Ending::Unforwarded(what) if expected.status.is_some() => {
            let why = format!("the caller gets {what}; expect `forwarded = false` or a `route`");
            return Err(Unmet::Undecided(why));
        }
        Ending::Unforwarded(_) => (None, None, None),
        Ending::Answered {
            status, location, ..
        } => (Some(*status), location.as_deref(), None),
        Ending::Queued(status, sent) => (Some(*status), None, Some(sent)),
        Ending::Forwarded(sent) => (None, None, Some(sent)),
    };

    let got = || match outcome.routes.last() {
        Some(route) => format!("{ending} by route `{route}`"),
        None => ending.to_string(),
    };
    if let Some(wanted) = expected.status {
        let got = || match ending {
            Ending::Forwarded(_) => got() + "; only `forwarded = true` can expect that",
            _ => got(),
        };
        require(status == Some(wanted), format_args!("status {wanted}"), got)?;
    }
    if let Some(wanted) = expected.is_forwarded {
        let what = if wanted { "forwarded" } else { "not forwarded" };
        require(sent.is_some() == wanted, what, got)?;
    }
    if let Some(wanted) = &expected.location {
        require(
            location == Some(wanted),
            format_args!("a redirect to {wanted}"),
            got,
        )?;
    }
    if let Some(wanted) = &expected.route {
        let is_taken = outcome.routes.iter().any(|id| id.as_str() == &**wanted);
        require(is_taken, format_args!("route `{wanted}`"), got)?;
    }

    let is_about_sent =
        !expected.services.is_empty() || expected.path.is_some() || !expected.headers.is_empty();
    require(sent.is_some() || !is_about_sent, "forwarded", got)?;
    sent.map_or(Ok(()), |sent| check_sent(expected, sent, &outcome.left_out))?;

    let Some(wanted) = &expected.limits else {
        return Ok(());
    };
    require(
        *wanted == outcome.limits,
        format_args!("limits {wanted:?}"),
        || format!("{:?}", outcome.limits),
    )
}

fn check_sent(expected: &Expectations, sent: &Sent, left_out: &[HeaderName]) -> Result<(), Unmet> {
    let undecided = |why: &&str| Unmet::Undecided(why.to_string());

    let (services, service) = (&expected.services, sent.service.as_str());
    require(
        services.is_empty() || services.iter().any(|name| **name == *service),
        format_args!("service `{}`", services.join("` or `")),
        || format!("`{service}`"),
    )?;

    if let Some(wanted) = &expected.path {
        let path = sent.path.as_ref().map_err(undecided)?;
        require(**path == **wanted, format_args!("path {wanted:?}"), || {
            format!("{path:?}")
        })?;
    }

    for (name, wanted) in &expected.headers {
        let headers = sent.headers.as_ref().map_err(undecided)?;
        let is_unknown = |other: &&HeaderName| {
            covers_header(name.as_str(), other.as_str()) && !headers.contains_key(*other)
        };
        if let Some(other) = left_out.iter().find(is_unknown) {
            let why = format!("`as` adds no header, so give `{other}` a value in `headers`");
            return Err(Unmet::Undecided(why));
        }

        check_header(name, wanted, headers)?;
    }
    Ok(())
}

fn check_header(name: &HeaderName, wanted: &ExpectedHeader, all: &HeaderMap) -> Result<(), Unmet> {
    let is_meant = |other: &str| covers_header(name.as_str(), other);
    if let Some(other) = NEGOTIATED.into_iter().find(|it| is_meant(it)) {
        let why = format!("header `{other}` depends on the cache and on edits of the response");
        return Err(Unmet::Undecided(why));
    }

    let lines = all.iter().filter(|(other, _)| is_meant(other.as_str()));
    let lines = Vec::from_iter(lines.map(|(_, value)| value));
    let is_secret = lines.iter().any(|value| value.is_sensitive());
    let is_sent = !lines.is_empty();
    let value = Vec::from_iter(lines.into_iter().map(super::header_text)).join(", ");
    let got = || match (is_sent, is_secret) {
        (false, _) => "none".into(),
        (true, true) => "a secret value".into(),
        (true, false) => format!("{value:?}"),
    };

    match wanted {
        ExpectedHeader::Absent => require(!is_sent, format_args!("no header `{name}`"), got),
        ExpectedHeader::Present => require(is_sent, format_args!("header `{name}`"), got),
        // Comparing it would let a test's author guess it.
        ExpectedHeader::Value(_) if is_secret => Err(Unmet::Undecided(format!(
            "the value of header `{name}` is secret; expect `true` or `false`"
        ))),
        ExpectedHeader::Value(wanted) => {
            let is_met = is_sent && *value == **wanted;
            require(is_met, format_args!("header `{name}` {wanted:?}"), got)
        }
    }
}

fn require(is_met: bool, wanted: impl fmt::Display, got: impl Fn() -> String) -> Result<(), Unmet> {
    if is_met {
        return Ok(());
    }
    Err(Unmet::Failed(format!("expected {wanted}, got {}", got())))
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forwarded(sent) => write!(f, "forwarded to `{}`", sent.service),
            Self::Queued(status, sent) => write!(f, "{status}, queued for `{}`", sent.service),
            Self::Answered { status, about, .. } => write!(f, "{status}{about}"),
            Self::Unforwarded(what) => f.write_str(what),
            Self::Undecided(why) => f.write_str(why),
        }
    }
}
