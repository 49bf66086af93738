//! The annotations that restrict access: networks, limits, passwords, and services that are asked. None is passed over.

use super::annotations::{Annotations, own_secret};
use crate::{
    documents::ObjectFiles,
    objects::{ObjectKey, context::Context, part::PartDraft, settings::check_url, stable_hash, table::Table},
};

/// The variables of nginx that have the host of a request.
const HOSTS: [&str; 3] = ["$best_http_host", "$http_host", "$host"];

#[derive(Default)]
pub(super) struct Access {
    keys: Table,
    /// By their names within the Ingress.
    limits: Vec<(&'static str, Table)>,
    basic: Option<Table>,
    external: Option<External>,
    files: ObjectFiles,
}

struct External {
    url: String,
    login: Option<String>,
    headers: Vec<String>,
}

impl Access {
    pub(super) fn read(ingress: &ObjectKey, annotations: &Annotations<'_>, cx: &Context<'_>) -> Result<Self, String> {
        if annotations.asks_for_certificates() {
            return Err(
                "`auth-tls-secret` is not supported: a listener of shoal has one `client_ca` for all hosts. A Gateway can have its own"
                    .into(),
            );
        }
        let mut access = Self::default();
        for (key, name) in [("allow", "whitelist-source-range"), ("allow", "allowlist-source-range"), ("deny", "denylist-source-range")] {
            if annotations.get(name).is_some() {
                // nginx ignores the bits of an address beyond its network.
                let network =
                    |text: &str| text.parse::<ipnet::IpNet>().map_or_else(|_| text.to_string(), |network| network.trunc().to_string());
                let networks: Vec<_> = annotations.list(name).into_iter().map(network).collect();
                if networks.is_empty() {
                    return Err(format!("`{name}` has no network"));
                }
                access.keys.set(key, networks);
                access.keys.mark_origin(&format!("`{name}`"));
            }
        }
        access.read_limits(annotations, cx)?;
        access.read_basic(ingress, annotations, cx)?;
        access.read_external(annotations)?;
        if annotations.switch("enable-global-auth") == Some(false) {
            access.keys.set("auth", "none");
        }
        if annotations.get("satisfy") == Some("any") {
            cx.note("Differs", "`satisfy: any` has no effect: callers have to pass every check");
        }
        Ok(access)
    }

    fn read_limits(&mut self, annotations: &Annotations<'_>, cx: &Context<'_>) -> Result<(), String> {
        let factor = annotations.number("limit-burst-multiplier").filter(|factor| *factor > 0).unwrap_or(5);
        for (name, unit) in [("limit-rps", Some("s")), ("limit-rpm", Some("min")), ("limit-connections", None)] {
            let Some(written) = annotations.get(name) else { continue };
            let count: u64 = written.parse().map_err(|_| format!("`{name}` is a number, and not `{written}`"))?;
            let mut table = match unit {
                _ if count == 0 => continue,
                Some(unit) => {
                    Table::default().with("rate", format!("{count}/{unit}")).with("burst", count.saturating_mul(factor).min(1_000_000_000))
                }
                None => Table::default().with("concurrent", count.min(1_000_000)),
            };
            table.mark_origin(&format!("`{name}`"));
            self.limits.push((name, table));
            cx.note(
                "Differs",
                "limits count the requests of all pods together, and answer 429; in ingress-nginx each pod counts, and answers 503",
            );
        }
        for name in ["limit-whitelist", "limit-allowlist"].into_iter().filter(|name| annotations.get(name).is_some()) {
            cx.note("NoEffect", format!("`{name}` has no effect: the limits hold for all callers"));
        }
        Ok(())
    }

    fn read_basic(&mut self, ingress: &ObjectKey, annotations: &Annotations<'_>, cx: &Context<'_>) -> Result<(), String> {
        let secret = match (annotations.get("auth-type"), annotations.get("auth-secret"), annotations.get("auth-secret-type")) {
            (None, None, _) => return Ok(()),
            (Some("basic"), Some(secret), None | Some("auth-file")) => own_secret(ingress, "auth-secret", secret)?,
            _ => {
                return Err(
                    "shoal knows `auth-type: basic` with an `auth-secret` whose key `auth` is a file of htpasswd, and no other form".into(),
                );
            }
        };
        let mut table =
            Table::default().with("type", "basic").with("file", cx.file(&secret, "auth", &mut self.files)?.display().to_string());
        table.mark_origin("`auth-secret`");
        self.basic = Some(table);
        Ok(())
    }

    fn read_external(&mut self, annotations: &Annotations<'_>) -> Result<(), String> {
        let login = annotations.get("auth-signin");
        let headers = annotations.list("auth-response-headers");
        let method = annotations.get("auth-method");
        let parameter = annotations.get("auth-signin-redirect-param").unwrap_or("rd");
        // It only says where the service's own login returns to, which `login` says here.
        annotations.get("auth-request-redirect");
        let Some(url) = annotations.get("auth-url") else { return Ok(()) };
        if method.is_some_and(|method| method != "GET") {
            return Err("`auth-method` is not supported: shoal asks by GET".into());
        }
        let login = login.map(|written| {
            let mut login = written.to_string();
            for (host, uri) in HOSTS.iter().flat_map(|host| ["$escaped_request_uri", "$request_uri"].map(|uri| (host, uri))) {
                for scheme in ["$scheme", "$pass_access_scheme", "https", "http"] {
                    login = login.replace(&format!("={scheme}://{host}{uri}"), "={url}");
                }
            }
            login = login.replace("$escaped_request_uri", "{path}").replace("$request_uri", "{path}");
            match login.split_once('?') {
                Some((_, query)) if query.split('&').any(|pair| pair.split('=').next() == Some(parameter)) => login,
                Some(_) => format!("{login}&{parameter}={{url}}"),
                None => format!("{login}?{parameter}={{url}}"),
            }
        });
        self.external = Some(External { url: url.into(), login, headers: headers.into_iter().map(String::from).collect() });
        Ok(())
    }

    /// Returns the keys of a route on this host, and defines what they name.
    pub(super) fn keys(
        &self,
        (ingress, host): (&ObjectKey, &str),
        is_challenge: bool,
        part: &mut PartDraft,
        cx: &Context<'_>,
    ) -> Result<Table, String> {
        let mut keys = self.keys.clone();
        let mut define = |kind: &str, name: &str, table: Table| {
            let name = ingress.part_name(name);
            part.definitions.insert(format!("[{kind}.\"{name}\"]"), table);
            name
        };
        if !self.limits.is_empty() {
            keys.set("limit", self.limits.iter().map(|(name, table)| define("limit", name, table.clone())).collect::<Vec<_>>());
        }
        let mut providers: Vec<_> =
            self.basic.iter().filter(|_| !is_challenge).map(|table| define("auth", "basic", table.clone())).collect();
        if let Some(external) = self.external.as_ref().filter(|_| !is_challenge) {
            let table = external.table(ingress, host, cx)?;
            providers.push(define("auth", &format!("auth-{:08x}", stable_hash(host) >> 32), table));
        }
        match &providers[..] {
            [] => {}
            [only] => keys.set("auth", only.as_str()),
            all => keys.set("auth.all", all),
        }
        part.files.extend(self.files.clone());
        Ok(keys)
    }
}

impl External {
    fn table(&self, ingress: &ObjectKey, host: &str, cx: &Context<'_>) -> Result<Table, String> {
        let is_one_host = !host.is_empty() && !host.starts_with('*');
        let filled = |name: &str, text: &str| {
            let text = HOSTS.iter().filter(|_| is_one_host).fold(text.to_string(), |text, variable| text.replace(variable, host));
            if text.contains('$') { Err(format!("`{name}` has a variable that shoal cannot fill in: `{text}`")) } else { Ok(text) }
        };
        let url = filled("auth-url", &self.url)?;
        check_url(&url, ingress, cx).map_err(|why| format!("`auth-url`: {why}"))?;
        let mut table = Table::default()
            .with("type", "external")
            .with("url", url)
            .with("timeout", "10s")
            .with("endpoint_headers", self.headers.clone());
        table.mark_origin("`auth-url`");
        if let Some(login) = &self.login {
            // A path stays on the host that the caller has asked for.
            let on_own_host = HOSTS.iter().find_map(|host| login.strip_prefix(&format!("$scheme://{host}/")));
            table.set("login", filled("auth-signin", &on_own_host.map_or(login.clone(), |path| format!("/{path}")))?);
            table.mark_origin("`auth-signin`");
        }
        Ok(table)
    }
}
