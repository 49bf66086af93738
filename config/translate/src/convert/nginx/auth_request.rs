//! Converts nginx's `auth_request`: the authentication service, which of its response headers are
//! forwarded to endpoints, and the redirect to its login page.
//!
//! In a resolved string, `$(name)` is an nginx variable that depends on the request. An
//! `auth_request` that cannot be converted closes its route, which then answers 503.

use super::{
    Converter, error_pages::page_for, forwarding::is_sent_to_auth, locations::Location,
    proxy::Destination, requests::RequestSet, syntax::Directive, values,
};
use crate::convert::toml_text::{Keys, text};
use serde_json::Map;

/// Headers that authentication services use only for the URL to return to after a login.
const FOR_REDIRECTS: [&str; 6] = [
    "x-scheme",
    "x-auth-request-redirect",
    "x-forwarded-scheme",
    "x-forwarded-ssl",
    "x-forwarded-port",
    "x-sent-from",
];

/// How nginx brings a caller without a credential to the login page.
enum LoginPage {
    /// It redirects to this URL, as with `error_page 401 https://sso.example.com/login`.
    Redirect(String),
    /// It shows the page with this path, whose location has `proxy_pass`.
    Forwarded(String),
}

/// Returns the name of a header of the `auth_request` response, if `resolved` consists only of that
/// header's variable: `x-user` for `$(auth_http_x_user)`.
pub(super) fn auth_response_header(resolved: &str) -> Option<String> {
    let name = values::only_variable(resolved)?.strip_prefix("auth_http_")?;
    Some(name.replace('_', "-"))
}

impl<'a> Converter<'a> {
    /// Returns a copy of `requests`, a set of requests in an nginx location, with the variables of
    /// `auth_request_set`. These are empty until the authentication service has answered.
    pub(super) fn with_auth_variables(&mut self, requests: &RequestSet<'a>) -> RequestSet<'a> {
        let mut requests = requests.clone();
        if requests.scope.enabled("auth_request").is_some() {
            for set in requests.scope.all(&["auth_request_set"]) {
                self.ledger.converted(&set.origin);

                // Here `$upstream_http_…` is a header of the authentication service. The made-up
                // name `$(auth_http_…)` keeps it apart from the headers of the endpoint.
                let value = requests
                    .resolve(set.arg(1))
                    .replace("$(upstream_", "$(auth_");
                requests.variables.set(set.arg(0), &value);
            }
        }

        requests
    }

    /// Defines an external provider for an `auth_request`, and returns its name.
    pub(super) fn define_external_provider(
        &mut self,
        requests: &RequestSet<'a>,
        request: &Directive,
    ) -> Option<String> {
        let Some(url) = self.auth_url(requests, request.arg(0)) else {
            let why = "the auth location must use `proxy_pass` with a single address, and must not \
                       contain rewrite directives, access control or modified request headers";
            self.ledger.close(&request.origin, why);
            return None;
        };

        self.ledger.differs(
            &request.origin,
            "the auth service's denial response is returned to the caller; if the service fails, \
             shoal responds with 503",
        );

        let mut keys: Keys = vec![
            ("type", "external".into()),
            ("url", text(&url)),
            ("protocol", "http".into()),
            ("timeout", "10s".into()),
        ];
        keys.extend(self.headers_from_auth(requests));
        if let Some(login) = self.login_url(requests) {
            keys.push(("login", text(&login)));
            keys.push(("login_for", "all".into()));
        }

        // The provider is named after the path: `/internal/sso/check` gives `sso`.
        let name = request
            .arg(0)
            .split('/')
            .find(|word| !["", "internal"].contains(word))
            .unwrap_or("auth");

        Some(self.output.define("auth", name, keys))
    }

    /// Returns the provider's keys that pass headers of the service's response on to endpoints.
    fn headers_from_auth(&self, requests: &RequestSet<'a>) -> Keys {
        // If `try_files` leads to a named location, that one forwards the requests. So its
        // `proxy_set_header` directives are the ones that use the variables of `auth_request_set`.
        let try_files = requests.location.scope.own_block().one("try_files");
        let named = try_files.and_then(|try_files| self.named_fallback(try_files));
        let scope = named.map_or(&requests.scope, |named| &named.scope);

        let mut same_name = Vec::new();
        let mut renamed = Map::new();
        for set in scope.all(&["proxy_set_header"]) {
            let Some(source) = auth_response_header(&requests.resolve(set.arg(1))) else {
                continue;
            };

            let name = set.arg(0).to_ascii_lowercase();
            if source == name {
                same_name.push(name);
            } else {
                renamed.insert(name, source.into());
            }
        }

        let mut keys = Keys::new();
        if !same_name.is_empty() {
            keys.push(("endpoint_headers", same_name.into()));
        }
        if !renamed.is_empty() {
            keys.push(("renamed_headers", renamed.into()));
        }

        keys
    }

    /// Returns the login URL to which `error_page 401` sends callers.
    pub(super) fn login_url(&mut self, requests: &RequestSet<'a>) -> Option<String> {
        let page = page_for(requests, "401")?;
        let origin = &page.directive.origin;

        let target = match self.login_page(requests, page.target)? {
            LoginPage::Redirect(target) => target,
            LoginPage::Forwarded(path) => {
                self.ledger.differs(
                    origin,
                    "callers are redirected to the login page, whereas nginx serves it at the \
                     original URL",
                );
                return Some(format!("{path}?rd={{path}}"));
            }
        };

        // The authentication service names the login page in its `Location` header.
        if auth_response_header(&target).is_some_and(|name| name == "location") {
            self.ledger.converted(origin);
            return Some("{location}".into());
        }

        let login = login_template(&target, requests.variables.facts.get("scheme")?)?;
        self.ledger.differs(
            origin,
            "the redirect uses status 302, includes only headers marked `always`, and URL-encodes \
             the return address",
        );

        Some(login)
    }

    /// Follows the `target` of `error_page 401`. Returns `None` if it is a location that neither
    /// redirects nor forwards to a page that callers can also open directly.
    fn login_page(&self, requests: &RequestSet<'a>, target: &str) -> Option<LoginPage> {
        let resolved = requests.resolve(target);
        let is_location = resolved.starts_with(['/', '@']);
        if !is_location {
            return Some(LoginPage::Redirect(resolved));
        }

        let location = self.location_of(target)?;
        let own_block = location.scope.own_block();
        if !location.closing_reasons.is_empty() || own_block.one("if").is_some() {
            return None;
        }

        let inner = requests.in_location(&location);
        if let Some(redirect) = own_block.one("return")
            && redirect.arg(0).starts_with('3')
        {
            return Some(LoginPage::Redirect(inner.resolve(redirect.arg(1))));
        }

        let is_public_page = inner.pass.is_some()
            && resolved.starts_with('/')
            && !resolved.contains('?')
            && inner.scope.one("internal").is_none();
        is_public_page.then_some(LoginPage::Forwarded(resolved))
    }

    /// Returns the URL that nginx asks for the subrequest `target`. `None` if the location of
    /// `target` does more than an external provider can.
    fn auth_url(&mut self, requests: &RequestSet<'a>, target: &str) -> Option<String> {
        if target.contains(['$', '?']) {
            return None;
        }

        let location = self.location_of(target)?;
        let own_block = location.scope.own_block();
        self.ledger
            .reasons
            .extend(own_block.closing_reasons.iter().cloned());
        let has_steps = ["return", "rewrite", "if", "try_files"]
            .iter()
            .any(|name| own_block.one(name).is_some());
        if has_steps {
            return None;
        }

        let pass = location.pass()?;
        let mut inner = requests.in_location(&location);
        for set in own_block.all("set") {
            inner.variables.set(set.arg(0), &inner.resolve(set.arg(1)));
        }
        if !self.is_subrequest_equivalent(&inner) {
            return None;
        }

        self.subrequest_url(&inner, &location, pass, target)
    }

    /// Returns the URL to which `pass`, the `proxy_pass` of `location`, sends a `subrequest` for
    /// the path `target`. `None` if that is not one fixed URL.
    fn subrequest_url(
        &mut self,
        subrequest: &RequestSet<'a>,
        location: &Location<'a>,
        pass: &Directive,
        target: &str,
    ) -> Option<String> {
        let resolved = subrequest.resolve(pass.arg(0));
        let destination = Destination::parse(&resolved)?;
        if destination.uri.contains('$') || destination.authority.starts_with("unix:") {
            return None;
        }

        let has_variables = pass.arg(0).contains('$') && resolved != pass.arg(0);

        // As in any `proxy_pass`, a URI replaces the whole path if the directive has variables, and
        // otherwise the location's prefix.
        let path = match destination.uri {
            "" => target.to_string(),
            uri if has_variables => uri.into(),
            uri => format!("{uri}{}", target.strip_prefix(location.start.as_deref()?)?),
        };
        let endpoint = self.auth_endpoint(&destination)?;

        self.ledger.converted(&pass.origin);
        Some(endpoint + &path)
    }

    /// Returns whether shoal's request to the authentication service is equivalent to nginx's
    /// subrequest. Notes each header for which shoal sends another one.
    fn is_subrequest_equivalent(&mut self, subrequest: &RequestSet<'a>) -> bool {
        let scope = &subrequest.scope;
        let changes_method = scope
            .one("proxy_method")
            .is_some_and(|method| method.arg(0) != "GET");
        let drops_headers = scope
            .one("proxy_pass_request_headers")
            .is_some_and(|pass| pass.arg(0) == "off");
        let alters_request = changes_method || drops_headers;

        for set in scope.all(&["proxy_set_header"]) {
            let name = set.arg(0).to_ascii_lowercase();
            if FOR_REDIRECTS.contains(&name.as_str()) {
                self.ledger.differs(
                    &set.origin,
                    "the auth service receives `X-Original-URL` and `X-Forwarded-*` instead of \
                     this header",
                );
            } else if alters_request || !is_sent_to_auth(&name, &subrequest.resolve(set.arg(1))) {
                return false;
            }
        }

        !alters_request
    }

    /// Returns the address of `destination`, or that of its first server if it is an `upstream`.
    fn auth_endpoint(&mut self, destination: &Destination<'_>) -> Option<String> {
        let name = destination.authority.to_ascii_lowercase();
        let Some((upstream, block)) = self.upstreams.get(&name) else {
            return Some(destination.endpoint());
        };

        self.ledger
            .reasons
            .extend(block.closing_reasons.iter().cloned());
        let servers = block.all("server");
        if servers.len() > 1 {
            self.ledger.differs(
                &upstream.origin,
                "only the upstream's first server is used for auth requests",
            );
        }

        Some(destination.endpoint_of(servers.first()?))
    }
}

/// Replaces the nginx variables in the URL of a login page with the placeholders of `login`.
/// `scheme` is that of the requests. `None` if `login` cannot express the URL.
fn login_template(target: &str, scheme: &str) -> Option<String> {
    let mut url = target
        .replace("$(http_host)", "$(host)")
        .replace("$(forwarded_proto)", "$(scheme)")
        .replace("$(escaped_url)", "{url}");

    let requested_origins = [
        "$(scheme)://$(host)".to_string(),
        format!("{scheme}://$(host)"),
    ];
    for origin in &requested_origins {
        url = url.replace(&format!("{origin}$(request_uri)"), "{url}");
    }

    // A page on the requested host needs only its path.
    let local_path = requested_origins
        .iter()
        .find_map(|origin| url.strip_prefix(origin));
    let login = local_path
        .unwrap_or(&url)
        .replace("$(request_uri)", "{path}")
        .replace("$(request_method)", "{method}");

    // No nginx variable may be left, and the URL has to begin with a path (`/`), with `http` (`h`)
    // or with an environment variable (`$`).
    let is_usable = !login.contains("$(") && login.starts_with(['/', 'h', '$']);
    is_usable.then_some(login)
}
