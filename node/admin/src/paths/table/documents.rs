//! The admin API paths for configuration documents, and for the routes, services and limits in
//! them.

use super::{
    AdminHandler, AdminOperation, AdminPath, CLUSTER, LIST, NODE, PathChanges, delete, get,
    operations, post,
};
use api::documents::{ChangeReport, Directory, DocumentFiles, PartSpec, RollbackTarget};
use config::AdminRole;
use documents::spec::PartKind::{Limit, Route, Service};
use http::Method;

const CHANGE: &[&str] = &[
    "message",
    "dry_run",
    "impact",
    "now",
    "allow_open",
    "accept_refusals",
    "skip",
    "if-match",
    "if-none-match",
];

const CONFIG: AdminPath = AdminPath {
    write_roles: &[AdminRole::ConfigAdmin],
    changes: PathChanges::Documents,
    ..NODE
};

fn put(
    id: &'static str,
    summary: &'static str,
    handler: AdminHandler<ChangeReport>,
) -> AdminOperation {
    AdminOperation::new(Method::PUT, id, summary, handler).parameters(CHANGE)
}

fn remove(
    id: &'static str,
    summary: &'static str,
    handler: AdminHandler<ChangeReport>,
) -> AdminOperation {
    delete(id, summary, handler).parameters(CHANGE)
}

pub(super) fn paths() -> Vec<AdminPath> {
    vec![
        AdminPath {
            template: "/v1/documents",
            operations: operations([get(
                "listDocuments",
                "List the cluster's configuration documents.",
                |request, _| request.list_documents(),
            )
            .parameters(LIST)]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/documents/{name}",
            operations: operations([
                get(
                    "showDocument",
                    "Get a document and its files.",
                    |request, path| request.show_document(&path[0]),
                ),
                put(
                    "applyDocument",
                    "Validate a configuration document, try it on a canary node, and roll it out \
                     to all nodes.",
                    |request, path| request.put_document(&path[0]),
                )
                .body::<DocumentFiles>()
                .with_document(),
                remove(
                    "removeDocument",
                    "Remove a configuration document, trying the removal on a canary node first.",
                    |request, path| request.delete_document(&path[0]),
                ),
            ]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/documents/{name}/diff",
            write_roles: &[AdminRole::Viewer],
            changes: PathChanges::Nothing,
            operations: operations([post(
                "diffDocument",
                "Preview a document's changes without applying them.",
                |request, path| request.diff_document(&path[0]),
            )
            .parameters(&["impact"])
            .body::<DocumentFiles>()
            .with_document()]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/documents/{name}/rollback",
            operations: operations([post(
                "rollBack",
                "Roll back to an earlier revision, without a canary trial.",
                |request, path| request.roll_back(&path[0]),
            )
            .parameters(CHANGE)
            .body::<RollbackTarget>()]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/documents/{name}/revisions",
            operations: operations([get(
                "listDocumentRevisions",
                "List a document's revisions, newest first.",
                |request, path| request.list_revisions(Some(&path[0])),
            )
            .parameters(LIST)]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/documents/{name}/revisions/{revision}",
            operations: operations([get(
                "showRevision",
                "Get a revision and its files.",
                |request, path| request.show_revision(&path[0], &path[1]),
            )]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/documents/{name}/revisions/{revision}/diff",
            operations: operations([get(
                "diffRevision",
                "Get the diff for a revision.",
                |request, path| request.diff_revision(&path[0], &path[1]),
            )]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/changes",
            operations: operations([post(
                "applyFolder",
                "Apply several configuration documents as one change, with a canary trial.",
                |request, _| request.apply_directory(),
            )
            .parameters(&[
                "message",
                "dry_run",
                "impact",
                "now",
                "allow_open",
                "accept_refusals",
                "skip",
            ])
            .body::<Directory>()
            .with_directory()]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/changes/diff",
            write_roles: &[AdminRole::Viewer],
            changes: PathChanges::Nothing,
            operations: operations([post(
                "diffFolder",
                "Preview the combined changes of several documents.",
                |request, _| request.diff_directory(),
            )
            .parameters(&["impact"])
            .body::<Directory>()
            .with_directory()]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/services",
            operations: operations([get(
                "listServices",
                "List services and their number of failing endpoints on this node.",
                |request, _| request.services(),
            )
            .parameters(&["search", "names", "limit", "cursor"])]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/revisions",
            operations: operations([get(
                "listRevisions",
                "List the revisions of all documents, newest first.",
                |request, _| request.list_revisions(None),
            )
            .parameters(LIST)]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/config/conflicts",
            operations: operations([get(
                "listConfigConflicts",
                "List document changes that are not in effect, and what each member is serving.",
                |request, _| request.config_conflicts(),
            )]),
            ..CLUSTER
        },
        AdminPath {
            template: "/v1/routes/{id}",
            alias: Some("/routes/{id}"),
            operations: operations([
                get("showRoute", "Get a route.", |request, path| {
                    request.show_part(Route, &path[0])
                }),
                put("putRoute", "Create or replace a route.", |request, path| {
                    request.put_part(Route, &path[0])
                })
                .body::<PartSpec>(),
                remove(
                    "deleteRoute",
                    "Delete a route that was created with PUT.",
                    |request, path| request.delete_part(Route, &path[0]),
                ),
            ]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/services/{name}",
            operations: operations([
                get("showService", "Get a service.", |request, path| {
                    request.show_part(Service, &path[0])
                }),
                put(
                    "putService",
                    "Create or replace a service.",
                    |request, path| request.put_part(Service, &path[0]),
                )
                .body::<PartSpec>(),
                remove(
                    "deleteService",
                    "Delete a service that was created with PUT.",
                    |request, path| request.delete_part(Service, &path[0]),
                ),
            ]),
            ..CONFIG
        },
        AdminPath {
            template: "/v1/limits/{name}",
            operations: operations([
                get("showLimit", "Get a named limit.", |request, path| {
                    request.show_part(Limit, &path[0])
                }),
                put(
                    "putLimit",
                    "Create or replace a named limit.",
                    |request, path| request.put_part(Limit, &path[0]),
                )
                .body::<PartSpec>(),
                remove(
                    "deleteLimit",
                    "Delete a limit that was created with PUT.",
                    |request, path| request.delete_part(Limit, &path[0]),
                ),
            ]),
            ..CONFIG
        },
    ]
}
