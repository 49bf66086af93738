//! Why the path of a request is refused.

use crate::protocol::request_target::TargetError;

#[derive(Clone, Debug)]
pub enum PathRefusal {
    /// The request path cannot be normalised.
    Target(TargetError),
    EncodedSlash,
    Semicolon,
    DoubleEscape,
    /// The path has no normal form, which a transparent route needs if a service judges the path.
    Judged(TargetError),
    /// An endpoint of a transparent route may read the path in a way that other rules apply to. The string explains that to the operator.
    OtherReading(Box<str>),
    /// A `..` in one of the path's readings leads above what the route's rewrite or the service's base path leads to.
    LeavesRoute,
    TooManyReadings,
}

impl PathRefusal {
    /// Returns the reason for the caller, which is not told of other routes.
    pub(super) fn detail(&self) -> &'static str {
        match self {
            Self::Target(error) | Self::Judged(error) => error.as_str(),
            Self::EncodedSlash => "the path contains an encoded slash",
            Self::Semicolon => "the path contains a semicolon",
            Self::DoubleEscape => TargetError::DoubleEncoding.as_str(),
            Self::OtherReading(_) | Self::LeavesRoute | Self::TooManyReadings => "the path can be read in more than one way",
        }
    }
}
