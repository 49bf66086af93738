//! Reads the ingress-nginx annotations of an Ingress, and reports those that the translation has
//! not handled.

use super::values;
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

/// Those of them that work on a connection which is not decrypted.
const FOR_TUNNELS: [&str; 4] = [
    "ssl-passthrough",
    "whitelist-source-range",
    "allowlist-source-range",
    "denylist-source-range",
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
    read: RefCell<BTreeSet<&'static str>>,
}

impl<'a> Annotations<'a> {
    pub(super) fn from_ingress(ingress: &'a Ingress) -> Self {
        Self {
            all: &ingress.annotations,
            read: RefCell::default(),
        }
    }

    /// Returns the trimmed value of an ingress-nginx annotation, and marks it as read. An empty
    /// value counts as missing.
    pub(super) fn get(&self, name: &'static str) -> Option<&'a str> {
        self.mark_read(name);
        self.all
            .get(&format!("{PREFIX}{name}"))
            .map(|value| value.trim())
            .filter(|value| !value.is_empty())
    }

    /// Keeps an annotation from being reported as unhandled.
    pub(super) fn mark_read(&self, name: &'static str) {
        self.read.borrow_mut().insert(name);
    }

    pub(super) fn switch(&self, name: &'static str) -> Option<bool> {
        values::switch(self.get(name)?)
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
        let mut aliases = self.written_aliases();
        aliases.retain(|alias| is_host_name(alias));
        aliases
    }

    /// Returns the annotations that are meant for any nginx controller.
    fn for_any_nginx(&self) -> impl Iterator<Item = NginxAnnotation<'a>> {
        self.all
            .iter()
            .filter_map(|(key, value)| NginxAnnotation::parse(key, value))
    }

    /// Whether any annotation, supported or not, may restrict or limit access.
    pub(super) fn may_restrict(&self) -> bool {
        self.settings().is_some()
            || self
                .for_any_nginx()
                .any(|NginxAnnotation { name, .. }| restricts(name) || name.starts_with("limit-"))
    }

    /// Whether the Ingress may refuse callers that a tunnel of another Ingress would let in.
    pub(super) fn may_refuse_callers(&self) -> bool {
        self.settings().is_some()
            || self.for_any_nginx().any(|annotation| {
                let NginxAnnotation { name, value, .. } = annotation;
                let is_harmless = name == "ssl-passthrough"
                    || matches!(value, "false" | "off")
                    || annotation.is_needless();
                restricts(name) && !is_harmless
            })
    }

    /// Fails if an annotation may restrict access and cannot work on a tunnel.
    pub(super) fn check_for_tunnel(&self) -> Result<(), AnnotationError> {
        for annotation in self.for_any_nginx() {
            let NginxAnnotation { domain, name, .. } = annotation;
            let works =
                FOR_TUNNELS.contains(&name) && self.all.contains_key(&format!("{PREFIX}{name}"));
            let asks_nothing =
                annotation.is_needless() || annotation.is_off() || annotation.admits_all();

            if restricts(name) && !works && !asks_nothing {
                return Err(AnnotationError::NeedsDecryption {
                    domain: domain.into(),
                    name: name.into(),
                });
            }
        }

        Ok(())
    }

    pub(super) fn asks_for_certificates(&self) -> bool {
        self.get("auth-tls-secret").is_some() && self.get("auth-tls-verify-client") != Some("off")
    }

    /// Warns about the annotations that were never read. Returns `Err` if one of them may restrict
    /// access.
    pub(super) fn check_rest(&self, cx: &Context<'_>) -> Result<(), AnnotationError> {
        for annotation in self.for_any_nginx() {
            if self.is_handled(&annotation) || annotation.is_needless() || annotation.is_off() {
                continue;
            }

            let NginxAnnotation { domain, name, .. } = annotation;
            if restricts(name) && !annotation.admits_all() {
                return Err(AnnotationError::UnknownRestriction {
                    domain: domain.into(),
                    name: name.into(),
                });
            }
            cx.note(
                Reason::NoEffect,
                format!("annotation `{domain}/{name}` has no effect"),
            );
        }

        Ok(())
    }

    /// Whether the translation has read an annotation. One for another controller counts as handled
    /// if the Ingress has one of the same name for ingress-nginx.
    fn is_handled(&self, annotation: &NginxAnnotation<'_>) -> bool {
        let name = annotation.name;
        if annotation.is_for_ingress_nginx() {
            self.read.borrow().contains(name)
        } else {
            self.all.contains_key(&format!("{PREFIX}{name}"))
        }
    }
}

/// An annotation `DOMAIN/NAME` for ingress-nginx or another nginx controller.
struct NginxAnnotation<'a> {
    domain: &'a str,
    name: &'a str,
    value: &'a str,
}

impl<'a> NginxAnnotation<'a> {
    fn parse(key: &'a str, value: &'a str) -> Option<Self> {
        let (domain, name) = key.split_once('/')?;
        let is_for_nginx = domain.ends_with("ingress.kubernetes.io")
            || matches!(domain, "nginx.org" | "nginx.com");

        is_for_nginx.then_some(Self {
            domain,
            name,
            value: value.trim(),
        })
    }

    fn is_for_ingress_nginx(&self) -> bool {
        PREFIX.strip_suffix('/') == Some(self.domain)
    }

    fn is_needless(&self) -> bool {
        NEEDLESS.iter().any(|entry| {
            if entry.ends_with('-') {
                self.name.starts_with(entry)
            } else {
                self.name == *entry
            }
        })
    }

    /// Whether the annotation asks for nothing, so that nothing is lost without it.
    fn is_off(&self) -> bool {
        // An Ingress that asks for client certificates fails with an error before this check. In
        // any other, `auth-tls-*` has no effect in ingress-nginx either.
        let is_unused_tls_setting =
            self.is_for_ingress_nginx() && self.name.starts_with("auth-tls-");
        let disables_modsecurity = self.name == "modsecurity-snippet"
            && self
                .value
                .trim_end_matches(';')
                .eq_ignore_ascii_case("SecRuleEngine Off");

        matches!(self.value, "" | "false" | "off") || is_unused_tls_setting || disables_modsecurity
    }

    /// Whether this is an allow list for all IPv4 addresses.
    fn admits_all(&self) -> bool {
        let is_allow_list =
            self.name.ends_with("list-source-range") && !self.name.starts_with("deny");
        is_allow_list && self.value == "0.0.0.0/0"
    }
}

fn is_host_name(alias: &str) -> bool {
    let name = alias.strip_prefix("*.").unwrap_or(alias);
    name.split('.').all(config::is_dns_label)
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
    let (namespace, name) = written
        .split_once('/')
        .unwrap_or((&ingress.namespace, written));
    if *namespace != *ingress.namespace {
        return Err(AnnotationError::ForeignSecret {
            annotation: annotation.into(),
            written: written.into(),
            namespace: ingress.namespace.clone(),
        });
    }

    Ok(ObjectKey::new(ObjectKind::Secret, namespace, name))
}
