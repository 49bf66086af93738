//! Translates the annotations of an Ingress into settings for all its paths. `access.rs` handles
//! the annotations that restrict access, and `service.rs` those that say how pods are reached.

use super::{
    access::Access,
    affinity::AffinityCookie,
    annotations::Annotations,
    cors,
    errors::CustomErrors,
    path_routes::Placement,
    paths::{self, IngressPath, PathMatch},
    service::ServiceAnnotations,
    snippets, values,
};
use crate::{
    convert::nginx::{failover::NO_REPEATED_POST, ingress::LocationVariables},
    objects::{
        ObjectKey,
        context::Context,
        error::AnnotationError,
        part::PartDraft,
        problem::Reason,
        settings::Settings,
        table::{Origin, Table},
    },
};
use config::{IngressSettings, RedirectEdit};
use serde_json::json;
use std::collections::BTreeMap;

/// The Ingress annotations that set a header, each with that header. Their values may have nginx
/// variables.
const HEADERS: [(&str, &str); 2] = [
    ("upstream-vhost", "host"),
    ("x-forwarded-prefix", "x-forwarded-prefix"),
];

/// Sets route keys from the value of an annotation. Returns `None` if the value is invalid.
type SetKeys = fn(&str, &mut Table) -> Option<()>;

/// The annotations that translate directly into route keys, and restrict no caller.
const PROXY_SETTINGS: [(&str, SetKeys); 7] = [
    ("proxy-body-size", values::set_body_size),
    ("proxy-connect-timeout", values::set_connect_timeout),
    ("proxy-read-timeout", values::set_read_timeout),
    ("proxy-request-buffering", values::set_buffering),
    ("proxy-next-upstream-tries", values::set_tries),
    ("proxy-next-upstream", values::set_retry_conditions),
    ("enable-access-log", values::set_access_log),
];

/// The annotations that are read outside of [`Behaviour`], for a whole host or its snippets, and
/// that therefore count as handled.
const READ_FOR_HOST: [&str; 7] = [
    "ssl-passthrough",
    "use-regex",
    "server-alias",
    "canary",
    "from-to-www-redirect",
    "server-snippet",
    "configuration-snippet",
];

/// What the annotations of an Ingress ask for on each of its paths.
pub(super) struct Behaviour {
    /// The route keys that are the same for all paths.
    keys: Table,
    access: Access,
    /// The settings from the ConfigMap that `shoal/settings` names.
    config_map: Settings,
    /// The value of `rewrite-target`.
    rewrite: Option<String>,
    pub(super) service: ServiceAnnotations,
    headers: Vec<HeaderAnnotation>,
    redirect: Option<RedirectAnnotation>,
    pub(super) errors: CustomErrors,
    pub(super) cookie: Option<AffinityCookie>,
    proxy_redirect: Option<ProxyRedirect>,
    pub(super) app_root: Option<String>,
    pub(super) https: HttpsRedirect,
}

/// When HTTP is redirected to HTTPS.
#[derive(Clone, Copy)]
pub(super) struct HttpsRedirect {
    /// On hosts that have TLS (`ssl-redirect`).
    is_wanted: bool,
    /// On all hosts (`force-ssl-redirect`).
    is_forced: bool,
}

impl HttpsRedirect {
    pub(super) fn read(annotations: &Annotations<'_>) -> Self {
        Self {
            is_wanted: annotations.switch("ssl-redirect").unwrap_or(true),
            is_forced: annotations.is_on("force-ssl-redirect"),
        }
    }

    pub(super) fn applies(self, has_tls: bool) -> bool {
        self.is_forced || (self.is_wanted && has_tls)
    }
}

/// One of [`HEADERS`] that the Ingress has.
struct HeaderAnnotation {
    annotation: &'static str,
    header: &'static str,
    value: String,
}

/// A `temporal-redirect` or `permanent-redirect`.
struct RedirectAnnotation {
    annotation: &'static str,
    status: u64,
    url: String,
}

/// nginx's `proxy_redirect`: what to replace in the redirects that pods send, and its replacement.
pub(super) struct ProxyRedirect {
    pub(super) from: String,
    pub(super) to: String,
}

impl Behaviour {
    pub(super) fn read(
        ingress: &ObjectKey,
        annotations: &Annotations<'_>,
        settings: &IngressSettings,
        cx: &Context<'_>,
    ) -> Result<Self, AnnotationError> {
        // The fields are read in the order in which their problems are reported.
        let behaviour = Self {
            headers: read_headers(annotations),
            redirect: read_redirect(annotations),
            errors: CustomErrors::read(ingress, annotations, cx),
            access: Access::read(ingress, annotations, cx)?,
            config_map: match annotations.settings() {
                Some(name) => Settings::read(ingress, name, cx)?,
                None => Settings::default(),
            },
            rewrite: annotations.get("rewrite-target").map(String::from),
            cookie: AffinityCookie::read(annotations, cx),
            proxy_redirect: ProxyRedirect::read(annotations),
            app_root: annotations
                .get("app-root")
                .filter(|root| *root != "/")
                .map(paths::literal),
            https: HttpsRedirect::read(annotations),
            service: ServiceAnnotations::read(ingress, annotations, settings, cx)?,
            keys: read_route_keys(annotations, cx),
        };

        for name in READ_FOR_HOST {
            annotations.mark_read(name);
        }
        annotations.check_rest(cx)?;

        Ok(behaviour)
    }

    /// Whether the `cors` key of the Ingress comes from ingress-nginx annotations, and not from
    /// `shoal/settings`.
    pub(super) fn has_cors_of_nginx(&self) -> bool {
        self.keys.has("cors") && !self.config_map.keys.has("cors")
    }

    /// Returns the `proxy_redirect` for one path, with placeholders for nginx's variables.
    pub(super) fn redirect_edit(
        &self,
        ingress: &ObjectKey,
        path: &IngressPath,
        cx: &Context<'_>,
    ) -> Option<ProxyRedirect> {
        let written = self.proxy_redirect.as_ref()?;
        let edit = written.with_placeholders(&path.variables(ingress));
        if edit.is_none() {
            cx.note(
                Reason::NoEffect,
                "`proxy-redirect-from` and `proxy-redirect-to` have no effect: unsupported \
                 variable or regular expression",
            );
        }

        edit
    }

    /// Returns the route keys for the annotations whose values may have nginx variables.
    fn keys_with_variables(
        &self,
        variables: &LocationVariables,
        captures: &BTreeMap<String, String>,
        cx: &Context<'_>,
    ) -> Table {
        let mut keys = Table::default();
        for HeaderAnnotation {
            annotation,
            header,
            value,
        } in &self.headers
        {
            match variables.template(value, captures) {
                // The pods get the caller's `Host` anyway.
                Ok(template) if template == "{host}" && *header == "host" => {}
                Ok(_) if !value.contains('$') => keys.set_header("request.set", header, value),
                Ok(template) => keys.set_in("request.set", header, template),
                Err(variable) => cx.note(
                    Reason::NoEffect,
                    format!(
                        "`{annotation}` has no effect: variable `${variable}` is not supported"
                    ),
                ),
            }

            keys.mark_origin(&Origin::optional(annotation));
        }

        if let Some(RedirectAnnotation {
            annotation,
            status,
            url,
        }) = &self.redirect
        {
            if self.access.restricts() {
                cx.note(
                    Reason::Differs,
                    format!(
                        "`{annotation}` only applies to callers that pass the Ingress's access \
                         checks, whereas nginx redirects all callers"
                    ),
                );
            }

            if values::set_redirect(*status, &variables.resolve(url), &mut keys).is_none() {
                cx.note(
                    Reason::NoEffect,
                    format!("`{annotation}` has no effect: invalid value `{url}`"),
                );
            }

            keys.mark_origin(&Origin::required(annotation));
        }

        keys
    }

    /// Writes the route keys that the annotations ask for into the `table` of one path. Each of
    /// these overrides the ones before it: the annotations that restrict nothing, the snippets, the
    /// access restrictions, and the ConfigMap of `shoal/settings`. Overriding a restriction is an
    /// error.
    pub(super) fn apply(
        &self,
        ingress: &ObjectKey,
        path: &IngressPath,
        placement: &Placement<'_>,
        table: &mut Table,
        part: &mut PartDraft,
        cx: &Context<'_>,
    ) -> Result<(), AnnotationError> {
        self.apply_unrestricting(ingress, path, placement, table, cx)?;

        let mut of_snippets = placement.rule.map(snippets::keys_of).unwrap_or_default();
        let snippet_answers = of_snippets.has("redirect") || of_snippets.has("respond");

        // The redirect of an annotation gives way to a snippet's answer, and to an ACME challenge.
        if snippet_answers || path.is_challenge() {
            table.take(&["redirect"]);
        }

        part.files.extend(self.service.files.clone());
        let own_access = self
            .access
            .keys(ingress, path, placement.host.name, part, cx)?;
        let access = self.join_access(own_access, &mut of_snippets, cx)?;

        table.overlay(&of_snippets);
        table.overlay(&access);
        table.overlay(&self.config_map.keys);
        self.config_map.define_in(part);

        Ok(())
    }

    /// Writes the route keys of the annotations that restrict no caller into `table`.
    fn apply_unrestricting(
        &self,
        ingress: &ObjectKey,
        path: &IngressPath,
        placement: &Placement<'_>,
        table: &mut Table,
        cx: &Context<'_>,
    ) -> Result<(), AnnotationError> {
        let path_match = &placement.path_match;
        let variables = path.variables(ingress);
        table.overlay(&self.keys);
        table.overlay(&self.keys_with_variables(&variables, &path_match.captures, cx));

        // The rules of a host that is converted as a whole include `rewrite-target` already.
        let needs_rewrite = placement.host.facts.converted.is_none() && !path.is_challenge();
        if let Some(target) = &self.rewrite
            && needs_rewrite
            && *target != path.path
        {
            table.overlay(&rewrite_keys(target, path_match)?);
        }

        Ok(())
    }

    /// Returns all restrictions of a path: `access`, which has those of the annotations, with the
    /// `allow` and `deny` that it takes out of `of_snippets`. Fails if a snippet or the ConfigMap
    /// would replace a restriction.
    fn join_access(
        &self,
        mut access: Table,
        of_snippets: &mut Table,
        cx: &Context<'_>,
    ) -> Result<Table, AnnotationError> {
        self.check_snippet_access(&access, of_snippets, cx)?;
        access.overlay(&of_snippets.take(&["allow", "deny"]));

        check_settings_conflict(&access, &self.config_map)?;
        Ok(access)
    }

    /// Reports where the restrictions of a snippet cannot be combined with `access`, the route keys
    /// for those of the annotations.
    fn check_snippet_access(
        &self,
        access: &Table,
        of_snippets: &Table,
        cx: &Context<'_>,
    ) -> Result<(), AnnotationError> {
        if let Some(key) = common_key(&["allow", "deny"], access, of_snippets) {
            return Err(AnnotationError::SnippetConflict { key });
        }

        let snippet_may_refuse =
            of_snippets.has("allow") || of_snippets.has("deny") || of_snippets.has("respond");
        if self.access.is_any_enough && snippet_may_refuse {
            cx.note(
                Reason::Differs,
                "`satisfy: any` does not apply to `allow` and `deny` in a snippet; use \
                 `allowlist-source-range`",
            );
        }

        Ok(())
    }
}

impl ProxyRedirect {
    fn read(annotations: &Annotations<'_>) -> Option<Self> {
        // Both are read, so that neither is reported as unhandled if the other is missing.
        let from = Self::read_argument("proxy-redirect-from", annotations);
        let to = Self::read_argument("proxy-redirect-to", annotations);
        Some(Self {
            from: from?,
            to: to?,
        })
    }

    fn read_argument(name: &'static str, annotations: &Annotations<'_>) -> Option<String> {
        match annotations.get(name)? {
            "off" | "default" => None,
            value => Some(value.trim_matches(['"', '\'']).into()),
        }
    }

    /// Converts nginx's variables into placeholders. Returns `None` for an unknown variable or an
    /// invalid regular expression.
    fn with_placeholders(&self, variables: &LocationVariables) -> Option<Self> {
        let is_regex = self.from.starts_with('~');
        if !is_regex {
            return Some(Self {
                from: variables.template(&self.from, &BTreeMap::new()).ok()?,
                to: variables.template(&self.to, &BTreeMap::new()).ok()?,
            });
        }

        let is_valid_regex = RedirectEdit::regex(&self.from).is_some();
        if !is_valid_regex {
            return None;
        }

        // `$1` has to stay as it is. `template` makes `{$1}` of it, so those braces are removed.
        let groups: BTreeMap<_, _> = (1..=9)
            .map(|group| (group.to_string(), format!("${group}")))
            .collect();
        let mut to = variables.template(&self.to, &groups).ok()?;
        for group in groups.values() {
            to = to.replace(&format!("{{{group}}}"), group);
        }

        Some(Self {
            from: self.from.clone(),
            to,
        })
    }
}

/// Returns the route keys that are the same for all paths: those of [`PROXY_SETTINGS`] and of CORS.
fn read_route_keys(annotations: &Annotations<'_>, cx: &Context<'_>) -> Table {
    let mut keys = Table::default();
    for (name, set) in PROXY_SETTINGS {
        let Some(value) = annotations.get(name) else {
            continue;
        };

        if set(value, &mut keys).is_none() {
            cx.note(
                Reason::NoEffect,
                format!("`{name}` has no effect: invalid value `{value}`"),
            );
        }
        if name == "proxy-next-upstream" && value.contains("non_idempotent") {
            cx.note(Reason::Differs, NO_REPEATED_POST);
        }
        keys.mark_origin(&Origin::optional(name));
    }

    cors::read(annotations, &mut keys, cx);
    keys
}

fn read_headers(annotations: &Annotations<'_>) -> Vec<HeaderAnnotation> {
    let mut headers = Vec::new();
    for (annotation, header) in HEADERS {
        if let Some(value) = annotations.get(annotation) {
            headers.push(HeaderAnnotation {
                annotation,
                header,
                value: value.into(),
            });
        }
    }

    headers
}

/// Reads both kinds of redirect, so that neither is reported as unhandled. The temporal one wins.
fn read_redirect(annotations: &Annotations<'_>) -> Option<RedirectAnnotation> {
    let mut redirect = None;
    for (annotation, status_annotation, default_status) in [
        ("temporal-redirect", "temporal-redirect-code", 302),
        ("permanent-redirect", "permanent-redirect-code", 301),
    ] {
        let status = annotations
            .number(status_annotation)
            .unwrap_or(default_status);
        if let Some(url) = annotations.get(annotation)
            && redirect.is_none()
        {
            redirect = Some(RedirectAnnotation {
                annotation,
                status,
                url: url.into(),
            });
        }
    }

    redirect
}

/// Returns the route keys for `rewrite-target`. As in nginx, a URL makes it a redirect.
fn rewrite_keys(target: &str, path_match: &PathMatch) -> Result<Table, AnnotationError> {
    let template = path_match.template(target)?;
    let has_query = template.contains('?');

    let mut keys = Table::default();
    if template.starts_with("http://") || template.starts_with("https://") {
        let query = if has_query { "drop" } else { "keep" };
        keys.set(
            "redirect",
            json!({ "to": template, "status": 302, "query": query }),
        );
    } else if has_query {
        return Err(AnnotationError::RewriteQuery);
    } else if template.starts_with('/') {
        keys.set("request.path", template);
    } else {
        keys.set("request.path", format!("/{template}"));
    }

    keys.mark_origin(&Origin::required("rewrite-target"));
    Ok(keys)
}

/// Fails if the ConfigMap of an Ingress would replace one of the restrictions in `access`.
pub(super) fn check_settings_conflict(
    access: &Table,
    config_map: &Settings,
) -> Result<(), AnnotationError> {
    let access_keys = ["auth", "allow", "deny", "limit"];
    match common_key(&access_keys, access, &config_map.keys) {
        Some(key) => Err(AnnotationError::SettingsConflict { key }),
        None => Ok(()),
    }
}

/// Returns the first of `keys` that both tables have.
fn common_key(keys: &[&'static str], a: &Table, b: &Table) -> Option<&'static str> {
    keys.iter().copied().find(|key| a.has(key) && b.has(key))
}
