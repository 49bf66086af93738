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

pub(super) struct External {
    url: String,
    /// The login URL from `auth-signin`, and the name of its query parameter for the URL to return
    /// to.
    login: Option<(String, String)>,
    headers: Vec<String>,
    snippet: Option<String>,
}

impl External {
    pub(super) fn read(
        annotations: &Annotations<'_>,
        cx: &Context<'_>,
    ) -> Result<Option<Self>, AnnotationError> {
        let parameter = annotations
            .get("auth-signin-redirect-param")
            .unwrap_or("rd");
        let login = annotations
            .get("auth-signin")
            .map(|login| (login.into(), parameter.into()));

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
                "`auth-request-redirect` has no effect: the login returns to the address that \
                 `auth-signin` names",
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
            headers: headers.map(String::from).collect(),
            snippet,
        }))
    }

    /// Whether `auth-url` or the login URL has an nginx variable whose value differs between the
    /// paths of an Ingress.
    pub(super) fn depends_on_path(&self) -> bool {
        let mut addresses = self.login.iter().map(|(login, _)| login).chain([&self.url]);
        addresses.any(|address| {
            address.contains('$')
                && ["service_", "location_path", "upstream_name"]
                    .iter()
                    .any(|name| address.contains(name))
        })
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
        let is_one_host = !host.is_empty() && !host.starts_with('*');
        let filled = |annotation: &str, resolved: String| {
            let text = if is_one_host {
                resolved
                    .replace("$(http_host)", host)
                    .replace("$(host)", host)
            } else {
                resolved
            };

            match text
                .split_once("$(")
                .and_then(|(_, rest)| rest.split(')').next())
            {
                Some(name) => Err(AnnotationError::UnknownVariable {
                    annotation: annotation.into(),
                    name: name.into(),
                }),
                None => Ok(text),
            }
        };

        let url = filled("auth-url", variables.resolve(&self.url))?;
        check_url(&url, ingress, cx).map_err(AnnotationError::AuthUrl)?;
        let headers = self
            .snippet
            .as_ref()
            .map(|text| auth_headers(text, variables))
            .transpose();

        for (name, value) in headers
            .map_err(|why| AnnotationError::AuthSnippet { why })?
            .unwrap_or_default()
        {
            if FOR_REDIRECTS.contains(&&*name) {
                cx.note(
                    Reason::Differs,
                    format!(
                        "`auth-snippet`: the service gets `X-Original-URL` and `X-Forwarded-*` in \
                         place of `{name}`"
                    ),
                );
            } else if !is_sent_to_auth(&name, &value) {
                return Err(AnnotationError::AuthHeader { name });
            }
        }

        let mut table = Table::default()
            .with("type", "external")
            .with("url", url)
            .with("timeout", "10s")
            .with("endpoint_headers", self.headers.clone());
        table.mark_origin(&Origin::required("auth-url"));

        if let Some((login, parameter)) = &self.login {
            table.set(
                "login",
                filled(
                    "auth-signin",
                    login_address(&variables.resolve(login), parameter),
                )?,
            );
            table.set("login_for", "all");
            table.mark_origin(&Origin::required("auth-signin"));
        }

        Ok(table)
    }
}

/// Converts a resolved `auth-signin` into a provider's `login`. As in ingress-nginx, the URL to
/// return to is appended unless `parameter` is already there.
pub(in crate::objects) fn login_address(resolved: &str, parameter: &str) -> String {
    let mut login = resolved
        .replace("$(http_host)", "$(host)")
        .replace("$(escaped_request_uri)", "$(request_uri)");
    for scheme in ["$(scheme)", "https", "http"] {
        login = login.replace(&format!("={scheme}://$(host)$(request_uri)"), "={url}");
    }

    login = login
        .replace("$(request_uri)", "{path}")
        .replace("$(request_method)", "{method}");

    // A path stays on the host that the caller has asked for.
    if let Some(path) = login.strip_prefix("$(scheme)://$(host)/") {
        login = format!("/{path}");
    }

    match login.split_once('?') {
        Some((_, query))
            if query
                .split('&')
                .any(|pair| pair.split('=').next() == Some(parameter)) =>
        {
            login
        }
        Some(_) => format!("{login}&{parameter}={{url}}"),
        None => format!("{login}?{parameter}={{url}}"),
    }
}
