//! What refuses requests: networks, passwords, a service that is asked, and limits.

use super::{Converter, listeners::REAL_IP, proxy::Destination, steps::Way, syntax::Directive, values};
use crate::{
    convert::toml_text::{Keys, one_or_many, text},
    networks,
};
use ipnet::IpNet;
use serde_json::{Value, json};

/// What shoal sends to an external service anyway.
const SENT_TO_AUTH: [&str; 14] = [
    "host",
    "connection",
    "upgrade",
    "content-length",
    "content-type",
    "x-original-uri",
    "x-original-url",
    "x-original-method",
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-forwarded-host",
    "x-forwarded-uri",
    "x-forwarded-method",
    "x-real-ip",
];

impl<'a> Converter<'a> {
    /// `None` if all callers are denied.
    pub(super) fn guards(&mut self, way: &Way<'a, '_>) -> Option<Keys> {
        let access = way.scope.all(&["allow", "deny"]);
        let mut providers: Vec<Value> = Vec::new();
        providers.extend(way.scope.enabled("auth_basic").and_then(|basic| self.basic(way, basic)).map(Value::from));
        providers.extend(way.scope.enabled("auth_request").and_then(|request| self.external(way, request)).map(Value::from));
        if let Some(any) = way.scope.one("satisfy").filter(|it| it.arg(0) == "any" && providers.len() + access.len().min(1) > 1) {
            self.ledger.close(&any.origin, "a route asks for all of them; write the choice as `auth.optional` with a condition");
        }
        let mut keys = self.networks(way, &access)?;
        let limits = self.limits(way);
        keys.extend((!limits.is_empty()).then(|| ("limit", one_or_many(limits))));

        let own: Vec<&Directive> = REAL_IP.iter().flat_map(|name| way.scope.all(&[name])).collect();
        let differ = !own.iter().map(|it| &it.args).eq(self.real_ip.iter().map(|it| &it.args));
        if let Some(first) = own.iter().chain(&self.real_ip).find(|it| differ && it.name() == REAL_IP[0]) {
            let why = "shoal has one list of trusted proxies for all routes";
            if keys.is_empty() { self.ledger.differs(&first.origin, why) } else { self.ledger.close(&first.origin, why) }
        }
        match providers.len() {
            0 => {}
            1 => keys.push(("auth", providers.remove(0))),
            _ => keys.push(("auth", json!({ "all": providers }))),
        }
        Some(keys)
    }

    /// For nginx the first line that fits counts, for shoal `deny`.
    fn networks(&mut self, way: &Way<'a, '_>, access: &[&Directive]) -> Option<Keys> {
        let mut allowed = Vec::<IpNet>::new();
        let mut denied = Vec::<IpNet>::new();
        let texts = |list: &[IpNet]| -> Value {
            let text = |it: &IpNet| if it.prefix_len() == it.max_prefix_len() { it.addr().to_string() } else { it.to_string() };
            IpNet::aggregate(&list.to_vec()).iter().map(text).collect()
        };
        let mut variables = Vec::new();
        for line in access.iter().filter(|line| line.arg(0) != "unix:") {
            self.ledger.converted(&line.origin);
            let is_allow = line.name() == "allow";
            let written = way.location.variables.resolve(line.arg(0));
            if written == "all" && is_allow {
                break;
            }
            if written == "all" {
                let mut allow = texts(&allowed);
                allow.as_array_mut()?.extend(variables.clone());
                return (allow != json!([])).then(|| vec![("allow", allow)]);
            }
            if written.contains("${") && is_allow && denied.is_empty() {
                variables.push(text(&written));
                continue;
            }
            let (own, earlier) = if is_allow { (&mut allowed, &denied) } else { (&mut denied, &allowed) };
            match networks::parse([&*written]).and_then(|network| networks::without_all(network, earlier)) {
                Some(rest) if is_allow || variables.is_empty() => own.extend(rest),
                _ => self.ledger.close(&line.origin, "it is no network that can be set apart from those before it"),
            }
        }
        Some(if denied.is_empty() { Keys::new() } else { vec![("deny", texts(&denied))] })
    }

    fn basic(&mut self, way: &Way<'a, '_>, basic: &Directive) -> Option<String> {
        let file = way.scope.one("auth_basic_user_file");
        let resolved = file.map(|file| way.location.variables.resolve(file.arg(0))).filter(|file| !file.contains("$("));
        let (Some(file), Some(resolved), false) = (file, resolved, basic.arg(0).contains('$')) else {
            self.ledger.close(&basic.origin, "it needs one fixed file of users");
            return None;
        };
        self.ledger.converted(&file.origin);
        self.ledger.differs(&basic.origin, "endpoints get the user in `X-Shoal-Client`, and no `Authorization`");
        Some(self.output.define("auth", "users", vec![("type", "basic".into()), ("file", text(&resolved))]))
    }

    fn external(&mut self, way: &Way<'a, '_>, request: &Directive) -> Option<String> {
        let url = self.auth_url(request.arg(0));
        let Some(url) = url else {
            let why = "its location has to have `proxy_pass` to one address, and no steps, protection or headers of its own";
            self.ledger.close(&request.origin, why);
            return None;
        };
        self.ledger.differs(&request.origin, "callers get the service's own refusal, and 503 if it fails");
        let mut keys: Keys = vec![("type", "external".into()), ("url", text(&url)), ("timeout", "10s".into())];
        let headers: Vec<String> = way.scope.all(&["proxy_set_header"]).into_iter().filter_map(|set| answer_header(way, set)).collect();
        keys.extend((!headers.is_empty()).then(|| ("endpoint_headers", headers.into())));
        Some(self.output.define("auth", request.arg(0), keys))
    }

    fn auth_url(&mut self, target: &str) -> Option<String> {
        let location = self.location_of(target).filter(|_| !target.contains(['$', '?']))?;
        let own = location.scope.own();
        self.ledger.reasons.extend(own.closed.iter().cloned());
        let pass = location.pass().filter(|_| ["return", "rewrite", "if", "try_files"].iter().all(|name| own.one(name).is_none()))?;
        let is_sent = |set: &&Directive| {
            let name = set.arg(0).to_ascii_lowercase();
            SENT_TO_AUTH.contains(&&*name) || name == "x-request-id" || set.arg(1) == format!("$http_{}", name.replace('-', "_"))
        };
        let changes = ["proxy_method", "proxy_pass_request_headers"].iter().any(|name| location.scope.one(name).is_some());
        if changes || !location.scope.all(&["proxy_set_header"]).iter().all(is_sent) {
            return None;
        }
        let resolved = location.variables.resolve(pass.arg(0));
        let destination = Destination::parse(&resolved).filter(|it| !it.uri.contains(['$', '?']) && !it.authority.starts_with("unix:"))?;
        let path = match destination.uri {
            "" => target.to_string(),
            uri if pass.arg(0).contains('$') && resolved != pass.arg(0) => uri.into(),
            uri => format!("{uri}{}", target.strip_prefix(location.paths.start())?),
        };
        let mut endpoint = destination.endpoint();
        if let Some((upstream, block)) = self.upstreams.get(&destination.authority.to_ascii_lowercase()) {
            self.ledger.reasons.extend(block.closed.iter().cloned());
            if block.all("server").len() > 1 {
                self.ledger.differs(&upstream.origin, "only its first server is asked about callers");
            }
            endpoint = destination.endpoint_of(block.all("server").first()?);
        }
        self.ledger.converted(&pass.origin);
        Some(endpoint + &path)
    }

    fn limits(&mut self, way: &Way<'a, '_>) -> Vec<Value> {
        let mut names = Vec::new();
        for limit in [way.scope.all(&["limit_req"]), way.scope.all(&["limit_conn"])].concat() {
            let is_rate = limit.name() == "limit_req";
            let name = if is_rate { limit.parameter("zone").unwrap_or_default() } else { limit.arg(0) };
            let is_named = |zone: &&&Directive| zone.parameter("zone").is_some_and(|zone| zone.split(':').next() == Some(name));
            let zone = self.http.own().all(&format!("{}_zone", limit.name())).iter().find(is_named).copied();
            let Some((zone, mut keys)) = zone.and_then(|zone| Some((zone, limit_keys(way, zone, limit)?))) else {
                self.ledger.close(&limit.origin, "its zone is missing, or has a key that shoal lacks; see `key` and `when` of a limit");
                continue;
            };
            self.ledger.converted(&zone.origin);
            self.ledger.converted(&limit.origin);
            if way.scope.one(&format!("{}_status", limit.name())).is_none_or(|status| status.arg(0) != "429") {
                self.ledger.differs(&zone.origin, "requests beyond the limit get 429");
            }
            if limit.parameter("burst").is_some() && !limit.has_arg("nodelay") {
                self.ledger.differs(&limit.origin, "requests within the burst are not delayed");
            }
            keys.extend(way.scope.enabled("limit_req_dry_run").filter(|_| is_rate).map(|_| ("mode", "shadow".into())));
            let defined = self.output.define("limit", name, keys);
            if defined.len() > name.len() {
                self.ledger.differs(&limit.origin, "each size has a count of its own, where nginx has one for the zone");
            }
            names.push(defined.into());
        }
        names
    }
}

fn limit_keys(way: &Way<'_, '_>, zone: &Directive, limit: &Directive) -> Option<Keys> {
    let key = values::key(zone.arg(0))?;
    let mut keys: Keys = match zone.parameter("rate") {
        Some(rate) => {
            let rate = way.location.variables.resolve(rate).replace("r/s", "/s").replace("r/m", "/min");
            // nginx admits one request, and the burst beside it.
            let burst = limit.parameter("burst").map_or(Some(0), |burst| burst.parse::<u32>().ok())?.checked_add(1)?;
            vec![("rate", text(&rate)), ("burst", burst.into())]
        }
        None => vec![("concurrent", limit.arg(1).parse::<u32>().ok()?.into())],
    };
    // nginx does not count a request whose key is empty.
    let skips = key.contains(':');
    keys.push(("key", key.into()));
    keys.extend(skips.then(|| ("missing", "skip".into())));
    Some(keys)
}

/// The header's name, if `proxy_set_header` passes on the one of that name from the answer to `auth_request`.
pub(super) fn answer_header(way: &Way<'_, '_>, set: &Directive) -> Option<String> {
    way.scope.enabled("auth_request")?;
    let name = set.arg(0).to_ascii_lowercase();
    let source = way.scope.all(&["auth_request_set"]).into_iter().find(|it| it.arg(0) == set.arg(1))?;
    source.arg(1).eq_ignore_ascii_case(&format!("$upstream_http_{}", name.replace('-', "_"))).then_some(name)
}
