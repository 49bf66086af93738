//! Why the path of a request is refused.

use protocol::request_target::TargetError;

#[derive(Clone, Debug)]
pub enum PathRefusal {
    /// The request path cannot be normalised.
    Target(TargetError),
    /// The path has `%2F`, which the route does not allow.
    EncodedSlash,
    /// The path has a `;`, which the route does not allow.
    Semicolon,
    /// The path has a character that is escaped twice, as in `%252F`, which the route does not
    /// allow.
    DoubleEscape,
    /// The path cannot be normalised, and an external service judges the request by its path.
    /// Otherwise a `transparent` route, which passes paths on as they were sent, would accept it.
    Judged(TargetError),
    /// The path is ambiguous: an endpoint of a `transparent` route may interpret it as one to which
    /// another route or other rules apply. The string explains that to the operator.
    OtherReading(Box<str>),
    /// In one of the ways that an endpoint may interpret the path, a `..` escapes the prefix set by
    /// the route's rewrite or the service's base path.
    LeavesRoute,
    /// Endpoints may interpret the path in too many ways to check each of them.
    TooManyReadings,
}

impl PathRefusal {
    /// Returns the text that tells the caller why its path is refused. It reveals nothing about
    /// other routes.
    pub(super) fn detail(&self) -> &'static str {
        match self {
            Self::Target(error) | Self::Judged(error) => error.as_str(),
            Self::EncodedSlash => "the path contains an encoded slash",
            Self::Semicolon => "the path contains a semicolon",
            Self::DoubleEscape => TargetError::DoubleEncoding.as_str(),
            Self::OtherReading(_) | Self::LeavesRoute | Self::TooManyReadings => {
                "the path is ambiguous"
            }
        }
    }
}
