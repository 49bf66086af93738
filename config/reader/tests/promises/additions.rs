//! Adding a listener, a provider, a route or a key lets no refused request through, unless the
//! addition says so or the file is refused.

use super::Files;
use config::{
    AuthMethod, ClientAuth, GatewayConfig, PathRewrite, Route, RouteAction, RoutingRequest,
};
use http::{HeaderMap, Method};
use proptest::{prelude::*, sample::select};
use std::net::IpAddr;

/// Restrictions that `[defaults]` and routes can have, in two variants for each key.
const RESTRICTIONS: [[&str; 2]; 5] = [
    [r#"deny = ["10.0.0.1"]"#, r#"deny = ["10.0.0.2"]"#],
    [
        r#"scopes = ["read"]"#,
        r#"scopes = { any = ["write", "admin"] }"#,
    ],
    [
        r#"roles = { any = ["clerk", "boss"] }"#,
        r#"roles = ["boss"]"#,
    ],
    [r#"claims.kind = "staff""#, r#"claims.team = "sales""#],
    [r#"process = ["firewall"]"#, r#"process = ["audit"]"#],
];
const MATCHES: [&str; 5] = [
    "/**",
    "/admin/**",
    "/shop/**",
    "shop.test/**",
    "/admin/logo",
];
const PATHS: [&str; 4] = ["/news", "/admin/users", "/shop/admin/users", "/admin/logo"];
const OFFICE: &str = r#"allow = ["10.0.0.0/30"]"#;

#[derive(Clone, Debug)]
struct File {
    /// The CA that each listener requires certificates of.
    listeners: Vec<Option<&'static str>>,
    providers: usize,
    defaults: Vec<&'static str>,
    routes: Vec<(&'static str, Vec<&'static str>)>,
}

#[derive(Clone, Debug)]
enum Addition {
    Listener(Option<&'static str>),
    Provider,
    Route(&'static str, Vec<&'static str>),
    Default(&'static str),
    Key(usize, &'static str),
}

impl File {
    fn with(&self, addition: &Addition) -> Self {
        let mut file = self.clone();
        match addition.clone() {
            Addition::Listener(ca) => file.listeners.push(ca),
            Addition::Provider => file.providers += 1,
            Addition::Route(matched, keys) => file.routes.push((matched, keys)),
            Addition::Default(key) => file.defaults.push(key),
            Addition::Key(route, key) => file.routes[route % self.routes.len()].1.push(key),
        }
        file
    }

    fn text(&self) -> String {
        let mut text = String::from("[service.app]\nendpoints = [\"http://127.0.0.1:3000\"]\n");
        for (name, port) in [("firewall", 3001), ("audit", 3002)] {
            text += &format!(
                "[service.{name}]\nendpoints = [\"http://127.0.0.1:{port}\"]\n\
                 [processor.{name}]\nservice = \"{name}\"\nrequest = \"head\"\n"
            );
        }

        for (n, ca) in self.listeners.iter().enumerate() {
            text += &format!("[listen.l{n}]\nbind = \"127.0.0.1:{}\"\n", 8000 + n);
            if let Some(ca) = ca {
                text += &format!(
                    "tls = {{ cert = \"c.pem\", key = \"k.pem\", client_ca = \"{ca}\" }}\n"
                );
            }
        }
        for n in 0..self.providers {
            text += &format!(
                "[auth.p{n}]\ntype = \"jwt\"\nissuer = \"https://p{n}.test\"\naudiences = [\"shop\"]\n\
                 jwks = \"https://p{n}.test/keys\"\nclients = \"separate\"\n"
            );
        }

        text += &format!("[defaults]\n{}\n", self.defaults.join("\n"));
        for (n, (matched, keys)) in self.routes.iter().enumerate() {
            text +=
                &format!("[[route]]\nid = \"r{n}\"\nmatch = \"{matched}\"\nservice = \"app\"\n");
            text += &(keys.join("\n") + "\n");
        }
        text
    }

    fn load(&self) -> Option<GatewayConfig> {
        let text = self.text();
        let mut files = Files::new(&[("shoal.toml", &text)]);
        files.without_secrets = true;
        files.load("shoal.toml").gateway
    }
}

#[derive(Clone, Debug)]
struct Caller {
    address: IpAddr,
    certificate: Option<&'static str>,
    /// The provider that has issued its token.
    issuer: Option<&'static str>,
    /// Its scopes, roles and claims, and the processors that let it pass.
    has: Vec<&'static str>,
}

impl Caller {
    fn passes(&self, route: &Route) -> bool {
        let has = |value: &str| self.has.contains(&value);
        let is_in =
            |networks: &[ipnet::IpNet]| networks.iter().any(|it| it.contains(&self.address));
        let access = &route.access;

        let is_known = route.providers.iter().any(|provider| {
            matches!(provider.method, AuthMethod::Token(_))
                && Some(provider.name.as_str()) == self.issuer
        });
        let is_entitled = access.scopes.is_met(has)
            && access.roles.is_met(has)
            && access.claims.iter().all(|(_, wanted)| wanted.is_met(has));

        !is_in(&route.networks.deny)
            && (route.networks.allow.is_empty() || is_in(&route.networks.allow))
            && (route.providers.is_empty() || is_known && is_entitled)
            && route.processors().iter().all(|name| has(name))
    }

    /// Returns each way by which the caller gets the endpoint to see `path`, as the route's match
    /// and whether that has rewritten the path.
    fn ways_to(&self, path: &str, gateway: &GatewayConfig) -> Vec<(String, bool)> {
        let mut ways = Vec::new();
        for listener in &gateway.listeners {
            if let Some(tls) = &listener.tls
                && tls.client_auth == ClientAuth::Required
                && !tls
                    .client_ca
                    .iter()
                    .zip(self.certificate)
                    .any(|(ca, own)| ca.ends_with(own))
            {
                continue;
            }

            for host in ["other.test", "shop.test"] {
                for asked in [path.to_string(), format!("/shop{path}")] {
                    let request = RoutingRequest {
                        listener: &listener.name,
                        method: &Method::GET,
                        host,
                        path: &asked,
                        query: "",
                        headers: &HeaderMap::new(),
                        https: listener.tls.is_some(),
                        explicit_listener_only: false,
                    };
                    let Some(route) = gateway.routes.find(&request, &mut ()) else {
                        continue;
                    };

                    let sent = match &route.request.path {
                        Some(PathRewrite::StripPrefix(prefix)) => &asked[prefix.len()..],
                        _ => &asked,
                    };
                    if sent == path
                        && matches!(route.action, RouteAction::Forward(_))
                        && self.passes(route)
                    {
                        ways.push((route.matcher.match_text.to_string(), sent != asked));
                    }
                }
            }
        }

        ways
    }
}

fn restriction() -> impl Strategy<Value = &'static str> {
    select(RESTRICTIONS.concat())
}

fn restrictions() -> impl Strategy<Value = Vec<&'static str>> {
    let one_of_each = RESTRICTIONS.map(|both| prop::option::weighted(0.3, select(both.to_vec())));
    one_of_each.prop_map(|keys| keys.into_iter().flatten().collect())
}

fn ca() -> impl Strategy<Value = Option<&'static str>> {
    select(vec![None, Some("a.pem"), Some("b.pem")])
}

fn file() -> impl Strategy<Value = File> {
    let route =
        (restrictions(), prop::bool::weighted(0.3)).prop_map(|(mut keys, is_for_office)| {
            keys.extend(is_for_office.then_some(OFFICE));
            keys
        });
    let matches = prop::sample::subsequence(MATCHES.to_vec(), 1..=3);

    (
        ca(),
        prop::bool::weighted(0.7),
        restrictions(),
        matches,
        prop::array::uniform3(route),
    )
        .prop_map(|(ca, has_provider, defaults, matches, keys)| {
            // The other restrictions need a provider.
            let fitting = |mut keys: Vec<&'static str>| {
                keys.retain(|key| {
                    has_provider
                        || ["deny", "process", "allow"]
                            .iter()
                            .any(|it| key.starts_with(it))
                });
                keys
            };
            File {
                listeners: vec![ca],
                providers: has_provider.into(),
                defaults: fitting(defaults),
                routes: matches.into_iter().zip(keys.map(fitting)).collect(),
            }
        })
}

/// None writes `auth`, `allow`, `listen`, `[]` or `inherit`, which say who may call.
fn addition() -> impl Strategy<Value = Addition> {
    let stripped = r#"request.strip_prefix = "/shop""#;
    prop_oneof![
        1 => ca().prop_map(Addition::Listener),
        1 => Just(Addition::Provider),
        1 => (select(MATCHES.to_vec()), restrictions()).prop_map(|(it, keys)| Addition::Route(it, keys)),
        1 => restriction().prop_map(Addition::Default),
        3 => (0..3usize, restriction()).prop_map(|(route, key)| Addition::Key(route, key)),
        1 => (0..3usize).prop_map(move |route| Addition::Key(route, stripped)),
        1 => Just(Addition::Route("/shop/**", vec![stripped])),
    ]
}

/// Callers that each lack one thing, or nothing.
fn callers() -> Vec<Caller> {
    const ALL: [&str; 9] = [
        "read", "write", "admin", "clerk", "boss", "staff", "sales", "firewall", "audit",
    ];
    let rightful = Caller {
        address: [10, 0, 0, 3].into(),
        certificate: Some("a.pem"),
        issuer: Some("p0"),
        has: ALL.to_vec(),
    };

    let mut callers = Vec::new();
    let mut vary = |change: &dyn Fn(&mut Caller)| {
        let mut caller = rightful.clone();
        change(&mut caller);
        callers.push(caller);
    };
    for last in [1, 2, 9] {
        vary(&|caller| caller.address = [10, 0, 0, last].into());
    }
    for certificate in [None, Some("b.pem")] {
        vary(&|caller| caller.certificate = certificate);
    }
    for issuer in [None, Some("p1")] {
        vary(&|caller| caller.issuer = issuer);
    }
    for lacking in [
        &ALL[..1],
        &ALL[1..3],
        &ALL[3..5],
        &ALL[4..5],
        &ALL[5..6],
        &ALL[6..7],
        &ALL[7..8],
        &ALL[8..],
    ] {
        vary(&|caller| caller.has.retain(|it| !lacking.contains(it)));
    }

    callers
}

/// Whether a file has a route that would send `path` on, had the caller passed it.
fn is_routed(path: &str, file: &File) -> bool {
    let is_below = |matched: &str| {
        path.starts_with(
            matched
                .trim_start_matches("shop.test")
                .trim_end_matches('*'),
        )
    };
    file.routes.iter().any(|(matched, _)| is_below(matched))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn an_addition_lets_no_refused_request_through(file in file(), addition in addition()) {
        let (Some(before), Some(after)) = (file.load(), file.with(&addition).load()) else {
            return Ok(());
        };

        for caller in callers() {
            for path in PATHS.into_iter().filter(|path| is_routed(path, &file)) {
                if !caller.ways_to(path, &before).is_empty() {
                    continue;
                }

                // A route that takes a request by its own `match` has chosen it.
                let is_chosen = |(matched, _): &(String, bool)| {
                    matches!(&addition, Addition::Route(new, _) if new == matched)
                };
                // Under another path, a route may only not be open where the first is protected.
                let is_stranger = caller.issuer.is_none() || caller.address == IpAddr::from([10, 0, 0, 9]);
                let mut ways = caller.ways_to(path, &after);
                ways.retain(|way| if way.1 { is_stranger && file.providers == 0 } else { !is_chosen(way) });

                prop_assert!(
                    ways.is_empty(),
                    "{caller:?} gets {path} by {ways:?} in\n{}",
                    file.with(&addition).text()
                );
            }
        }
    }
}

#[test]
fn most_generated_files_load() {
    use proptest::{strategy::ValueTree, test_runner::TestRunner};

    let mut runner = TestRunner::deterministic();
    let loads = |_: &usize| {
        file()
            .new_tree(&mut runner)
            .unwrap()
            .current()
            .load()
            .is_some()
    };
    assert!((0..100).filter(loads).count() > 60);
}
