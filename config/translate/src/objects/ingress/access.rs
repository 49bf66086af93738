//! Translates the Ingress annotations that restrict access: networks, limits, passwords and
//! external authentication. A restriction that cannot be translated is an error, so that the
//! Ingress answers 503 and is not served without it.

use super::{
    annotations::{Annotations, own_secret},
    external::External,
    paths::IngressPath,
    values,
};
use crate::objects::{
    ObjectKey,
    context::Context,
    error::AnnotationError,
    part::PartDraft,
    problem::Reason,
    stable_hash,
    table::{Origin, Table},
    texts,
};
use config::{AuthRule, documents::ObjectFiles, networks};
use config_reader::shared_definitions::SharedDefinitions;
use ipnet::IpNet;
use serde_json::Value;

/// The two names of the annotation that lists the allowed networks.
const ALLOW_LISTS: [&str; 2] = ["whitelist-source-range", "allowlist-source-range"];

#[derive(Default)]
pub(super) struct Access {
    /// The route keys `allow` and `deny`.
    keys: Table,
    /// The limits that the annotations define, by their names within the Ingress.
    limits: Vec<(&'static str, Table)>,
    /// The provider that checks passwords.
    basic: Option<Table>,
    external: Option<External>,
    /// The password file, from its Secret.
    files: ObjectFiles,
    /// Whether the `auth` of `[defaults]` applies in addition to the Ingress's password, as
    /// ingress-nginx's `global-auth-url` does.
    keeps_global_login: bool,
    /// Whether the Ingress has `satisfy: any`, so that a caller needs to pass only one of its
    /// access checks.
    pub(super) is_any_enough: bool,
}

impl Access {
    pub(super) fn read(
        ingress: &ObjectKey,
        annotations: &Annotations<'_>,
        cx: &Context<'_>,
    ) -> Result<Self, AnnotationError> {
        if annotations.asks_for_certificates() {
            return Err(AnnotationError::ClientCertificates);
        }

        let mut access = Self::default();
        access.read_networks(annotations)?;
        access.read_limits(annotations, cx)?;
        access.read_basic(ingress, annotations, cx)?;
        access.external = External::read(annotations, cx)?;
        access.keeps_global_login = annotations.switch("enable-global-auth") != Some(false);
        access.is_any_enough = annotations.get("satisfy") == Some("any");

        Ok(access)
    }

    /// Whether the Ingress restricts access by networks, a password or an external authentication
    /// service.
    pub(super) fn restricts(&self) -> bool {
        !self.keys.entries.is_empty() || self.basic.is_some() || self.external.is_some()
    }

    fn read_networks(&mut self, annotations: &Annotations<'_>) -> Result<(), AnnotationError> {
        for (key, name) in [
            ("allow", ALLOW_LISTS[0]),
            ("allow", ALLOW_LISTS[1]),
            ("deny", "denylist-source-range"),
        ] {
            // With an empty list, ingress-nginx refuses all callers. The exception is an empty
            // allow list whose other name has a value.
            if annotations.is_empty(name) {
                let has_other_name = key == "allow"
                    && ALLOW_LISTS
                        .iter()
                        .any(|other| annotations.get(other).is_some());
                if !has_other_name {
                    return Err(AnnotationError::EmptyNetworks { annotation: name });
                }
            }
            if annotations.get(name).is_none() {
                continue;
            }

            let networks: Vec<_> = annotations
                .list(name)
                .into_iter()
                .map(values::network)
                .collect();
            if networks.is_empty() {
                return Err(AnnotationError::NoNetwork { annotation: name });
            }

            self.keys.set(key, networks);
            self.keys.mark_origin(&Origin::required(name));
        }

        Ok(())
    }

    fn read_limits(
        &mut self,
        annotations: &Annotations<'_>,
        cx: &Context<'_>,
    ) -> Result<(), AnnotationError> {
        let burst_factor = annotations
            .number("limit-burst-multiplier")
            .filter(|factor| *factor > 0)
            .unwrap_or(5);

        // A limit without a unit of time is one on concurrent requests.
        for (name, unit) in [
            ("limit-rps", Some("s")),
            ("limit-rpm", Some("min")),
            ("limit-connections", None),
        ] {
            let Some(written) = annotations.get(name) else {
                continue;
            };

            let count: u64 = written
                .parse()
                .map_err(|source| AnnotationError::InvalidNumber {
                    annotation: name,
                    written: written.into(),
                    source,
                })?;

            if count == 0 {
                continue;
            }

            let mut table = match unit {
                Some(unit) => Table::default()
                    .with("rate", format!("{count}/{unit}"))
                    .with(
                        "burst",
                        count.saturating_mul(burst_factor).min(1_000_000_000),
                    ),
                None => Table::default().with("concurrent", count.min(1_000_000)),
            };

            table.mark_origin(&Origin::required(name));
            self.limits.push((name, table));
            cx.note(
                Reason::Differs,
                "limits are shared across all pods and respond with 429, whereas ingress-nginx \
                 counts per pod and responds with 503",
            );
        }

        for name in ["limit-whitelist", "limit-allowlist"] {
            if annotations.get(name).is_some() {
                cx.note(
                    Reason::NoEffect,
                    format!("`{name}` has no effect: limits apply to all callers"),
                );
            }
        }

        Ok(())
    }

    fn read_basic(
        &mut self,
        ingress: &ObjectKey,
        annotations: &Annotations<'_>,
        cx: &Context<'_>,
    ) -> Result<(), AnnotationError> {
        let realm = annotations.get("auth-realm");
        let secret = match (
            annotations.get("auth-type"),
            annotations.get("auth-secret"),
            annotations.get("auth-secret-type"),
        ) {
            (None, None, _) => return Ok(()),
            (Some("basic"), Some(secret), None | Some("auth-file")) => {
                own_secret(ingress, "auth-secret", secret)?
            }
            _ => {
                return Err(AnnotationError::AuthType);
            }
        };

        let file = cx.file(&secret, "auth", &mut self.files)?;
        let mut table = Table::default()
            .with("type", "basic")
            .with("file", file.display().to_string());

        match realm {
            Some(realm) if config::is_realm(realm) => table.set("realm", realm),
            Some(_) => cx.note(
                Reason::NoEffect,
                "`auth-realm` has no effect: the value must be printable ASCII without quotes",
            ),
            None => {}
        }

        table.mark_origin(&Origin::required("auth-secret"));
        self.basic = Some(table);

        Ok(())
    }

    /// Returns the route keys that restrict access to a path under `host`, and defines the
    /// providers and limits that they name.
    pub(super) fn keys(
        &self,
        ingress: &ObjectKey,
        path: &IngressPath,
        host: &str,
        part: &mut PartDraft,
        cx: &Context<'_>,
    ) -> Result<Table, AnnotationError> {
        let mut keys = self.keys.clone();
        part.files.extend(self.files.clone());

        if !self.limits.is_empty() {
            let mut names = Vec::new();
            for (name, table) in &self.limits {
                names.push(define(part, ingress, "limit", name, table.clone()));
            }
            keys.set("limit", names);
        }

        // A certificate authority has no credential with which to fetch an ACME challenge.
        if path.is_challenge() {
            return Ok(keys);
        }

        let providers = self.providers(ingress, path, host, part, cx)?;
        match &providers[..] {
            [] if !self.keeps_global_login => keys.set("auth", "none"),
            // The `auth` of `[defaults]` applies, if there is one.
            [] => {}
            _ if self.is_any_enough => {
                // The networks do not refuse callers then. They say who needs no credential.
                let exempt = exempt_networks(&keys.take(&["allow", "deny"]))?;
                keys.set("auth.any", providers);
                keys.set("auth.except", exempt);
            }
            [only] => keys.set("auth", only.as_str()),
            all => keys.set("auth.all", all),
        }

        Ok(keys)
    }

    /// Defines the authentication providers of a path under `host`, and returns their names.
    fn providers(
        &self,
        ingress: &ObjectKey,
        path: &IngressPath,
        host: &str,
        part: &mut PartDraft,
        cx: &Context<'_>,
    ) -> Result<Vec<String>, AnnotationError> {
        let mut providers = Vec::new();
        if let Some(table) = &self.basic {
            providers.push(define(part, ingress, "auth", "basic", table.clone()));
        }

        let shared = cx.shared()?;
        if let Some(external) = &self.external {
            let table = external.table(ingress, host, &path.variables(ingress), cx)?;
            let name = external_name(external, host, path);
            providers.push(define(part, ingress, "auth", &name, table));

            // `auth-url` takes the place of the `auth` of `[defaults]`.
            return Ok(providers);
        }

        // A route with an `auth` of its own does not get that of `[defaults]`, so it has to name
        // those providers too.
        let exempts_networks = self.is_any_enough && self.keys.has("allow");
        let has_own_auth = self.basic.is_some() || exempts_networks;
        if self.keeps_global_login && has_own_auth {
            providers.extend(self.global_providers(shared)?);
        }

        Ok(providers)
    }

    /// Returns the providers in the `auth` of `[defaults]`. Fails if one `auth` cannot have both
    /// them and those of the Ingress.
    fn global_providers(&self, shared: &SharedDefinitions) -> Result<Vec<String>, AnnotationError> {
        let Some(global) = shared.default_auth() else {
            return Ok(Vec::new());
        };

        // One `auth` asks either for any or for all of its providers, and cannot mix the two.
        let own_rule = if self.is_any_enough {
            AuthRule::Any
        } else {
            AuthRule::All
        };
        let is_joinable = global.names.len() == 1 || global.rule == own_rule;
        if !is_joinable || !global.exempt.is_empty() {
            return Err(AnnotationError::GlobalAuthConflict);
        }

        Ok(global
            .names
            .iter()
            .map(|name| name.value.to_string())
            .collect())
    }
}

/// Returns the name of the provider for `auth-url`, within its Ingress. Paths of one host share the
/// provider, unless its address has a variable of the path.
fn external_name(external: &External, host: &str, path: &IngressPath) -> String {
    let identity = if external.depends_on_path() {
        format!("{host}{}", path.path)
    } else {
        host.to_string()
    };

    format!("auth-{:08x}", stable_hash(&identity) >> 32)
}

/// Adds a `[KIND.NAME]` table of an Ingress to `part`, and returns its full name.
fn define(
    part: &mut PartDraft,
    ingress: &ObjectKey,
    kind: &str,
    name: &str,
    table: Table,
) -> String {
    let name = ingress.part_name(name);
    part.definitions.insert((kind.into(), name.clone()), table);
    name
}

/// Returns the networks that are exempt from authentication. With `satisfy: any`, callers from the
/// networks in `allow` need no credential, unless `deny` lists them too. All other callers can
/// still get access with a credential.
fn exempt_networks(lists: &Table) -> Result<Value, AnnotationError> {
    let allowed = parse_networks(lists, "allow")?;
    let denied = parse_networks(lists, "deny")?;
    let exempt = networks::without_all(allowed, &denied).ok_or(AnnotationError::InvalidNetwork)?;

    Ok(exempt.iter().map(ToString::to_string).collect())
}

fn parse_networks(lists: &Table, key: &str) -> Result<Vec<IpNet>, AnnotationError> {
    let written = lists
        .get(key)
        .into_iter()
        .flat_map(|entry| texts(&entry.value));
    networks::parse(written).ok_or(AnnotationError::InvalidNetwork)
}
