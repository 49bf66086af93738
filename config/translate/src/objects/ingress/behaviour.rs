//! Translates the annotations of an Ingress into settings for all its paths. `access.rs` handles
//! the annotations that restrict access.

use super::{
    access::Access,
    affinity::AffinityCookie,
    annotations::{Annotations, own_secret},
    errors::CustomErrors,
    path_routes::Placement,
    paths::{self, IngressPath},
    snippets, values,
};
use crate::{
    convert::nginx::{
        failover::{NO_REPEATED_POST, retried_statuses, retries_for},
        ingress::LocationVariables,
    },
    objects::{
        ObjectKey,
        backends::ServiceVariant,
        context::Context,
        error::AnnotationError,
        part::PartDraft,
        problem::Reason,
        settings::Settings,
        table::{Origin, Table},
    },
};
use config::{CertificateCheck, IngressSettings, RedirectEdit, documents::ObjectFiles};
use serde_json::json;
use std::collections::BTreeMap;

/// The Ingress annotations that set a header, each with that header. Their values may have nginx
/// variables.
const HEADERS: [(&str, &str); 2] = [
    ("upstream-vhost", "host"),
    ("x-forwarded-prefix", "x-forwarded-prefix"),
];

pub(super) struct Behaviour {
    keys: Table,
    access: Access,
    settings: Settings,
    files: ObjectFiles,
    rewrite: Option<String>,
    pub(super) variant: ServiceVariant,
    /// The annotation name, header name and value of each header-setting annotation ([`HEADERS`])
    /// that the Ingress has.
    headers: Vec<(&'static str, &'static str, String)>,
    /// The redirect that an annotation asks for: the annotation's name, the status and the URL.
    redirect: Option<(&'static str, u64, String)>,
    pub(super) errors: CustomErrors,
    hash_by: Option<String>,
    pub(super) cookie: Option<AffinityCookie>,
    /// `proxy-redirect-from` and `proxy-redirect-to`.
    redirect_edit: [Option<String>; 2],
    pub(super) app_root: Option<String>,
    pub(super) wants_https: bool,
    pub(super) forces_https: bool,
}

impl Behaviour {
    pub(super) fn read(
        ingress: &ObjectKey,
        annotations: &Annotations<'_>,
        settings: &IngressSettings,
        cx: &Context<'_>,
    ) -> Result<Self, AnnotationError> {
        if annotations.is_on("ssl-passthrough") {
            return Err(AnnotationError::SslPassthrough);
        }

        let named = annotations.settings();
        let redirects = [
            ("temporal-redirect", "temporal-redirect-code", 302),
            ("permanent-redirect", "permanent-redirect-code", 301),
        ];
        let redirect = |(name, code, usual)| {
            let status = annotations.number(code).unwrap_or(usual);
            Some((name, status, annotations.get(name)?.to_string()))
        };

        let [temporal, permanent] = redirects.map(redirect);
        let mut behaviour = Self {
            headers: HEADERS
                .into_iter()
                .filter_map(|(name, header)| Some((name, header, annotations.get(name)?.into())))
                .collect(),
            redirect: temporal.or(permanent),
            errors: CustomErrors::read(ingress, annotations, cx),
            keys: Table::default(),
            access: Access::read(ingress, annotations, cx)?,
            settings: named
                .map(|name| Settings::read(ingress, name, cx))
                .transpose()?
                .unwrap_or_default(),
            files: ObjectFiles::new(),
            rewrite: annotations.get("rewrite-target").map(String::from),
            variant: ServiceVariant::default(),
            hash_by: None,
            cookie: AffinityCookie::read(annotations, cx),
            redirect_edit: ["proxy-redirect-from", "proxy-redirect-to"].map(|name| {
                annotations
                    .get(name)
                    .filter(|it| !["off", "default"].contains(it))
                    .map(String::from)
            }),
            app_root: annotations
                .get("app-root")
                .filter(|root| *root != "/")
                .map(paths::literal),
            wants_https: annotations.switch("ssl-redirect").unwrap_or(true),
            forces_https: annotations.is_on("force-ssl-redirect"),
        };
        behaviour.read_protocol(ingress, annotations, settings, cx)?;
        behaviour.read_balance(ingress, annotations, cx);

        let variant = &mut behaviour.variant;
        let own: Vec<_> = variant
            .keys
            .entries
            .iter()
            .filter(|it| it.path[0] == "balance" || it.path == ["tls", "server_name"])
            .map(|it| it.value.to_string())
            .collect();

        variant.label = [
            "ingress".to_string(),
            own.concat(),
            std::mem::take(&mut variant.label),
        ]
        .concat();
        variant.keys.set(
            "deadlines",
            json!({ "connect": "5s", "first_byte": "60s", "idle": "60s" }),
        );

        // ingress-nginx takes all ready pods in turn, whatever they have answered, and tries three
        // of them.
        if !variant.keys.has("balance") {
            variant.keys.set("balance", "round_robin");
        }

        variant.keys.set("outlier.enabled", false);
        variant.keys.set("slow_start.window", "0s");
        variant.keys.set("locality.zones", false);
        variant.keys.set(
            "retry",
            json!({ "max": 2, "statuses": [], "budget": "100%" }),
        );
        behaviour.read_keys(annotations, cx);

        // The facts of the host have these.
        for name in [
            "use-regex",
            "server-alias",
            "canary",
            "from-to-www-redirect",
            "server-snippet",
            "configuration-snippet",
        ] {
            annotations.get(name);
        }

        annotations.check_rest(cx).map(|()| behaviour)
    }

    fn read_protocol(
        &mut self,
        ingress: &ObjectKey,
        annotations: &Annotations<'_>,
        settings: &IngressSettings,
        cx: &Context<'_>,
    ) -> Result<(), AnnotationError> {
        let variant = &mut self.variant;
        (variant.is_tls, variant.is_h2) = match annotations
            .get("backend-protocol")
            .map(str::to_ascii_uppercase)
            .as_deref()
        {
            None | Some("HTTP" | "AUTO_HTTP") => return Ok(()),
            Some("HTTPS") => (true, false),
            Some("GRPC") => (false, true),
            Some("GRPCS") => (true, true),
            Some(other) => {
                return Err(AnnotationError::BackendProtocol {
                    protocol: other.into(),
                });
            }
        };

        if !variant.is_tls {
            return Ok(());
        }

        let secret = annotations
            .get("proxy-ssl-secret")
            .map(|written| own_secret(ingress, "proxy-ssl-secret", written))
            .transpose()?;

        if let Some(secret) = secret.as_ref().filter(|secret| {
            cx.data(secret)
                .is_ok_and(|data| data.files.contains_key("tls.key"))
        }) {
            let files = cx.certificate(secret, &mut self.files)?;
            variant.label = secret.to_string();
            variant
                .keys
                .set("tls.cert", files.cert.display().to_string());
            variant.keys.set("tls.key", files.key.display().to_string());
        }

        let name = annotations.get("proxy-ssl-name");
        if let Some(name) = name {
            variant.keys.set("tls.server_name", name);
        }

        match (annotations.get("proxy-ssl-verify"), secret, name) {
            (Some("on"), Some(secret), Some(_)) => {
                variant.keys.set(
                    "tls.ca",
                    cx.authorities(std::slice::from_ref(&secret), &mut self.files)?
                        .display()
                        .to_string(),
                );
                variant.label = format!("verified by {secret}");
            }
            (Some("on"), ..) => return Err(AnnotationError::IncompleteVerification),
            _ if settings.unverified_tls => variant.check = Some(CertificateCheck::Unverified),
            _ => {
                return Err(AnnotationError::UnverifiedTls);
            }
        }

        Ok(())
    }

    fn read_balance(
        &mut self,
        ingress: &ObjectKey,
        annotations: &Annotations<'_>,
        cx: &Context<'_>,
    ) {
        let keys = &mut self.variant.keys;
        match annotations.get("load-balance") {
            Some("round_robin") => keys.set("balance", "round_robin"),
            Some("ewma") => keys.set("balance", "peak_ewma"),
            _ => {}
        }

        if let Some(written) = annotations.get("upstream-hash-by") {
            let template = IngressPath::default()
                .variables(ingress)
                .template(written, &BTreeMap::new());
            self.hash_by = template
                .is_ok_and(|text| text.contains('{') && !written.contains('{'))
                .then(|| written.into());

            match self.hash_by {
                Some(_) => {
                    keys.set("balance.hash", "host");

                    // ingress-nginx keeps a key at its pod however busy that is.
                    keys.set("balance.bound", 100);
                }
                None => cx.note(
                    Reason::NoEffect,
                    format!("`upstream-hash-by` has no effect: shoal cannot read `{written}`"),
                ),
            }
        }

        let name = annotations.get("session-cookie-name");

        // The cookie is set anew when its pod has failed.
        for name in [
            "session-cookie-change-on-failure",
            "affinity-canary-behavior",
        ] {
            if annotations
                .get(name)
                .is_some_and(|value| !["true", "sticky"].contains(&value))
            {
                cx.note(Reason::NoEffect, format!("`{name}` has no effect"));
            }
        }

        let age =
            ["session-cookie-max-age", "session-cookie-expires"].map(|it| annotations.number(it));
        if annotations.get("affinity") == Some("cookie") {
            self.hash_by = None;
            keys.set(
                "balance",
                json!({ "cookie": name.unwrap_or("INGRESSCOOKIE") }),
            );

            if let Some(seconds) = age[0].or(age[1]).filter(|seconds| *seconds > 0) {
                keys.set(
                    "balance",
                    json!({
                        "cookie": name.unwrap_or("INGRESSCOOKIE"),
                        "max_age": format!("{seconds}s"),
                    }),
                );
            }

            for entry in keys
                .entries
                .iter_mut()
                .filter(|entry| entry.path == ["balance"])
            {
                entry.origin = Some(Origin::optional("affinity"));
            }
        }
    }

    fn read_keys(&mut self, annotations: &Annotations<'_>, cx: &Context<'_>) {
        let keys = &mut self.keys;
        let mut read = |name: &'static str, set: &dyn Fn(&str, &mut Table) -> Option<()>| {
            if let Some(value) = annotations
                .get(name)
                .filter(|value| set(value, keys).is_none())
            {
                cx.note(
                    Reason::NoEffect,
                    format!("`{name}` has no effect: `{value}` cannot be its value"),
                );
            }

            keys.mark_origin(&Origin::optional(name));
        };

        read("proxy-body-size", &|value, keys| {
            values::set_body_size(value, keys)
        });
        read("proxy-connect-timeout", &|value, keys| {
            values::set_timeouts(&["connect"], value, keys)
        });
        read("proxy-read-timeout", &|value, keys| {
            values::set_timeouts(&["first_byte", "idle"], value, keys)
        });
        read("proxy-request-buffering", &|value, keys| {
            values::set_buffering(value, keys)
        });
        read("proxy-next-upstream-tries", &|value, keys| {
            value
                .parse()
                .ok()
                .map(|tries| keys.set("retry.max", retries_for(tries)))
        });

        read("proxy-next-upstream", &|value, keys| {
            let (key, value) = if value == "off" {
                ("retry.max", json!(0))
            } else {
                (
                    "retry.statuses",
                    json!(retried_statuses(value.split_whitespace())),
                )
            };

            keys.set(key, value);
            Some(())
        });

        if annotations
            .get("proxy-next-upstream")
            .is_some_and(|value| value.contains("non_idempotent"))
        {
            cx.note(Reason::Differs, NO_REPEATED_POST);
        }

        read("enable-access-log", &|_, keys| {
            annotations
                .switch("enable-access-log")
                .map(|is_on| keys.set("access_log", is_on))
        });

        self.read_cors(annotations, cx);
    }

    fn read_cors(&mut self, annotations: &Annotations<'_>, cx: &Context<'_>) {
        let keys = &mut self.keys;
        let list = |name, default: &[&'static str]| {
            Some(annotations.list(name))
                .filter(|list| !list.is_empty())
                .unwrap_or_else(|| default.to_vec())
        };

        let origins = list("cors-allow-origin", &["*"]);
        let methods = list(
            "cors-allow-methods",
            &["GET", "PUT", "POST", "DELETE", "PATCH", "OPTIONS"],
        );

        let usual = [
            "DNT",
            "Keep-Alive",
            "User-Agent",
            "X-Requested-With",
            "If-Modified-Since",
            "Cache-Control",
            "Content-Type",
            "Range",
            "Authorization",
        ];

        let headers = list("cors-allow-headers", &usual);
        let exposed = annotations.list("cors-expose-headers");
        let has_credentials = annotations.switch("cors-allow-credentials").unwrap_or(true);
        let age = annotations.number("cors-max-age");
        if annotations.is_on("enable-cors") {
            // ingress-nginx answers a literal `*`, with which browsers send no cookies.
            let is_any = origins.contains(&"*");
            let unless_any = |list: Vec<&str>| {
                if list.contains(&"*") {
                    json!([])
                } else {
                    json!(list)
                }
            };

            let written = origins
                .iter()
                .map(|origin| origin.trim_end_matches('/').to_ascii_lowercase());
            let (valid, invalid): (Vec<_>, Vec<_>) =
                written.partition(|origin| values::is_origin(origin));
            if !is_any {
                for origin in &invalid {
                    cx.note(
                        Reason::NoEffect,
                        format!(
                            "`{origin}` in `cors-allow-origin` has no effect: it is not an origin"
                        ),
                    );
                }
            }

            keys.set(
                "cors.origins",
                if is_any { vec!["*".into()] } else { valid },
            );
            keys.set("cors.methods", unless_any(methods));
            keys.set("cors.headers", unless_any(headers));
            keys.set("cors.expose", exposed);
            keys.set("cors.credentials", has_credentials && !is_any);
            keys.set("cors.max_age", format!("{}s", age.unwrap_or(1_728_000)));
            keys.mark_origin(&Origin::optional("enable-cors"));
        }
    }

    /// Whether the `cors` key of the Ingress comes from ingress-nginx annotations, and not from
    /// `shoal/settings`.
    pub(super) fn has_cors_of_nginx(&self) -> bool {
        self.keys.has("cors") && !self.settings.keys.has("cors")
    }

    /// Returns the load balancing hash key from the `upstream-hash-by` annotation, for one Ingress
    /// path.
    pub(super) fn hash_by(&self, ingress: &ObjectKey, path: &IngressPath) -> Option<String> {
        path.variables(ingress)
            .template(self.hash_by.as_ref()?, &BTreeMap::new())
            .ok()
    }

    /// Returns what to replace in the pods' redirects and its replacement, with placeholders for
    /// nginx's variables.
    pub(super) fn redirect_edit(
        &self,
        ingress: &ObjectKey,
        path: &IngressPath,
        cx: &Context<'_>,
    ) -> Option<[String; 2]> {
        let [Some(from), Some(to)] = &self.redirect_edit else {
            return None;
        };

        let (from, to) = (from.trim_matches(['"', '\'']), to.trim_matches(['"', '\'']));
        let variables = path.variables(ingress);
        let groups: BTreeMap<_, _> = (1..=9)
            .map(|group| (group.to_string(), format!("${group}")))
            .collect();
        let edit = if from.starts_with('~') {
            let with_groups = |text: String| {
                groups.values().fold(text, |text, group| {
                    text.replace(&format!("{{{group}}}"), group)
                })
            };

            RedirectEdit::regex(from)
                .and(Some(from.into()))
                .zip(variables.template(to, &groups).ok().map(with_groups))
        } else {
            variables
                .template(from, &BTreeMap::new())
                .ok()
                .zip(variables.template(to, &BTreeMap::new()).ok())
        };

        if edit.is_none() {
            cx.note(
                Reason::NoEffect,
                "`proxy-redirect-from` and `-to` have no effect: shoal cannot read a variable or \
                 the expression",
            );
        }

        edit.map(Into::into)
    }

    /// Returns the route keys for the annotations whose values may have nginx variables.
    fn keys_with(
        &self,
        variables: &LocationVariables,
        captures: &BTreeMap<String, String>,
        cx: &Context<'_>,
    ) -> Table {
        let mut keys = Table::default();
        for (annotation, header, written) in &self.headers {
            match variables.template(written, captures) {
                Ok(own) if own == "{host}" && *header == "host" => {}
                Ok(_) if !written.contains('$') => keys.set_header("request.set", header, written),
                Ok(template) => keys.set_in("request.set", header, template),
                Err(variable) => cx.note(
                    Reason::NoEffect,
                    format!("`{annotation}` has no effect: shoal has no `${variable}`"),
                ),
            }

            keys.mark_origin(&Origin::optional(annotation));
        }

        if let Some((annotation, status, address)) = &self.redirect {
            if self.access.restricts() {
                cx.note(
                    Reason::Differs,
                    format!(
                        "only callers that pass the Ingress's checks get its `{annotation}`, \
                         and in nginx all do"
                    ),
                );
            }

            if values::set_redirect(*status, &variables.resolve(address), &mut keys).is_none() {
                cx.note(
                    Reason::NoEffect,
                    format!("`{annotation}` has no effect: `{address}` cannot be its value"),
                );
            }

            keys.mark_origin(&Origin::required(annotation));
        }

        keys
    }

    /// Writes the route keys that the annotations ask for into the `table` of one path.
    pub(super) fn apply(
        &self,
        (ingress, path): (&ObjectKey, &IngressPath),
        placement: &Placement<'_>,
        table: &mut Table,
        part: &mut PartDraft,
        cx: &Context<'_>,
    ) -> Result<(), AnnotationError> {
        let Placement { found, name, .. } = placement;
        table.overlay(&self.keys);
        table.overlay(&self.keys_with(&path.variables(ingress), &found.captures, cx));
        part.files.extend(self.files.clone());

        // The rules of a host that is converted as a whole have it already.
        let is_rewritten = name.facts.converted.is_none() && !path.is_challenge();
        if let Some(target) = self
            .rewrite
            .as_ref()
            .filter(|target| is_rewritten && **target != path.path)
        {
            let template = found.template(target)?;
            let mut keys = Table::default();
            if template.starts_with("http://") || template.starts_with("https://") {
                keys.set(
                    "redirect",
                    json!({
                        "to": template,
                        "status": 302,
                        "query": if template.contains('?') { "drop" } else { "keep" },
                    }),
                );
            } else if template.contains('?') {
                return Err(AnnotationError::RewriteQuery);
            } else {
                keys.set(
                    "request.path",
                    if template.starts_with('/') {
                        template
                    } else {
                        format!("/{template}")
                    },
                );
            }

            keys.mark_origin(&Origin::required("rewrite-target"));
            table.overlay(&keys);
        }

        let mut access = self.access.keys((ingress, path), name.name, part, cx)?;
        let mut of_snippets = placement.rule.map(snippets::keys_of).unwrap_or_default();
        if let Some(key) = ["allow", "deny"]
            .into_iter()
            .find(|key| access.has(key) && of_snippets.has(key))
        {
            return Err(AnnotationError::SnippetConflict { key });
        }

        if self.access.is_any_enough
            && ["allow", "deny", "respond"]
                .into_iter()
                .any(|key| of_snippets.has(key))
        {
            cx.note(
                Reason::Differs,
                "`satisfy: any` does not cover `allow` and `deny` of a snippet; use \
                 `allowlist-source-range`",
            );
        }

        access.overlay(&of_snippets.take(&["allow", "deny"]));
        if of_snippets.has("redirect") || of_snippets.has("respond") || path.is_challenge() {
            table.take(&["redirect"]);
        }

        table.overlay(&of_snippets);
        let of_both = ["auth", "allow", "deny", "limit"]
            .into_iter()
            .find(|key| access.has(key) && self.settings.keys.has(key));
        if let Some(key) = of_both {
            return Err(AnnotationError::SettingsConflict { key });
        }

        table.overlay(&access);
        table.overlay(&self.settings.keys);
        self.settings.define_in(part);

        Ok(())
    }
}
