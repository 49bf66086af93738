//! Tells MCP clients where to get a token: provides the OAuth protected resource metadata (RFC
//! 9728), and the `WWW-Authenticate` challenge that links to it.

use super::{head::asked_host, limits};
use crate::request::{rejection::Rejection, state::head::CheckedRequest};
use actors::credentials::identity::AccessDenial;
use config::{
    AuthMethod, EntraCloud, ListenerConfig, Route, RoutingRequest, TokenIssuer, TokenKeySource,
    TokenPolicy,
};
use http::{HeaderValue, Method, request::Parts};
use live::snapshot::{LiveRoute, Snapshot};
use serde_json::{Value, json};
use std::{collections::BTreeSet, sync::Arc};

const METADATA_PATH: &str = "/.well-known/oauth-protected-resource";

/// Who issues the tokens that a policy accepts.
enum Issuer {
    /// shoal's own cluster.
    Cluster,
    /// The authorization server with this URL.
    External(String),
}

/// Returns the resource metadata that a request asks for. `None` if its path is not that of a route
/// with `mcp` whose tokens have a known issuer.
#[cold]
pub(crate) fn metadata(
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    listener: &ListenerConfig,
    snapshot: &Snapshot,
) -> Option<Value> {
    let path = checked
        .path
        .text
        .strip_prefix(METADATA_PATH)
        .filter(|rest| rest.is_empty() || rest.starts_with('/'))?;

    let route = described_route(path, checked, parts, listener, snapshot)?;
    let is_read = matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS);
    let is_network_allowed =
        limits::check_network(&route.networks, checked.origin.client_ip).is_ok();
    if !route.is_mcp() || !is_read || !is_network_allowed {
        return None;
    }

    let own_address = address(checked);
    let cluster_issuer = snapshot
        .gateway
        .tokens
        .issuer
        .as_deref()
        .unwrap_or(&own_address);
    let issuers: Vec<_> = token_policies(route)
        .filter_map(issuer)
        .map(|issuer| match issuer {
            Issuer::Cluster => cluster_issuer.to_string(),
            Issuer::External(url) => url,
        })
        .collect();
    if issuers.is_empty() {
        return None;
    }

    let resource = format!("{own_address}{path}");
    let mut metadata = json!({
        "resource": resource,
        "authorization_servers": issuers,
        "bearer_methods_supported": ["header"],
    });

    // Clients ask for all scopes that are listed here, so only the route's are. A client learns the
    // scopes of a single tool when its call to that tool is refused.
    let scopes = scopes_to_ask_for(route, None, &resource);
    if !scopes.is_empty() {
        metadata["scopes_supported"] = json!(scopes);
    }

    Some(metadata)
}

/// Finds the route that the metadata at `METADATA_PATH` + `path` describes: for `/mcp`, the one
/// that a call to `/mcp`, which is a POST, would match.
fn described_route<'s>(
    path: &str,
    checked: &CheckedRequest<'_>,
    parts: &Parts,
    listener: &ListenerConfig,
    snapshot: &'s Snapshot,
) -> Option<&'s Arc<Route>> {
    let table = snapshot.routing_table();
    let call = RoutingRequest {
        path: if path.is_empty() { "/" } else { path },
        ..checked.routing_request(table, listener, &Method::POST, &parts.headers)
    };
    table.find(&call, &mut ())
}

/// Adds the URL of the OAuth resource metadata and the required scopes to the `WWW-Authenticate`
/// challenge for a refused MCP client. `routes` are the route and its variant for the called tool.
/// The scopes of both are named, because a client asks for a token with exactly the named scopes.
#[cold]
pub(crate) fn with_challenge(
    mut why: Rejection,
    routes: [&LiveRoute; 2],
    checked: &CheckedRequest<'_>,
) -> Rejection {
    let [matched, operation] = routes;
    if !token_policies(&matched.route).any(|policy| issuer(policy).is_some()) {
        return why;
    }

    let parameters = challenge_parameters(&matched.route, &operation.route, checked);
    match &mut why {
        Rejection::Unidentified(refusal) => lead_with_bearer(&mut refusal.challenges, &parameters),
        Rejection::Forbidden(AccessDenial::Scope)
        | Rejection::TokenForbidden(AccessDenial::Scope, _) => {
            let text = format!("Bearer error=\"insufficient_scope\", {parameters}");
            if let Ok(challenge) = config::header_text(text) {
                why = Rejection::TokenForbidden(AccessDenial::Scope, challenge);
            }
        }
        _ => {}
    }

    why
}

/// Returns the parameters `resource_metadata` and `scope` of a challenge.
fn challenge_parameters(route: &Route, operation: &Route, checked: &CheckedRequest<'_>) -> String {
    let address = address(checked);
    let path = if checked.path.text == "/" {
        ""
    } else {
        &checked.path.text
    };

    let metadata_url = format!("{address}{METADATA_PATH}{path}");
    let mut parameters = format!("resource_metadata=\"{}\"", escape_quotes(&metadata_url));

    let scopes = scopes_to_ask_for(route, Some(operation), &format!("{address}{path}"));
    if !scopes.is_empty() {
        let scopes = Vec::from_iter(scopes).join(" ");
        parameters += &format!(", scope=\"{}\"", escape_quotes(&scopes));
    }

    parameters
}

fn escape_quotes(text: &str) -> String {
    text.replace('"', "%22").replace('\\', "%5C")
}

/// Adds `parameters` to the `Bearer` challenge, and moves it to the front, because clients read
/// only the first challenge.
fn lead_with_bearer(challenges: &mut Vec<HeaderValue>, parameters: &str) {
    let mut text = format!("Bearer {parameters}");
    let bearer = challenges
        .iter()
        .position(|challenge| challenge.as_bytes().starts_with(b"Bearer"));
    if let Some(position) = bearer {
        let earlier = challenges.remove(position);
        if let Ok(earlier) = earlier.to_str()
            && let Some(earlier_parameters) = earlier.strip_prefix("Bearer ")
        {
            text += &format!(", {earlier_parameters}");
        }
    }

    if let Ok(challenge) = config::header_text(text) {
        challenges.insert(0, challenge);
    }
}

/// Returns the scheme and host that the caller has used, as a URL.
fn address(checked: &CheckedRequest<'_>) -> String {
    format!(
        "{}://{}",
        checked.origin.scheme.as_str(),
        asked_host(checked)
    )
}

fn token_policies(route: &Route) -> impl Iterator<Item = &TokenPolicy> {
    route.providers.iter().filter_map(|provider| {
        if let AuthMethod::Token(policy) = &provider.method {
            Some(&**policy)
        } else {
            None
        }
    })
}

/// Returns the scopes of a route, and of its `operation` if a tool is called, as the route's first
/// issuer wants them in a request for a token.
fn scopes_to_ask_for(route: &Route, operation: Option<&Route>, resource: &str) -> BTreeSet<String> {
    let mut scopes: BTreeSet<String> = std::iter::once(route)
        .chain(operation)
        .flat_map(|route| route.access.scopes.values())
        .map(ToString::to_string)
        .collect();

    let Some(application) = entra_application(route, resource) else {
        return scopes;
    };

    // Entra ID reads a scope that names no application as one of Microsoft Graph, and refuses a
    // request without any scope.
    if scopes.is_empty() {
        scopes.insert(".default".to_string());
    }

    scopes
        .iter()
        .map(|scope| format!("{}/{scope}", application.trim_end_matches('/')))
        .collect()
}

/// Returns the URI by which Microsoft Entra ID knows the MCP server. `None` if the route's first
/// issuer is not Entra ID.
fn entra_application(route: &Route, resource: &str) -> Option<String> {
    const CLOUDS: [EntraCloud; 3] = [
        EntraCloud::Global,
        EntraCloud::UsGovernment,
        EntraCloud::China,
    ];

    let (policy, first_issuer) =
        token_policies(route).find_map(|policy| Some((policy, issuer(policy)?)))?;
    let Issuer::External(url) = first_issuer else {
        return None;
    };

    // The URL has the form `https://HOST/…`.
    let host = url.split('/').nth(2)?;
    if !CLOUDS.iter().any(|cloud| cloud.authority() == host) {
        return None;
    }

    application_uri(&policy.audiences, resource)
}

/// Chooses among the audiences of an Entra ID policy: the resource's own URL, or else the first
/// other URI, or else the first audience, which is then an application's id.
fn application_uri(audiences: &[Arc<str>], resource: &str) -> Option<String> {
    if audiences
        .iter()
        .any(|audience| audience.as_ref() == resource)
    {
        return Some(resource.to_string());
    }
    if let Some(uri) = audiences.iter().find(|audience| audience.contains("://")) {
        return Some(uri.to_string());
    }

    let application_id = audiences.first()?;
    Some(format!("api://{application_id}"))
}

/// Returns the issuer of a policy's tokens, if it is known.
fn issuer(policy: &TokenPolicy) -> Option<Issuer> {
    let url = match (&policy.issuer, &policy.keys) {
        (_, TokenKeySource::Cluster) => return Some(Issuer::Cluster),
        (TokenIssuer::Entra(entra), _) => {
            let tenant = if let [only] = &entra.tenants[..] {
                only
            } else {
                "organizations"
            };
            format!("https://{}/{tenant}/v2.0", entra.cloud.authority())
        }
        (TokenIssuer::Exact(issuer), _) | (_, TokenKeySource::Discovery(issuer)) => {
            issuer.to_string()
        }
        (_, TokenKeySource::Configuration(address)) => {
            address.split_once("/.well-known/")?.0.into()
        }
        _ => return None,
    };

    Some(Issuer::External(url))
}
