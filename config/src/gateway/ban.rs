//! Rules by which callers are banned.

use crate::{LimitMode, Rate, SourceLocation};
use ipnet::IpNet;
use serde::Serialize;
use std::{net::IpAddr, sync::Arc, time::Duration};

pub const BAN_DURATION_MAX: Duration = Duration::from_secs(30 * 86_400);

/// The rule name that logs and lists show for a ban that an operator has added.
pub const OPERATOR_BAN: &str = "operator";

/// The error codes that a ban rule can count: all that the caller causes, except the refusal by a ban and errors for a request head that
/// cannot be parsed.
pub const COUNTED_CODES: [&str; 62] = [
    "E4000", "E4001", "E4002", "E4003", "E4004", "E4005", "E4006", "E4007", "E4008", "E4010", "E4011", "E4012", "E4013", "E4014", "E4015",
    "E4016", "E4017", "E4030", "E4031", "E4032", "E4033", "E4034", "E4035", "E4036", "E4037", "E4038", "E4039", "E4040", "E4041", "E4042",
    "E4043", "E4044", "E4045", "E4046", "E4047", "E4048", "E4050", "E4051", "E4052", "E4053", "E4080", "E4082", "E4090", "E4100", "E4120",
    "E4130", "E4150", "E4151", "E4152", "E4160", "E4210", "E4220", "E4290", "E4291", "E4292", "E4293", "E4300", "E4301", "E4302", "E4303",
    "E4304", "E4990",
];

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
    /// Whether this pattern covers the route `id`. The id of a version or an operation is that of its route plus `@` or `:` and a name.
    pub fn covers(&self, id: &str) -> bool {
        match self.0.strip_suffix('*') {
            Some(beginning) => id.starts_with(beginning),
            None => id.strip_prefix(&*self.0).is_some_and(|rest| rest.is_empty() || rest.starts_with(['@', ':'])),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(untagged)]
pub enum BanCause {
    Status(u16),
    Code(&'static str),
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
        *self == Self { place: self.place.clone(), ..other.clone() }
    }

    /// Whether a response with this status and shoal error code counts towards a ban under this rule.
    pub fn counts(&self, status: u16, code: Option<&str>) -> bool {
        self.count.iter().any(|cause| match cause {
            BanCause::Status(counted) => *counted == status,
            BanCause::Code(counted) => Some(*counted) == code,
        })
    }

    /// Whether the ban rule counts and refuses the requests from `address` to the route with this id.
    pub fn applies_to(&self, address: IpAddr, route: Option<&str>) -> bool {
        let has_route = self.routes.is_empty() || route.is_some_and(|id| self.routes.iter().any(|named| named.covers(id)));
        has_route && !self.except.iter().any(|network| network.contains(&address.to_canonical()))
    }

    pub fn is_shadow(&self) -> bool {
        self.mode == LimitMode::Shadow
    }
}
