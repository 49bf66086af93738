//! The admin API paths for clients, their API keys, and users.

use super::{
    AdminPath, CLIENTS, GUARDED, LIST, NODE, ONCE, PathChanges, SOME, WAIT, delete, get,
    operations, patch, post,
};
use api::clients::{
    ClientChange, NewClient, NewPublicKeys,
    import::KeyImport,
    keys::{ApiKeyChange, ApiKeyRotation, NewApiKey, NewClientSecret, ShownApiKey},
    users::{NewUser, UserChange},
};
use config::AdminRole;

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/clients",
            operations: operations([
                get("listClients", "List clients.", |request, _| {
                    request.clients()
                })
                .parameters(&["search", "limit", "cursor"]),
                post("makeClient", "Create a client.", |request, _| {
                    request.create_client()
                })
                .parameters(WAIT)
                .body::<NewClient>()
                .status(201),
            ]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/clients/{name}",
            operations: operations([
                get("showClient", "Get a client.", |request, path| {
                    request.client(&path[0])
                }),
                patch("changeClient", "Update a client.", |request, path| {
                    request.change_client(&path[0])
                })
                .parameters(GUARDED)
                .body::<ClientChange>(),
                delete(
                    "revokeClient",
                    "Permanently revoke a client and all of its keys.",
                    |request, path| request.revoke_client(&path[0]),
                )
                .parameters(GUARDED),
            ]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/clients/{name}/limits",
            operations: operations([get(
                "listClientLimits",
                "List the limits that apply to a client or its keys.",
                |request, path| request.client_limits(&path[0]),
            )]),
            ..NODE
        },
        AdminPath {
            template: "/v1/clients/{name}/secret",
            read_roles: &[AdminRole::ClientAdmin],
            operations: operations([post(
                "renewSecret",
                "Create a client secret for obtaining tokens, creating the client if needed. The \
                 previous secret stays valid for a grace period.",
                |request, path| request.renew_secret(&path[0]),
            )
            .parameters(ONCE)
            .body::<NewClientSecret>()
            .status(201)]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/clients/{name}/public_keys",
            operations: operations([
                post(
                    "setPublicKeys",
                    "Set the public keys that verify a client's token requests, creating the \
                     client if needed.",
                    |request, path| request.set_public_keys(&path[0]),
                )
                .parameters(WAIT)
                .body::<NewPublicKeys>(),
                delete(
                    "removePublicKeys",
                    "Remove a client's public keys.",
                    |request, path| request.remove_public_keys(&path[0]),
                )
                .parameters(GUARDED),
            ]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/users",
            operations: operations([
                get("listUsers", "List users.", |request, _| request.users()).parameters(LIST),
                post("makeUser", "Create a user.", |request, _| {
                    request.create_user()
                })
                .parameters(WAIT)
                .body::<NewUser>()
                .status(201),
            ]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/users/{name}",
            operations: operations([
                get("showUser", "Get a user.", |request, path| {
                    request.user(&path[0])
                }),
                patch(
                    "changeUser",
                    "Update a user's password or permissions.",
                    |request, path| request.change_user(&path[0]),
                )
                .parameters(GUARDED)
                .body::<UserChange>(),
                delete(
                    "deleteUser",
                    "Permanently revoke a user, including all keys and tokens.",
                    |request, path| request.delete_user(&path[0]),
                )
                .parameters(GUARDED),
            ]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/login",
            read_roles: SOME,
            write_roles: SOME,
            operations: operations([post(
                "signIn",
                "Exchange a username and password for a token. The token is returned only once.",
                |request, _| request.sign_in(),
            )
            .parameters(WAIT)
            .status(201)]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/apikeys",
            alias: Some("/apikeys"),
            operations: operations([
                get(
                    "listApiKeys",
                    "List API keys, without their secrets.",
                    |request, _| request.api_keys(),
                )
                .parameters(&["client", "source", "limit", "cursor"]),
                post(
                    "makeApiKey",
                    "Create an API key. The full key is returned only once.",
                    |request, _| request.create_api_key(),
                )
                .parameters(ONCE)
                .body::<NewApiKey>()
                .status(201),
            ]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/apikeys/{id}",
            operations: operations([
                get("showApiKey", "Get an API key.", |request, path| {
                    request.api_key(&path[0])
                }),
                patch(
                    "changeApiKey",
                    "Update an API key's settings.",
                    |request, path| request.change_api_key(&path[0]),
                )
                .parameters(GUARDED)
                .body::<ApiKeyChange>(),
                delete(
                    "revokeApiKey",
                    "Permanently revoke an API key.",
                    |request, path| request.revoke_api_key(&path[0]),
                )
                .parameters(GUARDED),
            ]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/apikeys/{id}/rotate",
            read_roles: &[AdminRole::ClientAdmin],
            operations: operations([post(
                "rotateApiKey",
                "Rotate an API key. The old key stays valid for a grace period.",
                |request, path| request.rotate(&path[0]),
            )
            .parameters(ONCE)
            .body::<ApiKeyRotation>()
            .status(201)]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/apikeys/verify",
            write_roles: &[AdminRole::Viewer, AdminRole::ClientAdmin],
            changes: PathChanges::Nothing,
            operations: operations([post(
                "verifyApiKey",
                "Verify an API key and return its client.",
                |request, _| request.verify(),
            )
            .body::<ShownApiKey>()]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/apikeys/import",
            operations: operations([post(
                "importApiKeys",
                "Import API keys from another gateway, up to 500 per request.",
                |request, _| request.import_api_keys(),
            )
            .parameters(WAIT)
            .body::<KeyImport>()]),
            ..CLIENTS
        },
        AdminPath {
            template: "/v1/apikeys/import/check",
            changes: PathChanges::Nothing,
            operations: operations([post(
                "checkKeyImport",
                "Preview a key import without applying it.",
                |request, _| request.check_key_import(),
            )
            .body::<KeyImport>()]),
            ..CLIENTS
        },
    ]
}
