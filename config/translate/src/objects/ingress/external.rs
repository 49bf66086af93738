//! Translates the Ingress annotation `auth-url`: the external service that authenticates each
//! caller, and the redirect to its login page.

use super::annotations::Annotations;
use crate::{
    convert::nginx::ingress::{LocationVariables, auth_headers, is_sent_to_auth},
    objects::{
        ObjectKey,
        context::Context,
        error::AnnotationError,
        problem::Reason,
        settings::check_url,
        table::{Origin, Table},
    },
};

/// Headers that authentication services use only for the URL to return to. Without them, they take
/// it from `X-Original-URL`.
const FOR_REDIRECTS: [&str; 5] = [
    "x-scheme",
    "x-auth-request-redirect",
    "x-forwarded-scheme",
    "x-forwarded-ssl",
    "x-forwarded-port",
];

/// The annotations that configure an external authentication service.
pub(super) struct External {
    url: String,
    /// The login URL from `auth-signin`.
    login: Option<String>,
    /// The query parameter of the login URL that has the URL to return to.
    return_parameter: String,
    /// The headers of the service's answer that are passed on to the pods.
    headers: Vec<String>,
    snippet: Option<String>,
}

impl External {
    pub(super) fn read(
        annotations: &Annotations<'_>,
        cx: &Context<'_>,
    ) -> Result<Option<Self>, AnnotationError> {
        // All annotations are read even without `auth-url`, so that none is reported as unhandled.
        let parameter = annotations
            .get("auth-signin-redirect-param")
            .unwrap_or("rd");
        let login = annotations.get("auth-signin").map(String::from);

        // shoal passes on the cookies of the service anyway.
        let headers = annotations
            .list("auth-response-headers")
            .into_iter()
            .filter(|name| !name.eq_ignore_ascii_case("set-cookie"));

        let snippet = annotations.get("auth-snippet").map(String::from);
        let method = annotations.get("auth-method");
        if annotations.get("auth-request-redirect").is_some() {
            cx.note(
                Reason::NoEffect,
                "`auth-request-redirect` has no effect: after login, callers return to the URL \
                 specified in `auth-signin`",
            );
        }

        let Some(url) = annotations.get("auth-url") else {
            return Ok(None);
        };
        if method.is_some_and(|method| method != "GET") {
            return Err(AnnotationError::AuthMethod);
        }

        Ok(Some(Self {
            url: url.into(),
            login,
            return_parameter: parameter.into(),
            headers: headers.map(String::from).collect(),
            snippet,
        }))
    }

    /// Whether `auth-url` or the login URL has an nginx variable whose value differs between the
    /// paths of an Ingress.
    pub(super) fn depends_on_path(&self) -> bool {
        has_path_variable(&self.url) || self.login.as_deref().is_some_and(has_path_variable)
    }

    /// Returns the TOML table of the external authentication provider (`auth-url`) for the paths of
    /// one Ingress host.
    pub(super) fn table(
        &self,
        ingress: &ObjectKey,
        host: &str,
        variables: &LocationVariables,
        cx: &Context<'_>,
    ) -> Result<Table, AnnotationError> {
        let url = fill_in_host("auth-url", variables.resolve(&self.url), host)?;
        check_url(&url, ingress, cx).map_err(AnnotationError::AuthUrl)?;
        if let Some(snippet) = &self.snippet {
            check_snippet(snippet, variables, cx)?;
        }

        let mut table = Table::default()
            .with("type", "external")
            .with("url", url)
            .with("protocol", "http")
            .with("timeout", "10s")
            .with("endpoint_headers", self.headers.clone());
        table.mark_origin(&Origin::required("auth-url"));

        if let Some(login) = &self.login {
            let login = login_address(&variables.resolve(login), &self.return_parameter);
            table.set("login", fill_in_host("auth-signin", login, host)?);
            table.set("login_for", "all");
            table.mark_origin(&Origin::required("auth-signin"));
        }

        Ok(table)
    }
}

/// Whether `url` may have a variable such as `$service_name`, `$location_path` or
/// `$proxy_upstream_name`.
fn has_path_variable(url: &str) -> bool {
    let names = ["service_", "location_path", "upstream_name"];
    url.contains('$') && names.iter().any(|name| url.contains(name))
}

/// Replaces the host variables in the URL of an annotation, if `host` is a single name. Any request
/// variable that is left is an error.
fn fill_in_host(annotation: &str, mut url: String, host: &str) -> Result<String, AnnotationError> {
    let is_one_host = !host.is_empty() && !host.starts_with('*');
    if is_one_host {
        url = url.replace("$(http_host)", host).replace("$(host)", host);
    }

    if let Some((_, rest)) = url.split_once("$(") {
        let name = rest.split_once(')').map_or(rest, |(name, _)| name);
        return Err(AnnotationError::UnknownVariable {
            annotation: annotation.into(),
            name: name.into(),
        });
    }

    Ok(url)
}

/// Checks that an `auth-snippet` sets only headers that shoal sends anyway, or that the service can
/// do without.
fn check_snippet(
    snippet: &str,
    variables: &LocationVariables,
    cx: &Context<'_>,
) -> Result<(), AnnotationError> {
    let headers =
        auth_headers(snippet, variables).map_err(|why| AnnotationError::AuthSnippet { why })?;

    for (name, value) in headers {
        if FOR_REDIRECTS.contains(&name.as_str()) {
            let message = format!(
                "`auth-snippet`: the auth service receives `X-Original-URL` and `X-Forwarded-*` \
                 instead of `{name}`"
            );
            cx.note(Reason::Differs, message);
        } else if !is_sent_to_auth(&name, &value) {
            return Err(AnnotationError::AuthHeader { name });
        }
    }

    Ok(())
}

/// Converts a resolved `auth-signin` into a provider's `login`. As in ingress-nginx, the URL to
/// return to is appended unless `parameter` is already there.
pub(crate) fn login_address(resolved: &str, parameter: &str) -> String {
    let mut login = resolved
        .replace("$(http_host)", "$(host)")
        .replace("$(escaped_request_uri)", "$(request_uri)");

    // A parameter that spells out the URL of the request gets shoal's placeholder for it.
    for scheme in ["$(scheme)", "https", "http"] {
        login = login.replace(&format!("={scheme}://$(host)$(request_uri)"), "={url}");
    }

    login = login
        .replace("$(request_uri)", "{path}")
        .replace("$(request_method)", "{method}");

    // A login page on the request's own scheme and host is written as a path.
    if let Some(path) = login.strip_prefix("$(scheme)://$(host)/") {
        login = format!("/{path}");
    }

    let Some((_, query)) = login.split_once('?') else {
        return format!("{login}?{parameter}={{url}}");
    };

    if config::percent::query_pairs(query).any(|(name, _)| name == parameter) {
        login
    } else {
        format!("{login}&{parameter}={{url}}")
    }
}
