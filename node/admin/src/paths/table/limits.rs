//! The admin API paths for rate limits, quotas and concurrency limits.

use super::{AdminPath, LIST, NODE, PathScope, get, operations, post};
use api::limits::LimitKeyToReset;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/limits",
            operations: operations([get(
                "listLimits",
                "List limits and their counters.",
                |request, _| request.limits(),
            )
            .parameters(LIST)]),
            ..NODE
        },
        AdminPath {
            template: "/v1/limits/{name}/keys",
            operations: operations([get(
                "listRefused",
                "List a limit's most frequently rejected keys over the last few minutes.",
                |request, path| request.refused(&path[0]),
            )
            .parameters(&["top"])]),
            ..NODE
        },
        AdminPath {
            template: "/v1/limits/{name}/reset",
            operations: operations([post(
                "resetLimit",
                "Reset the usage of one limit key to zero.",
                |request, path| request.reset(&path[0]),
            )
            .body::<LimitKeyToReset>()]),
            ..NODE
        },
        AdminPath {
            template: "/v1/limits/status",
            alias: Some("/ratelimit/status"),
            operations: operations([get(
                "showUsage",
                "Get the cluster-wide usage of one limit key.",
                |request, _| request.usage(),
            )
            .parameters(&["limit", "key"])]),
            ..NODE
        },
        AdminPath {
            template: "/v1/accounts/{key}",
            scope: PathScope::Internal,
            operations: operations([get(
                "showAccount",
                "Get the recorded usage of a limit key that this node owns.",
                |request, path| request.account(&path[0]),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/limit-totals",
            operations: operations([get(
                "listLimitTotals",
                "Get only the counters of each limit in use.",
                |request, _| request.limit_totals(),
            )]),
            ..NODE
        },
    ]
}
