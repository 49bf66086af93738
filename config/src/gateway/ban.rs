//! Rules by which callers are banned.

use crate::{ErrorClass, ErrorCode, LimitMode, Rate, SourceLocation};
use ipnet::IpNet;
use serde::Serialize;
use std::{net::IpAddr, sync::Arc, time::Duration};

pub const BAN_DURATION_MAX: Duration = Duration::from_secs(30 * 86_400);

/// The rule name that logs and lists show for a ban that an operator has added.
pub const OPERATOR_BAN: &str = "operator";

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct BanRule {
    pub name: Arc<str>,
    pub count: Vec<BanCause>,
    pub after: Rate,
    #[serde(rename = "for", serialize_with = "super::serialize_duration")]
    pub duration: Duration,
    pub key: BanKeyKind,
    pub except: Vec<IpNet>,
    /// The routes that the ban rule applies to. Empty means all requests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<BanRoute>,
    pub mode: LimitMode,
    pub place: SourceLocation,
}

/// A pattern for the routes that a ban rule covers: a route id, or a prefix of ids followed by `*`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct BanRoute(pub Arc<str>);

impl BanRoute {
    /// Whether this pattern covers the route `id`. The id of a version or an operation is that of
    /// its route plus `@` or `:` and a name.
    pub fn covers(&self, id: &str) -> bool {
        match self.0.strip_suffix('*') {
            Some(beginning) => id.starts_with(beginning),
            None => id
                .strip_prefix(&*self.0)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['@', ':'])),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(untagged)]
pub enum BanCause {
    Status(u16),
    Code(ErrorCode),
}

impl BanCause {
    /// Returns `None` for a code that a ban rule cannot count. It can count all errors that the
    /// caller causes, except the refusal by a ban and errors for a request head that cannot be
    /// parsed.
    pub fn from_code(code: ErrorCode) -> Option<Self> {
        match code {
            ErrorCode::Banned
            | ErrorCode::HeadTooSlow
            | ErrorCode::HeadTooLarge
            | ErrorCode::UriTooLong => None,
            _ => (code.class() == ErrorClass::Caller).then_some(Self::Code(code)),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BanKeyKind {
    ClientIp,
    Client,
}

impl BanRule {
    /// Compares everything except the source location.
    pub fn eq_ignoring_place(&self, other: &Self) -> bool {
        *self
            == Self {
                place: self.place.clone(),
                ..other.clone()
            }
    }

    /// Whether a response with this status and shoal error code counts towards a ban under this
    /// rule.
    pub fn counts(&self, status: u16, code: Option<ErrorCode>) -> bool {
        self.count.iter().any(|cause| match cause {
            BanCause::Status(counted) => *counted == status,
            BanCause::Code(counted) => Some(*counted) == code,
        })
    }

    /// Whether the ban rule counts and refuses the requests from `address` to the route with this
    /// id.
    pub fn applies_to(&self, address: IpAddr, route: Option<&str>) -> bool {
        let has_route = self.routes.is_empty()
            || route.is_some_and(|id| self.routes.iter().any(|named| named.covers(id)));
        has_route
            && !self
                .except
                .iter()
                .any(|network| network.contains(&address.to_canonical()))
    }

    pub fn is_shadow(&self) -> bool {
        self.mode == LimitMode::Shadow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_can_count_every_error_of_a_caller_whose_request_was_read_except_a_ban() {
        let uncounted = ["E4081", "E4140", "E4294", "E4310"];

        for code in ErrorCode::all() {
            let is_counted = code.as_str().starts_with("E4") && !uncounted.contains(&code.as_str());
            assert_eq!(
                BanCause::from_code(code),
                is_counted.then_some(BanCause::Code(code)),
                "{code}"
            );
        }
    }
}
