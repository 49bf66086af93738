//! Why the path of a request is refused.

use crate::protocol::request_target::TargetError;

#[derive(Clone, Debug)]
pub enum PathRefusal {
    /// The request path cannot be normalised.
    Target(TargetError),
    EncodedSlash,
    Semicolon,
    DoubleEscape,
    /// The path cannot be normalised. Even a `transparent` route refuses such a path if an external
    /// service checks the request by its path.
    Judged(TargetError),
    /// The path is ambiguous: an endpoint of a `transparent` route may interpret it as one to which
    /// another route or other rules apply. The string explains that to the operator.
    OtherReading(Box<str>),
    /// In one of the ways that an endpoint may interpret the path, a `..` escapes the prefix set by
    /// the route's rewrite or the service's base path.
    LeavesRoute,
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
                "the path can be read in more than one way"
            }
        }
    }
}
