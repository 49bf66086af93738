//! The admin API paths for authentication providers, certificates, the tokens of operators, and the
//! audit log.

use super::{
    ADMINS, AdminPath, CLIENTS, GUARDED, LIST, NODE, ONCE, PathChanges, TOKENS, WAIT, delete, get,
    operations, post,
};
use api::auth::{CallerToForget, LogoutOrder, NewToken};
use config::AdminRole;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/auth",
            operations: operations([get(
                "listProviders",
                "List authentication providers and their issuers' keys.",
                |request, _| request.auth(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/auth/logout",
            operations: operations([post(
                "endSessions",
                "Terminate all of a user's browser sessions on all nodes.",
                |request, _| request.end_sessions(),
            )
            .parameters(WAIT)
            .body::<LogoutOrder>()]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/auth/forget",
            operations: operations([post(
                "forgetCaller",
                "Clear cached introspection results, decisions and exchanged tokens on all nodes.",
                |request, _| request.forget_caller(),
            )
            .parameters(WAIT)
            .body::<CallerToForget>()]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/certificates",
            operations: operations([get(
                "listCertificates",
                "List this node's certificates with their expiry dates and ACME order status.",
                |request, _| request.certificates(),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/certificates/{name}/renew",
            operations: operations([post(
                "renewCertificate",
                "Renew an ACME certificate as soon as the CA allows.",
                |request, path| request.renew_certificate(&path[0]),
            )
            .status(202)]),
            ..NODE
        },
        AdminPath {
            template: "/v1/conflicts",
            write_roles: &[AdminRole::Operator],
            changes: PathChanges::Node,
            operations: operations([get(
                "listConflicts",
                "List changes to clients and API keys that were overwritten by a concurrent \
                 change on another node.",
                |request, _| request.conflicts(),
            )]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/tokens",
            operations: operations([
                get(
                    "listTokens",
                    "List operator tokens, without their secrets.",
                    |request, _| request.tokens(),
                ),
                post(
                    "makeToken",
                    "Create an operator token. The token is returned only once.",
                    |request, _| request.create_token(),
                )
                .parameters(ONCE)
                .body::<NewToken>()
                .status(201),
            ]),
            ..TOKENS
        },
        AdminPath {
            template: "/v1/tokens/{id}",
            operations: operations([delete(
                "revokeToken",
                "Permanently revoke a token.",
                |request, path| request.revoke_token(&path[0]),
            )
            .parameters(GUARDED)]),
            ..TOKENS
        },
        AdminPath {
            template: "/v1/audit",
            operations: operations([get(
                "listAudit",
                "List audit log entries from all nodes, newest first.",
                |request, _| request.audit(),
            )
            .parameters(LIST)]),
            ..ADMINS
        },
    ]
}
