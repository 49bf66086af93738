//! The entry for usage.

use super::{AdminPage, CLIENTS, CLUSTER, get};

const PARAMETERS: &[&str] = &["client", "route", "by", "since", "until", "month", "top", "order", "format", "limit", "cursor"];

pub(super) static PAGES: &[AdminPage] = &[AdminPage {
    path: "/v1/usage",
    read_roles: CLIENTS.read_roles,
    operations: &[get(
        "getUsage",
        "Requests, refusals, errors, bytes and cost of the whole cluster, by client, route or time.",
        |request, _| request.usage_report(),
    )
    .parameters(PARAMETERS)],
    ..CLUSTER
}];
