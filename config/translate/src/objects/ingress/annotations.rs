//! Reads the ingress-nginx annotations of an Ingress, and reports those that the translation has
//! not handled.

use crate::objects::{
    ObjectKey, ObjectKind,
    context::Context,
    error::AnnotationError,
    object::SETTINGS_ANNOTATION,
    problem::Reason,
    specs::{Texts, ingress::Ingress},
};
use std::{cell::RefCell, collections::BTreeSet};

const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// Substrings that mark the name of an annotation as one that may restrict access.
#[rustfmt::skip]
const RESTRICTING: [&str; 14] = [
    "auth-", "whitelist", "allowlist", "denylist", "blacklist", "snippet", "modsecurity", "owasp",
    "waf", "jwt", "passthrough", "global-rate-limit", "app-protect", "policies",
];

/// The annotations that shoal does not need, or that ingress-nginx itself ignores. An entry that
/// ends in `-` is a name prefix.
#[rustfmt::skip]
const NEEDLESS: [&str; 33] = [
    "proxy-buffer-size", "proxy-buffering", "proxy-buffers-number", "proxy-busy-buffers-size",
    "proxy-max-temp-file-size", "proxy-http-version", "proxy-send-timeout",
    "client-body-buffer-size", "enable-rewrite-log", "enable-websocket",
    "enable-underscores-in-headers", "listen-ports-ssl", "session-cookie-hash", "affinity-mode",
    "service-upstream", "preserve-trailing-slash", "http2-push-preload", "auth-cache-",
    "auth-keepalive", "auth-keepalive-", "proxy-ssl-server-name", "proxy-ssl-verify-depth",
    "auth-always-set-cookie", "enable-opentracing", "opentracing-", "enable-opentelemetry",
    "opentelemetry-", "enable-influxdb", "influxdb-", "modsecurity-transaction-id",
    "secure-backends", "websocket-services", "connection-proxy-header",
];

/// The annotations of an Ingress. It records which have been read, so that the unhandled ones can
/// be reported.
pub(super) struct Annotations<'a> {
    all: &'a Texts,
    asked: RefCell<BTreeSet<&'static str>>,
}

impl<'a> Annotations<'a> {
    pub(super) fn of(ingress: &'a Ingress) -> Self {
        Self {
            all: &ingress.annotations,
            asked: RefCell::default(),
        }
    }

    /// Returns the trimmed value of an ingress-nginx annotation, and marks it as read. An empty
    /// value counts as missing.
    pub(super) fn get(&self, name: &'static str) -> Option<&'a str> {
        self.asked.borrow_mut().insert(name);
        self.all
            .get(&format!("{PREFIX}{name}"))
            .map(|value| value.trim())
            .filter(|value| !value.is_empty())
    }

    pub(super) fn switch(&self, name: &'static str) -> Option<bool> {
        match self.get(name)? {
            "true" | "True" | "TRUE" | "t" | "T" | "1" => Some(true),
            "false" | "False" | "FALSE" | "f" | "F" | "0" => Some(false),
            _ => None,
        }
    }

    pub(super) fn is_on(&self, name: &'static str) -> bool {
        self.switch(name) == Some(true)
    }

    pub(super) fn number(&self, name: &'static str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    pub(super) fn list(&self, name: &'static str) -> Vec<&'a str> {
        self.get(name)
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .collect()
    }

    /// Returns the `shoal/settings` annotation: the name of a ConfigMap with shoal's own settings
    /// for the Ingress.
    pub(super) fn settings(&self) -> Option<&'a str> {
        self.all.get(SETTINGS_ANNOTATION).map(String::as_str)
    }

    /// Whether the annotation `name` is present with an empty value.
    pub(super) fn is_empty(&self, name: &str) -> bool {
        self.all
            .get(&format!("{PREFIX}{name}"))
            .is_some_and(|value| value.trim().is_empty())
    }

    /// Returns all entries of `server-alias` in lower case, including regular expressions.
    pub(super) fn written_aliases(&self) -> Vec<String> {
        self.list("server-alias")
            .into_iter()
            .flat_map(str::split_whitespace)
            .map(str::to_ascii_lowercase)
            .collect()
    }

    /// Returns the entries of `server-alias` that are host names.
    pub(super) fn aliases(&self) -> Vec<String> {
        let is_name = |alias: &String| {
            alias
                .strip_prefix("*.")
                .unwrap_or(alias)
                .split('.')
                .all(config::is_dns_label)
        };

        self.written_aliases().into_iter().filter(is_name).collect()
    }

    /// Returns the annotations that are meant for any nginx controller, each as domain, name and
    /// value.
    fn of_any_nginx(&self) -> impl Iterator<Item = (&'a str, &'a str, &'a str)> {
        let all = self
            .all
            .iter()
            .filter_map(|(key, value)| Some((key.split_once('/')?, value)));
        all.filter(|((domain, _), _)| {
            domain.ends_with("ingress.kubernetes.io") || ["nginx.org", "nginx.com"].contains(domain)
        })
        .map(|((domain, name), value)| (domain, name, value.trim()))
    }

    pub(super) fn may_restrict(&self) -> bool {
        self.settings().is_some()
            || self
                .of_any_nginx()
                .any(|(_, name, _)| restricts(name) || name.starts_with("limit-"))
    }

    pub(super) fn asks_for_certificates(&self) -> bool {
        self.get("auth-tls-secret").is_some() && self.get("auth-tls-verify-client") != Some("off")
    }

    /// Warns about the annotations that were never read. Returns `Err` if one of them may restrict
    /// access.
    pub(super) fn check_rest(&self, cx: &Context<'_>) -> Result<(), AnnotationError> {
        let asked = self.asked.borrow();
        for (domain, name, value) in self.of_any_nginx() {
            let is_needless = NEEDLESS
                .iter()
                .any(|it| *it == name || it.ends_with('-') && name.starts_with(it));
            let is_own = PREFIX.strip_suffix('/') == Some(domain);
            let is_handled = if is_own {
                asked.contains(name)
            } else {
                self.all.contains_key(&format!("{PREFIX}{name}"))
            };

            let is_off = ["", "false", "off"].contains(&value)
                || name.starts_with("auth-tls-") && is_own
                || name == "modsecurity-snippet"
                    && value
                        .trim_end_matches(';')
                        .eq_ignore_ascii_case("SecRuleEngine Off");

            let admits_all = name.ends_with("list-source-range")
                && !name.starts_with("deny")
                && value == "0.0.0.0/0";
            if restricts(name) && !admits_all && !(is_handled || is_needless || is_off) {
                return Err(AnnotationError::UnknownRestriction {
                    domain: domain.into(),
                    name: name.into(),
                });
            }

            if !(is_handled || is_needless || is_off) {
                cx.note(
                    Reason::NoEffect,
                    format!("the annotation `{domain}/{name}` has no effect"),
                );
            }
        }

        Ok(())
    }
}

fn restricts(name: &str) -> bool {
    RESTRICTING.iter().any(|part| name.contains(part))
}

/// Parses a reference to a Secret, `NAME` or `NAMESPACE/NAME`. A namespace other than that of the
/// Ingress is an error.
pub(super) fn own_secret(
    ingress: &ObjectKey,
    annotation: &str,
    written: &str,
) -> Result<ObjectKey, AnnotationError> {
    match written
        .split_once('/')
        .unwrap_or((&ingress.namespace, written))
    {
        (namespace, name) if *namespace == *ingress.namespace => {
            Ok(ObjectKey::new(ObjectKind::Secret, namespace, name))
        }
        _ => Err(AnnotationError::ForeignSecret {
            annotation: annotation.into(),
            written: written.into(),
            namespace: ingress.namespace.clone(),
        }),
    }
}
