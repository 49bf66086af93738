//! Reports routes that would be open to more callers than the file says: at a listener that they do
//! not name, or as a way around another route.

use super::{ConfigDefinitions, overlap::RouteDraft, span_of};
use crate::{
    bypass::{
        self,
        entrances::{Entrances, serves_all_routes},
    },
    file::{ConfigReader, defaults::DefaultsTable},
};
use config::{
    AccessKey, ClientAuth, ListenerConfig, NodeConfig, Route, RoutingTable, problem::codes,
    source_text::Span,
};
use std::{
    cell::LazyCell,
    collections::{HashMap, HashSet},
    sync::Arc,
};
use toml::de::DeTable;

pub(super) fn check(
    routes: &RoutingTable,
    drafts: &[RouteDraft],
    defaults: Option<&DefaultsTable>,
    known: &ConfigDefinitions,
    node: &NodeConfig,
    r: &mut ConfigReader<'_>,
) {
    let spans = LazyCell::new(|| {
        let first_matches = drafts.iter().rev();
        first_matches
            .map(|draft| (&draft.id, draft.at))
            .collect::<HashMap<_, _>>()
    });
    let span_of = |route: &Route| spans.get(&route.id).copied();

    report_unnamed_listeners(routes, known, node, span_of, r);

    // A route with errors is missing, and it may be the one that closes a way. One of a closed
    // document still has its place.
    r.drop_closed_problems();
    if r.problems.errors() == 0 {
        report_bypasses(routes, defaults, known, span_of, r);
    }
}

fn report_unnamed_listeners(
    routes: &RoutingTable,
    known: &ConfigDefinitions,
    node: &NodeConfig,
    span_of: impl Fn(&Route) -> Option<Span>,
    r: &mut ConfigReader<'_>,
) {
    let all = known.listeners.values().map(Arc::as_ref);

    // A listener that redirects serves the requests that have reached a trusted proxy by https.
    let serves_proxies =
        |it: &ListenerConfig| it.redirect.is_some() && !node.trusted_proxies.is_empty();
    let general: Vec<_> = all
        .filter(|it| serves_all_routes(it, routes) || serves_proxies(it))
        .collect();
    let Some(strictest) = general.iter().rev().max_by_key(|it| strictness(it)) else {
        return;
    };
    let Some(other) = general.iter().find(|it| admits_others(it, strictest)) else {
        return;
    };

    // One line in `[defaults]` corrects all routes, so each file is reported once.
    let mut files = HashSet::new();
    for route in routes.iter().filter(|route| !route.written.any_listen) {
        if r.closing.routes.contains(&route.id) {
            continue;
        }
        let Some(at) = span_of(route).filter(|at| files.insert(at.file)) else {
            continue;
        };

        let message = format!(
            "listeners `{}` and `{}` differ in their client certificates, and route `{}` does not \
             say which of them serve it",
            strictest.name, other.name, route.id
        );
        let help = format!(
            "add `listen = [\"{}\"]` to [defaults] or to each route; `listen = []` means all \
             listeners",
            strictest.name
        );
        r.problems
            .error(codes::UNNAMED_LISTENERS, at, message)
            .help(help);
    }
}

fn client_auth(listener: &ListenerConfig) -> ClientAuth {
    listener
        .tls
        .as_ref()
        .map_or(ClientAuth::None, |tls| tls.client_auth)
}

fn strictness(listener: &ListenerConfig) -> (bool, bool) {
    (
        client_auth(listener) == ClientAuth::Required,
        listener.asks_for_certificates(),
    )
}

/// Whether a listener admits a caller or a certificate that `strictest` refuses.
fn admits_others(listener: &ListenerConfig, strictest: &ListenerConfig) -> bool {
    let [own, trusted] = [listener, strictest]
        .map(|it| it.tls.as_ref().map(|tls| (&tls.client_ca, &tls.client_crl)));
    let needs_none = client_auth(strictest) == ClientAuth::Required
        && client_auth(listener) != ClientAuth::Required;

    needs_none || listener.asks_for_certificates() && own != trusted
}

fn report_bypasses(
    routes: &RoutingTable,
    defaults: Option<&DefaultsTable>,
    known: &ConfigDefinitions,
    span_of: impl Fn(&Route) -> Option<Span>,
    r: &mut ConfigReader<'_>,
) {
    let entrances = Entrances::new(routes, known.listeners.values());
    let service_named = |name: &str| known.services.get(name)?.value.as_ref();

    for found in bypass::find(&entrances, service_named) {
        let Some(at) = span_of(found.open) else {
            continue;
        };

        let open = title(found.open);
        let message = match found.protected {
            Some(protected) => format!(
                "{open} lets callers around the protection of {}, because both reach the same place",
                title(protected)
            ),
            None => format!(
                "too many routes overlap to tell whether {open} lets callers around a protected one"
            ),
        };
        let lines: Vec<_> = found
            .keys
            .iter()
            .map(|key| present_line(found.open, key, defaults, r))
            .collect();
        let narrower = if found.open.is_tunnel() {
            ""
        } else {
            ", or close those paths by a narrower route"
        };
        let help = format!(
            "protect {open} in the same way{narrower}, or add {} to it if that is meant",
            lines.join(" and ")
        );

        let problem = r.problems.error(codes::BYPASSED_ROUTE, at, message);
        problem.help(help);
        if let Some(protected_at) = found.protected.and_then(&span_of) {
            problem.also(protected_at);
        }
    }
}

/// Returns the line that writes a key with the value that the route has without it.
fn present_line(
    route: &Route,
    key: AccessKey,
    defaults: Option<&DefaultsTable>,
    r: &ConfigReader<'_>,
) -> String {
    let name: &str = key.into();
    let text = |at: Span| r.texts.text(at).trim();

    // An empty list would drop the default, except for conditions.
    let inherited = defaults.and_then(|defaults| match key {
        AccessKey::Auth => span_of(&defaults.auth),
        AccessKey::Scopes => span_of(&defaults.scopes),
        AccessKey::Roles => span_of(&defaults.roles),
        AccessKey::Allow => span_of(&defaults.allow),
        AccessKey::Claims | AccessKey::Require => None,
    });

    let value = match (key, &route.providers[..], inherited) {
        (AccessKey::Auth, [], _) => "\"none\"".into(),
        (AccessKey::Auth, [only], None) => format!("\"{}\"", only.name),
        (AccessKey::Claims, ..) => {
            let claims = defaults
                .iter()
                .flat_map(|it| &it.claims)
                .flat_map(|it| &it.0);
            let entries: Vec<_> = claims
                .map(|(claim, value)| format!("{:?} = {}", claim.value, text(value.at)))
                .collect();
            format!("{{{}}}", entries.join(", "))
        }
        (.., Some(at)) => text(at).into(),
        (.., None) => "[]".into(),
    };

    // A default that is written with dotted keys or as a table has no text to repeat.
    let line = format!("{name} = {value}");
    if DeTable::parse(&line).is_ok() {
        format!("`{line}`")
    } else {
        format!("the `{name}` of [defaults]")
    }
}

fn title(route: &Route) -> String {
    let kind = if route.is_tunnel() { "tunnel" } else { "route" };
    format!("{kind} `{}`", route.id)
}
