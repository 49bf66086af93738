//! `shoal routes`: the routes of a configuration, with their operations and the gRPC methods
//! that they expose by JSON transcoding.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::AdminClient,
    error,
    offline::{Loaded, OfflineArgs},
    table::aligned,
};
use ::config::{Route, RouteAction, RouteId, RouteOperation};
use api::configuration::RouteDescription;
use live::{
    grpc_methods::GrpcMethods,
    snapshot::{LiveService, Snapshot},
};
use serde::Serialize;
use serde_json::{Value, json};
use std::{path::PathBuf, sync::Arc};
use transcoding::{MethodPath, Transcoder};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Configuration file, or a directory of documents. Default: ./shoal.toml.
    file: Option<PathBuf>,
    #[command(flatten)]
    offline: OfflineArgs,
    /// Print an OpenAPI document for this gRPC service.
    #[arg(long, value_name = "SERVICE")]
    openapi: Option<String>,
    /// Admin listener of a running node. Used only to list the routes that Kubernetes objects
    /// define.
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn routes(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    // No route depends on a secret.
    let offline = OfflineArgs {
        without_secrets: true,
        ..args.offline.clone()
    };
    let offline = offline.load(args.file.as_ref(), context, terminal)?;
    let plan = offline.dry_run(context, terminal)?;
    let snapshot = plan.snapshot();
    let gateway = &snapshot.gateway;

    if offline.what == Loaded::File && gateway.config.source == ::config::ConfigOrigin::Cluster {
        writeln!(
            terminal.err,
            "this node's routes are defined in cluster documents; run `shoal config export DIR` \
             and `shoal routes DIR`"
        )?;
    }

    let mut of_objects = Vec::new();
    if gateway.objects.is_some() && args.openapi.is_none() {
        match args
            .admin
            .fetch_all::<RouteDescription>("/v1/routes?search=k8s.&limit=500", context)
        {
            Ok(listed) => of_objects.extend(listed.iter().flat_map(for_object)),
            Err(error) => writeln!(
                terminal.err,
                "cannot list routes from Kubernetes objects (requires a running node): {}",
                error.message
            )?,
        }
    }

    if let Some(name) = &args.openapi {
        let document = openapi(snapshot, name)?;
        writeln!(terminal.out, "{document:#}")?;
        return Ok(Exit::Ok);
    }

    match args.output {
        OutputFormat::Text => write!(terminal.out, "{}", text(snapshot, &of_objects))?,
        OutputFormat::Json => writeln!(terminal.out, "{:#}", json(snapshot, &of_objects))?,
    }

    Ok(Exit::Ok)
}

/// Formats one line for each route, followed by one for each of its operations and each JSON
/// transcoding path of its services.
fn text(snapshot: &Snapshot, of_objects: &[ObjectRouteLine]) -> String {
    let mut rows = vec![["route", "match", "to"].map(str::to_string)];
    for live in &snapshot.routes {
        let route = &live.route;
        rows.push([
            route.id.to_string(),
            route.matcher.match_text.to_string(),
            target(route),
        ]);

        for (id, operation) in operations(route) {
            let described = operation.described();
            let by_type = described
                .checked_by_type()
                .map(|media_type| format!("{media_type}: only the content type is checked"));
            let gaps: Vec<_> = described
                .unchecked
                .iter()
                .map(|gap| format!("unchecked: {gap}"))
                .chain(by_type)
                .collect();

            rows.push([
                id.to_string(),
                format!("  {} {}", described.method, operation.path()),
                gaps.join("; "),
            ]);
        }

        for (name, inner) in body_operations(route) {
            rows.push([inner.id.to_string(), format!("  {name}"), target(inner)]);
        }

        for path in services(snapshot, route).flat_map(paths) {
            rows.push([
                String::new(),
                format!("  {} {}", path.http_method, path.path),
                path.method,
            ]);
        }
    }

    for route in of_objects {
        let [id, matcher, to, object] = [&route.id, &route.matcher, &route.to, &route.object]
            .map(|text| text.replace(char::is_control, " "));
        rows.push([id, matcher, format!("{to} ({object})")]);
    }

    aligned(&rows)
}

/// One match of a route that comes from a Kubernetes object. It has the fields that `-o json` has
/// for the routes of the file.
#[derive(Serialize)]
struct ObjectRouteLine {
    id: String,
    #[serde(rename = "match")]
    matcher: String,
    to: String,
    grpc: [(); 0],
    operations: [(); 0],
    object: String,
}

/// Returns a line for each match of a route that comes from a Kubernetes object, and none for other
/// routes.
fn for_object(route: &RouteDescription) -> Vec<ObjectRouteLine> {
    let Some(object) = &route.object else {
        return Vec::new();
    };

    let services = route
        .split
        .iter()
        .flatten()
        .map(|share| share.service.as_str())
        .chain(route.service.as_deref());

    let to = match (&route.closed, &route.redirect, &route.respond) {
        (Some(why), ..) => format!("closed: {why}"),
        (_, Some(redirect), _) => format!("redirect {}", redirect.status),
        (.., Some(respond)) => format!("respond {}", respond.status),
        _ => services.collect::<Vec<_>>().join(", "),
    };

    let line = |matcher: &String| ObjectRouteLine {
        id: route.id.clone(),
        matcher: matcher.clone(),
        to: to.clone(),
        grpc: [],
        operations: [],
        object: object.clone(),
    };

    route
        .matches
        .as_deref()
        .unwrap_or(std::slice::from_ref(&route.matcher))
        .iter()
        .map(line)
        .collect()
}

fn json(snapshot: &Snapshot, of_objects: &[ObjectRouteLine]) -> Value {
    let paths = |service: &Arc<LiveService>| {
        let paths = paths(service).into_iter().map(
            |path| json!({ "method": path.http_method, "path": path.path, "calls": path.method }),
        );
        paths.collect::<Vec<_>>()
    };

    let route = |route: &Route| {
        let calls: Vec<_> = services(snapshot, route).flat_map(paths).collect();
        let operations = operations(route).map(|(id, operation)| {
            let described = operation.described();
            let method = described.method.as_str();
            let by_type = described.checked_by_type().collect::<Vec<_>>();
            json!({
                "id": id,
                "method": method,
                "path": operation.path(),
                "unchecked": described.unchecked,
                "type_only": by_type,
            })
        });

        let of_bodies = body_operations(route)
            .map(|(name, inner)| json!({ "id": inner.id, "name": name, "to": target(inner) }));
        let operations: Vec<_> = operations.chain(of_bodies).collect();
        json!({
            "id": route.id,
            "match": route.matcher.match_text,
            "to": target(route),
            "grpc": calls,
            "operations": operations,
        })
    };

    snapshot
        .routes
        .iter()
        .map(|live| route(&live.route))
        .chain(of_objects.iter().map(|line| json!(line)))
        .collect()
}

fn body_operations(route: &Route) -> impl Iterator<Item = (&str, &Route)> {
    route
        .operation_routes()
        .iter()
        .filter_map(|inner| Some((&*inner.body_operation()?.name, &**inner)))
}

fn operations(route: &Route) -> impl Iterator<Item = (&RouteId, &RouteOperation)> {
    route
        .inner_routes()
        .filter_map(|inner| Some((&inner.id, inner.operation.as_deref()?)))
}

fn target(route: &Route) -> String {
    let sides = route
        .sides()
        .map(|service| service.name.as_str())
        .collect::<Vec<_>>()
        .join(", ");

    if let Some(enqueue) = &route.enqueue {
        let then = enqueue
            .queue
            .deliver
            .as_ref()
            .map_or(String::new(), |deliver| {
                format!(", then {}", deliver.service)
            });
        return match &route.action {
            RouteAction::Forward(_) if enqueue.is_on_request => {
                format!("{sides} or queue {}", enqueue.queue.name)
            }
            RouteAction::Forward(_) => format!("queue {}{then}", enqueue.queue.name),
            RouteAction::Redirect(_)
            | RouteAction::Respond(_)
            | RouteAction::Files
            | RouteAction::Account(_) => {
                format!("status of requests in queue {}", enqueue.queue.name)
            }
        };
    }

    let files = route
        .files
        .as_ref()
        .map(|files| format!("files {}", files.directory.display()));
    let action = match &route.action {
        RouteAction::Forward(_) => sides,
        RouteAction::Redirect(redirect) => format!("redirect {}", redirect.status),
        RouteAction::Respond(respond) => format!("respond {}", respond.status),
        RouteAction::Account(_) => "account".into(),
        RouteAction::Files => return files.unwrap_or_default(),
    };

    let action = route.fallbacks().iter().fold(action, |action, fallback| {
        format!("{action}, else {}", fallback.service.name)
    });
    let action = route.mirrors().iter().fold(action, |action, mirror| {
        format!("{action}; {} copied to {}", mirror.share, mirror.service)
    });
    let action = route.lookups().iter().fold(action, |action, lookup| {
        format!("{action}; looks up {} at {}", lookup.name, lookup.service)
    });
    files.map_or(action.clone(), |files| format!("{files}, then {action}"))
}

fn services<'s>(
    snapshot: &'s Snapshot,
    route: &'s Route,
) -> impl Iterator<Item = &'s Arc<LiveService>> {
    route
        .sides()
        .filter_map(|service| snapshot.service(&service.name))
}

fn transcoder(service: &LiveService) -> Option<Arc<Transcoder>> {
    service.methods.as_ref().and_then(GrpcMethods::transcoder)
}

fn paths(service: &Arc<LiveService>) -> Vec<MethodPath> {
    transcoder(service)
        .map(|transcoder| transcoder.paths())
        .unwrap_or_default()
}

fn openapi(snapshot: &Snapshot, name: &str) -> Result<Value, CliError> {
    let failed = |message: String, help: &str| CliError {
        exit: Exit::Failed,
        code: error::NO_SERVICE,
        message,
        help: Some(help.to_string()),
    };

    let service = snapshot
        .services
        .iter()
        .find(|live| live.service.name.as_str() == name);

    let service = service.ok_or_else(|| {
        failed(
            format!("service `{name}` not found"),
            "run `shoal routes` to list the routes and their services",
        )
    })?;
    let transcoder = transcoder(service);
    let help = "set `grpc` on the service; if it uses `reflection`, first run a node with a \
                `state_dir` so that it fetches and saves the service's methods";

    Ok(transcoder
        .ok_or_else(|| {
            failed(
                format!("no gRPC methods are known for service `{name}`"),
                help,
            )
        })?
        .openapi(name))
}
