//! Converts nginx's `auth_request`: the authentication service, which of its response headers are
//! forwarded to endpoints, and the redirect to its login page.

use super::{
    Converter, error_pages::page_for, forwarding::is_sent_to_auth, proxy::Destination,
    requests::RequestSet, syntax::Directive, values,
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

/// Returns the name of a header of the `auth_request` response, if the nginx string `resolved`
/// consists only of that header's variable.
pub(super) fn answer_header(resolved: &str) -> Option<String> {
    Some(
        values::only_variable(resolved)?
            .strip_prefix("auth_http_")?
            .replace('_', "-"),
    )
}

impl<'a> Converter<'a> {
    /// Returns a copy of `requests`, a set of requests in an nginx location, with the variables of
    /// `auth_request_set`. These are empty until the authentication service has answered.
    pub(super) fn with_auth_variables(&mut self, requests: &RequestSet<'a>) -> RequestSet<'a> {
        let mut asked = requests.clone();
        if requests.scope.enabled("auth_request").is_some() {
            for set in requests.scope.all(&["auth_request_set"]) {
                self.ledger.converted(&set.origin);
                asked.variables.set(
                    set.arg(0),
                    &asked.resolve(set.arg(1)).replace("$(upstream_", "$(auth_"),
                );
            }
        }

        asked
    }

    /// Defines an external provider for an `auth_request`, and returns its name.
    pub(super) fn external(
        &mut self,
        requests: &RequestSet<'a>,
        request: &Directive,
    ) -> Option<String> {
        let Some(url) = self.auth_url(requests, request.arg(0)) else {
            let why = "its location has to have `proxy_pass` to one address, and no steps, \
                       protection, or headers with other values than the request's";
            self.ledger.close(&request.origin, why);
            return None;
        };

        self.ledger.differs(
            &request.origin,
            "callers get the service's own refusal, and 503 if it fails",
        );

        let mut keys: Keys = vec![
            ("type", "external".into()),
            ("url", text(&url)),
            ("timeout", "10s".into()),
        ];
        let mut same = Vec::new();
        let mut renamed = Map::new();

        // The named location behind `try_files` has the variables, too.
        let behind = requests
            .location
            .scope
            .own()
            .one("try_files")
            .and_then(|it| self.named.get(&**it.args.last()?));

        for set in behind
            .map_or(&requests.scope, |named| &named.scope)
            .all(&["proxy_set_header"])
        {
            let name = set.arg(0).to_ascii_lowercase();
            match answer_header(&requests.resolve(set.arg(1))) {
                Some(source) if source == name => same.push(name),
                Some(source) => _ = renamed.insert(name, source.into()),
                None => {}
            }
        }

        keys.extend((!same.is_empty()).then(|| ("endpoint_headers", same.into())));
        keys.extend((!renamed.is_empty()).then(|| ("renamed_headers", renamed.into())));
        keys.extend(
            self.login(requests)
                .into_iter()
                .flat_map(|login| [("login", text(&login)), ("login_for", "all".into())]),
        );

        let name = request
            .arg(0)
            .split('/')
            .find(|word| !["", "internal"].contains(word))
            .unwrap_or("auth");

        Some(self.output.define("auth", name, keys))
    }

    /// Returns the login URL to which `error_page 401` sends callers.
    pub(super) fn login(&mut self, requests: &RequestSet<'a>) -> Option<String> {
        let page = page_for(requests, "401")?;
        let origin = &page.directive.origin;
        let mut target = requests.resolve(page.target);
        if target.starts_with(['/', '@']) {
            let location = self
                .location_of(page.target)
                .filter(|it| it.closed.is_empty() && it.scope.own().one("if").is_none())?;
            let inner = requests.in_location(&location);
            match location
                .scope
                .own()
                .one("return")
                .filter(|it| it.arg(0).starts_with('3'))
            {
                Some(returning) => target = inner.resolve(returning.arg(1)),
                None if inner.pass.is_some()
                    && target.starts_with('/')
                    && !target.contains('?')
                    && inner.scope.one("internal").is_none() =>
                {
                    self.ledger.differs(
                        origin,
                        "callers are redirected to this page, where nginx shows it at their own \
                         address",
                    );
                    return Some(format!("{target}?rd={{path}}"));
                }
                None => return None,
            }
        }

        if answer_header(&target).is_some_and(|name| name == "location") {
            self.ledger.converted(origin);
            return Some("{location}".into());
        }

        let target = target
            .replace("$(http_host)", "$(host)")
            .replace("$(forwarded_proto)", "$(scheme)")
            .replace("$(escaped_url)", "{url}");

        let own = [
            "$(scheme)://$(host)".to_string(),
            format!("{}://$(host)", requests.variables.facts.get("scheme")?),
        ];
        let mut login = own.iter().fold(target, |text, origin| {
            text.replace(&format!("{origin}$(request_uri)"), "{url}")
        });
        login = own
            .iter()
            .find_map(|origin| login.strip_prefix(origin))
            .unwrap_or(&login)
            .replace("$(request_uri)", "{path}");

        login = login.replace("$(request_method)", "{method}");
        if login.contains("$(") || !login.starts_with(['/', 'h', '$']) {
            return None;
        }

        self.ledger.differs(
            origin,
            "the redirect is a 302 with only the headers that have `always`, and the address to \
             return to is escaped in it",
        );

        Some(login)
    }

    fn auth_url(&mut self, requests: &RequestSet<'a>, target: &str) -> Option<String> {
        if target.contains(['$', '?']) {
            return None;
        }

        let location = self.location_of(target)?;
        let own = location.scope.own();
        self.ledger.reasons.extend(own.closed.iter().cloned());
        if ["return", "rewrite", "if", "try_files"]
            .iter()
            .any(|name| own.one(name).is_some())
        {
            return None;
        }

        let pass = location.pass()?;
        let mut inner = requests.in_location(&location);
        for set in own.all("set") {
            inner.variables.set(set.arg(0), &inner.resolve(set.arg(1)));
        }

        let changes = location
            .scope
            .one("proxy_method")
            .is_some_and(|it| it.arg(0) != "GET")
            || location
                .scope
                .one("proxy_pass_request_headers")
                .is_some_and(|it| it.arg(0) == "off");

        for set in location.scope.all(&["proxy_set_header"]) {
            let name = set.arg(0).to_ascii_lowercase();
            if FOR_REDIRECTS.contains(&&*name) {
                self.ledger.differs(
                    &set.origin,
                    "the service gets `X-Original-URL` and `X-Forwarded-*` in its place",
                );
            } else if changes || !is_sent_to_auth(&name, &inner.resolve(set.arg(1))) {
                return None;
            }
        }

        let resolved = inner.resolve(pass.arg(0));
        let destination = Destination::parse(&resolved)
            .filter(|it| !changes && !it.uri.contains('$') && !it.authority.starts_with("unix:"))?;
        let path = match destination.uri {
            "" => target.to_string(),
            uri if pass.arg(0).contains('$') && resolved != pass.arg(0) => uri.into(),
            uri => format!("{uri}{}", target.strip_prefix(location.start.as_deref()?)?),
        };

        let mut endpoint = destination.endpoint();
        if let Some((upstream, block)) = self
            .upstreams
            .get(&destination.authority.to_ascii_lowercase())
        {
            self.ledger.reasons.extend(block.closed.iter().cloned());
            if block.all("server").len() > 1 {
                self.ledger.differs(
                    &upstream.origin,
                    "only its first server is asked about callers",
                );
            }

            endpoint = destination.endpoint_of(block.all("server").first()?);
        }

        self.ledger.converted(&pass.origin);
        Some(endpoint + &path)
    }
}
