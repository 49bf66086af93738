//! The OpenAPI 3.0.3 document of the admin API. Paths, methods and roles come from `table`;
//! schemas are derived from the types in `api`, and parameters are described here.

use super::table::{AdminOperation, AdminPath, BodyKind, PathScope, SchemaOf, paths};
use crate::exchange::{
    query::PageRequest,
    reply::AdminResult,
    request::{AdminRequest, is_read},
};
use api::ErrorReply;
use config::AdminRole;
use schemars::{Schema, SchemaGenerator, generate::SchemaSettings, transform::RecursiveTransform};
use serde_json::{Map, Value, json};
use strum::VariantNames;
use usage::Column;

impl AdminRequest<'_> {
    pub(crate) fn openapi(self) -> AdminResult<Value> {
        self.query.expect_empty()?;
        Ok(self.tagged(&document()))
    }
}

pub fn document() -> Value {
    let documented =
        paths().filter(|path| ![PathScope::Internal, PathScope::Browser].contains(&path.scope));

    // Generators of clients refuse some of the defaults.
    let settings =
        SchemaSettings::openapi3().with_transform(RecursiveTransform(|schema: &mut Schema| {
            _ = schema.remove("default")
        }));
    let mut types = Types {
        of_requests: settings.clone().for_deserialize().into_generator(),
        of_replies: settings.for_serialize().into_generator(),
    };
    let paths: Map<String, Value> = documented
        .map(|path| (path.template.replace('*', ""), operations(path, &mut types)))
        .collect();
    let error = types.of_replies.subschema_for::<ErrorReply>();
    let mut schemas = types.of_replies.take_definitions(true);

    // For a type that is both, what a request may leave out holds.
    schemas.extend(types.of_requests.take_definitions(true));

    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "shoal admin",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Every node serves this API and can query the other members. \
                            Clients and API keys are replicated to all nodes.",
            "license": { "name": "Apache-2.0" },
        },
        "servers": [{ "url": "http://127.0.0.1:9901" }],
        "security": [{ "token": [] }, { "password": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer" },
                "password": { "type": "http", "scheme": "basic" },
            },
            "schemas": schemas,
            "responses": {
                "problem": {
                    "description": "Error response. Run `shoal error CODE` for details.",
                    "content": { "application/problem+json": { "schema": error } },
                },
            },
        },
    })
}

/// Collects the schemas of the admin API's request and response types for its OpenAPI document.
struct Types {
    of_requests: SchemaGenerator,
    of_replies: SchemaGenerator,
}

/// Generates the schema of a type in the form of OpenAPI 3.0.
fn schema(of: SchemaOf, generator: &mut SchemaGenerator) -> Schema {
    let mut schema = of(generator);
    for transform in generator.transforms_mut() {
        transform.transform(&mut schema);
    }
    schema
}

fn operations(path: &AdminPath, types: &mut Types) -> Value {
    let operations = path.operations.iter();
    operations
        .map(|operation| {
            (
                operation.method.as_str().to_ascii_lowercase(),
                operation_json(path, operation, types),
            )
        })
        .collect()
}

fn operation_json(path: &AdminPath, operation: &AdminOperation, types: &mut Types) -> Value {
    let in_path = path
        .template
        .split('/')
        .filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let in_path = in_path.map(|name| {
        json!({
            "name": name.trim_start_matches('*'),
            "in": "path",
            "required": true,
            "schema": { "type": "string", "minLength": 1 },
        })
    });

    let parameters: Vec<Value> = in_path
        .chain(
            operation
                .parameters
                .iter()
                .map(|name| parameter(name, operation)),
        )
        .collect();

    let media = operation.media_type;
    let reply = schema(operation.reply, &mut types.of_replies);
    let mut shown = json!({
        "operationId": operation.id,
        "summary": operation.summary,
        "parameters": parameters,
        "responses": {
            operation.status.to_string(): {
                "description": "Success.",
                "content": { media: { "schema": reply } },
            },
            "default": { "$ref": "#/components/responses/problem" },
        },
    });

    if let Some(reference) = operation
        .body
        .map(|body| schema(body, &mut types.of_requests).to_value())
    {
        shown["requestBody"] =
            json!({ "required": true, "content": { "application/json": { "schema": reference } } });
    }

    if operation.body_kind == BodyKind::Document {
        shown["requestBody"]["content"]["application/toml"] =
            json!({ "schema": { "type": "string" } });
    }

    if operation.parameters.contains(&"dry_run") {
        let answer =
            |says: &str| json!({ "description": says, "content": { media: { "schema": reply } } });
        shown["responses"]["201"] = answer("Created and active on all members.");
        shown["responses"]["202"] = answer(
            "Stored. `missing` and `serving_files` list the members that are not serving the \
             change.",
        );
    }

    if operation.parameters.contains(&"idempotency-key") {
        shown["responses"]["200"] = json!({
            "description": "A request with this idempotency key was already processed.",
            "content": { media: { "schema": reply } },
        });
    }

    if operation.parameters.contains(&"format") {
        shown["responses"]["200"]["content"]["text/csv"] =
            json!({ "schema": { "type": "string" } });
    }

    if path.scope == PathScope::Health {
        shown["responses"]["503"] = json!({
            "description": "The health check failed.",
            "content": { media: { "schema": reply } },
        });
        shown["security"] = json!([]);
    } else {
        let roles = if is_read(&operation.method) {
            path.read_roles
        } else {
            path.write_roles
        };

        shown["x-roles"] = json!(
            roles
                .iter()
                .chain([&AdminRole::Admin])
                .map(|role| role.as_str())
                .collect::<Vec<_>>()
        );
    }

    if operation.parameters.contains(&"wait") {
        shown["responses"]["202"] = json!({
            "description": "Applied on this node. `held_by.missing` lists the members that have \
                            not confirmed the change yet.",
            "content": { media: { "schema": reply } },
        });
    }

    shown
}

fn parameter(name: &str, operation: &AdminOperation) -> Value {
    let (place, schema, says) = match name {
        "limit" if operation.parameters.contains(&"key") => (
            "query",
            json!({ "type": "string" }),
            "The name of the limit.",
        ),
        "limit" => (
            "query",
            json!({ "type": "integer", "minimum": 1, "maximum": PageRequest::LIMIT_MAX }),
            "Maximum number of items to return.",
        ),
        "cursor" => (
            "query",
            json!({ "type": "string" }),
            "The `next` value from the previous page.",
        ),
        "top" => (
            "query",
            json!({ "type": "integer", "minimum": 1 }),
            "Number of top entries to return.",
        ),
        "depth" => (
            "query",
            json!({ "type": "integer", "minimum": 0 }),
            "Maximum depth of the tree, counted from the actor in `under` or the root.",
        ),
        "under" => (
            "query",
            json!({ "type": "string" }),
            "Return only this actor and its descendants.",
        ),
        "kind" => ("query", json!({ "type": "string" }), "Filter by kind."),
        "client" => ("query", json!({ "type": "string" }), "Filter by client."),
        "source" => (
            "query",
            json!({ "type": "string" }),
            "Return only keys imported from this source.",
        ),
        "key" => (
            "query",
            json!({ "type": "array", "items": { "type": "string" } }),
            "One value for each part of the limit's key.",
        ),
        "id" => (
            "query",
            json!({ "type": "string" }),
            "A request id or a trace id.",
        ),
        "route" => ("query", json!({ "type": "string" }), "Filter by route."),
        "listener" => (
            "query",
            json!({ "type": "string" }),
            "Return only requests and failed connections on this listener.",
        ),
        "provider" => (
            "query",
            json!({ "type": "string" }),
            "Return only requests whose credentials this provider rejected.",
        ),
        "status" => (
            "query",
            json!({ "type": "string", "example": "5xx" }),
            "Filter by status code or status class.",
        ),
        "endpoint" => (
            "query",
            json!({ "type": "string" }),
            "Return only requests that were attempted on this upstream endpoint.",
        ),
        "reason" => (
            "query",
            json!({ "type": "string" }),
            "Filter by error code or attempt outcome.",
        ),
        "node" => (
            "query",
            json!({ "type": "string" }),
            "Return only events reported by or about this node.",
        ),
        "since" => (
            "query",
            json!({ "type": "string", "example": "10m" }),
            "Return only entries no older than this.",
        ),
        "until" => (
            "query",
            json!({ "type": "string", "example": "2026-12-01" }),
            "Return only entries before this date or time.",
        ),
        "month" => (
            "query",
            json!({ "type": "string", "example": "2026-11" }),
            "A calendar month in UTC: YYYY-MM, `this` (current month) or `last` (previous month).",
        ),
        "by" => (
            "query",
            json!({ "type": "string", "example": "client,day" }),
            "Fields to group by: client, route, version, and one of minute, hour, day or month.",
        ),
        "order" => (
            "query",
            json!({ "type": "string", "enum": Column::VARIANTS }),
            "The column that `top` sorts by.",
        ),
        "names" => (
            "query",
            json!({ "type": "string", "example": "orders,stock" }),
            "Filter by a comma-separated list of up to 100 names.",
        ),
        "minutes" => (
            "query",
            json!({ "type": "integer", "minimum": 1, "maximum": 60, "default": 30 }),
            "Number of recent minutes to include.",
        ),
        "search" => (
            "query",
            json!({ "type": "string" }),
            "Filter by a case-insensitive substring of the name. Results are sorted by name.",
        ),
        "service" => (
            "query",
            json!({ "type": "string" }),
            "Filter by target service.",
        ),
        "text" => (
            "query",
            json!({ "type": "boolean" }),
            "Include the output of `shoal explain` in the `text` field.",
        ),
        "format" => (
            "query",
            json!({ "type": "string", "enum": ["json", "csv"] }),
            "Response format. With `csv`, the `Link` header points to the next page.",
        ),
        "after" => (
            "query",
            json!({ "type": "string" }),
            "Return only requests that completed after this time.",
        ),
        "wait" => (
            "query",
            json!({ "type": "string", "enum": ["region", "cluster"] }),
            "Respond only after the change is replicated to this node's region or to the whole \
             cluster.",
        ),
        "timeout" => (
            "query",
            json!({ "type": "string", "example": "5s" }),
            "How long to wait for replication.",
        ),
        "message" => (
            "query",
            json!({ "type": "string" }),
            "Reason for the change, recorded in the history.",
        ),
        "dry_run" => (
            "query",
            json!({ "type": "boolean" }),
            "Validate the change and report its effects without applying it.",
        ),
        "impact" => (
            "query",
            json!({ "type": "boolean" }),
            "In a dry run, also report the impact on recent requests.",
        ),
        "now" => (
            "query",
            json!({ "type": "boolean" }),
            "Apply immediately, without a canary trial.",
        ),
        "allow_open" => (
            "query",
            json!({ "type": "boolean" }),
            "Allow the change even if it opens protected routes to all callers.",
        ),
        "accept_refusals" => (
            "query",
            json!({ "type": "boolean" }),
            "Do not fail the canary trial if the change rejects more requests than predicted \
             (4xx responses other than 404).",
        ),
        "skip" => (
            "query",
            json!({ "type": "array", "items": { "type": "string" } }),
            "Apply the change even if these members fail to validate it.",
        ),
        "if-none-match" => (
            "header",
            json!({ "type": "string" }),
            "With `*`, the request fails if the object already exists.",
        ),
        "if-match" => (
            "header",
            json!({ "type": "string" }),
            "Apply the change only if the object's current `ETag` matches this value.",
        ),
        _ => (
            "header",
            json!({ "type": "string", "minLength": 1, "maxLength": 255 }),
            "Repeating a request with the same value returns the original result.",
        ),
    };

    json!({ "name": name, "in": place, "schema": schema, "description": says })
}
