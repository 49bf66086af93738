//! Generates a starter configuration from an OpenAPI document: a service, authentication providers,
//! one route, and the authentication requirements of individual operations.
//!
//! Where the document lacks information, the configuration denies access rather than allowing it,
//! and a comment says what to change.

use crate::convert::toml_text::{quoted, quoted_list};
use config::{
    ApiDocument, ApiOperation, ConfigProblem, ConfigSource, DocumentRules, ParameterPlace,
    bodies::{
        json_files::{JsonFiles, Located},
        server_urls, split_url, written_operations,
    },
    file::{ConfigReader, bodies::compile_document},
    names::route_id_from_match,
    pattern::parse_match,
    source_text::Span,
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

const ENDPOINT: &str = "http://127.0.0.1:3000";
const ISSUER: &str = "https://issuer.example";

/// The maximum number of names that one comment in the generated configuration lists.
const NAMED_MAX: usize = 5;

/// Converts the OpenAPI document `file` into a configuration, to be saved in the directory to which
/// `file` is relative. The location of an error names a file only if the error is within one.
pub fn convert_openapi(
    file: &str,
    source: &dyn ConfigSource,
) -> Result<String, Box<ConfigProblem>> {
    let mut r = ConfigReader::new(source);
    let at = Span::new(r.texts.add(Path::new(""), file.into()), 0..file.len());
    let files = JsonFiles::read(file, at, &mut r);
    let rules = DocumentRules {
        thorough: true,
        ..DocumentRules::default()
    };

    match files
        .as_ref()
        .and_then(|files| Some((files, compile_document(file, files, &rules, at, &mut r)?)))
    {
        Some((files, document)) => Ok(Conversion {
            root: files.root(),
            document: &document,
            lines: Vec::new(),
        }
        .text()),
        None => Err(Box::new(
            r.problems
                .into_problems(&r.texts)
                .into_iter()
                .find(ConfigProblem::is_error)
                .expect("each failure is reported"),
        )),
    }
}

struct Conversion<'f> {
    root: Located<'f>,
    document: &'f ApiDocument,
    lines: Vec<String>,
}

/// The `auth` and `scopes` that an operation requires of its callers, as TOML values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Access {
    auth: String,
    scopes: Option<String>,
}

impl Conversion<'_> {
    fn text(mut self) -> String {
        let name = name_of(
            self.root.get("info").text("title").unwrap_or_default(),
            "api",
        );

        self.comment(&format!(
            "A first configuration for {}. Comments that begin with `change` or `not carried over` \
             need you.",
            self.document.file
        ));
        self.lines
            .extend(["", "[listen.main]", "bind = \"127.0.0.1:8080\""].map(String::from));

        let mut parameters = self
            .document
            .operations
            .iter()
            .flat_map(|operation| &operation.parameters);
        let has_underscore =
            parameters.any(|it| it.place == ParameterPlace::Header && it.name.contains('_'));
        self.lines.extend(
            has_underscore
                .then(|| "underscores_in_headers = \"keep\"".to_string())
                .into_iter()
                .chain([String::new()]),
        );

        self.service(&name);
        let operations = written_operations(self.root, &mut Vec::new());
        let security = |own: &Value| {
            if own.is_array() {
                own.clone()
            } else {
                self.root.value["security"].clone()
            }
        };

        let needs: Vec<_> = operations
            .iter()
            .map(|it| {
                (
                    format!("{} {}", it.method, it.path),
                    security(&it.operation.value["security"]),
                )
            })
            .collect();

        let schemes: BTreeSet<&str> = needs
            .iter()
            .flat_map(|(_, security)| alternatives(security))
            .flatten()
            .map(|(scheme, _)| scheme)
            .collect();
        let providers = self.providers(&schemes);
        self.route(
            &name,
            &needs
                .iter()
                .map(|(key, security)| (&**key, security))
                .collect(),
            &providers,
        );

        let without_scheme = |url: &str| {
            url.rsplit("//")
                .next()
                .unwrap_or(url)
                .trim_end_matches('/')
                .to_string()
        };

        let usual = server_urls(self.root)
            .next()
            .map(|url| without_scheme(&url));
        let elsewhere = operations.iter().filter_map(|it| {
            Some((
                it,
                it.own_server()
                    .filter(|url| Some(without_scheme(url)) != usual)?,
            ))
        });

        let elsewhere = elsewhere.map(|(it, url)| format!("{} {} at {url}", it.method, it.path));
        self.left_out(
            "the `servers` of single operations; give them routes to other services",
            elsewhere.collect(),
        );

        let calling = operations
            .iter()
            .filter(|it| !it.operation.value["callbacks"].is_null());
        self.left_out(
            "`callbacks`, which the service sends itself",
            calling
                .map(|it| format!("{} {}", it.method, it.path))
                .collect(),
        );

        self.left_out(
            "`webhooks`, which the service sends itself",
            self.root
                .get("webhooks")
                .members()
                .map(|(name, _)| name.to_string())
                .collect(),
        );

        self.api_management_operations();

        let members = operations
            .iter()
            .flat_map(|it| it.operation.members())
            .chain(self.root.members());

        let of_gateways = [
            "x-kong-",
            "x-amazon-apigateway-",
            "x-google-",
            "x-tyk-",
            "x-apisix-",
        ];
        let extensions: BTreeSet<_> = members
            .map(|(key, _)| key)
            .filter(|key| of_gateways.iter().any(|start| key.starts_with(start)))
            .collect();
        self.left_out(
            "the settings of other gateways",
            extensions.into_iter().map(String::from).collect(),
        );

        let unchecked = self
            .document
            .operations
            .iter()
            .filter(|it| !it.unchecked.is_empty())
            .map(|it| it.name.to_string());
        self.left_out(
            "checks that `shoal check` names",
            self.document
                .skipped
                .iter()
                .cloned()
                .chain(unchecked)
                .collect(),
        );

        self.lines.join("\n") + "\n"
    }

    /// Names the operations in an export of Azure API Management that OpenAPI cannot express.
    fn api_management_operations(&mut self) {
        let paths = self.root.get("paths");
        let wildcards = paths
            .members()
            .map(|(path, _)| path)
            .filter(|path| path.ends_with("/*"));
        self.left_out(
            "wildcard operations, so their requests get 404; give them a route to a service without \
             `openapi`",
            wildcards.map(String::from).collect(),
        );

        let by_query = self.root.get("x-ms-paths");
        self.left_out(
            "the operations of `x-ms-paths`; move them to `paths`, without the query",
            by_query
                .members()
                .map(|(path, _)| path.to_string())
                .collect(),
        );
    }

    /// Adds a TOML comment. Control characters become spaces, so that strings from the OpenAPI
    /// document cannot leave the comment.
    fn comment(&mut self, text: &str) {
        self.lines
            .push(format!("# {}", text.replace(char::is_control, " ")));
    }

    fn left_out(&mut self, what: &str, names: Vec<String>) {
        if !names.is_empty() {
            let more = names
                .len()
                .checked_sub(NAMED_MAX + 1)
                .map(|more| format!(" and {} more", more + 1))
                .unwrap_or_default();
            self.comment(&format!(
                "not carried over: {what}: {}{more}",
                names[..names.len().min(NAMED_MAX)].join(", ")
            ));
        }
    }

    fn service(&mut self, name: &str) {
        let urls: Vec<String> = server_urls(self.root).collect();
        let origin = urls.first().map(|url| split_url(url).0).map(|origin| {
            origin
                .strip_prefix("//")
                .map_or(origin.into(), |host| format!("https://{host}"))
        });

        let is_usable = |origin: &String| {
            let uri = origin
                .parse::<http::Uri>()
                .ok()
                .filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
            uri.is_some_and(|uri| {
                uri.host()
                    .is_some_and(|host| config::pattern::is_host(&host.to_ascii_lowercase()))
                    && !origin.contains('@')
            })
        };

        self.lines.push(format!("[service.{name}]"));
        match origin.filter(is_usable) {
            // The gateway would forward to itself.
            Some(origin)
                if ["localhost:8080", "127.0.0.1:8080"]
                    .iter()
                    .any(|own| origin.ends_with(own)) =>
            {
                self.comment(
                    "change: the document's server is the address of [listen.main], \
                     so give the service another",
                );
                self.lines
                    .push(format!("endpoints = [{}]", quoted(ENDPOINT)));
            }
            Some(origin) if origin.ends_with(".azure-api.net") => {
                self.comment(&format!(
                    "change: {origin} is API Management itself, so name the API's backend here"
                ));
                self.lines
                    .push(format!("endpoints = [{}]", quoted(ENDPOINT)));
            }
            Some(origin) => self.lines.extend([
                format!("endpoints = [{}]", quoted(&origin)),
                "host      = \"endpoint\"".to_string(),
            ]),
            None => {
                self.comment(
                    "change: the document has no server whose address begins with http:// or \
                     https://",
                );
                self.lines
                    .push(format!("endpoints = [{}]", quoted(ENDPOINT)));
            }
        }

        self.lines.push(format!(
            "openapi   = {{ file = {}, thorough = true }}",
            quoted(&self.document.file)
        ));
        self.left_out(
            "further `servers`, which may be other stages",
            urls.into_iter().skip(1).collect(),
        );
        self.lines.push(String::new());
    }

    /// Writes an auth provider for each OpenAPI security scheme, and returns the providers' names
    /// by scheme.
    fn providers<'s>(&mut self, schemes: &BTreeSet<&'s str>) -> BTreeMap<&'s str, String> {
        let mut names = BTreeMap::<&str, String>::new();
        for scheme in schemes {
            let mut name = name_of(scheme, "callers");
            if name == "none" || names.values().any(|known| *known == name) {
                name = format!("{name}-{}", names.len() + 1);
            }

            self.lines.push(format!("[auth.{name}]"));
            let written = self
                .root
                .get("components")
                .get("securitySchemes")
                .get(scheme);
            self.provider(written.resolved().unwrap_or(written));
            self.comment(
                "change: shoal checks this credential and removes it; add `forward = true` if the \
                 service checks it too",
            );
            self.lines.push(String::new());
            names.insert(scheme, name);
        }

        names
    }

    fn provider(&mut self, scheme: Located<'_>) {
        let kind = scheme.text("type").unwrap_or_default();
        match (
            kind,
            &*scheme
                .text("scheme")
                .unwrap_or_default()
                .to_ascii_lowercase(),
            scheme.text("in").zip(scheme.text("name")),
        ) {
            ("apiKey", _, Some((place @ ("header" | "query" | "cookie"), name))) => {
                self.comment(
                    "change: make its keys with `shoal keys create`, or take the present ones with \
                     `shoal keys import`",
                );

                let usable = if place == "header" {
                    name.replace('_', "-")
                } else {
                    name.to_string()
                };

                if usable != name {
                    self.comment(&format!(
                        "change: callers have to send `{usable}`, since shoal reads no key from a \
                         header such as `{name}`"
                    ));
                }

                self.lines.extend([
                    "type = \"api_key\"".to_string(),
                    format!("{place} = {}", quoted(&usable)),
                ]);
            }
            ("http", "basic", _) => {
                self.comment(
                    "change: create this file by `htpasswd -cB users.htpasswd NAME`, \
                     or name the present one",
                );
                self.lines
                    .extend(["type = \"basic\"", "file = \"users.htpasswd\""].map(String::from));
            }
            ("http", "bearer", _) | ("oauth2" | "openIdConnect", ..) => {
                let discovered = scheme
                    .text("openIdConnectUrl")
                    .and_then(|url| url.strip_suffix("/.well-known/openid-configuration"));
                let issuer = discovered.filter(|url| url.starts_with("https://"));

                let flows = scheme.get("flows").members().filter_map(|(_, flow)| {
                    flow.text("tokenUrl").or(flow.text("authorizationUrl"))
                });
                let hint = flows
                    .last()
                    .map(|url| format!("; its tokens come from {url}"))
                    .unwrap_or_default();
                self.comment(&format!(
                    "change: the document does not say the {}audience of its tokens{hint}",
                    if issuer.is_some() { "" } else { "issuer and " }
                ));

                let issuer = format!("issuer = {}", quoted(issuer.unwrap_or(ISSUER)));
                self.lines.extend([
                    "type = \"jwt\"".to_string(),
                    issuer,
                    "audiences = [\"change-me\"]".to_string(),
                ]);
            }
            (_, detail, _) => {
                let what = if kind.is_empty() {
                    "that the document does not define".into()
                } else {
                    format!("of type `{kind}` {detail}")
                };

                self.comment(&format!(
                    "not carried over: a scheme {what}; API keys stand in for it, \
                     so that its operations are not open"
                ));
                self.lines.push("type = \"api_key\"".to_string());
            }
        }
    }

    fn route(
        &mut self,
        name: &str,
        needs: &BTreeMap<&str, &Value>,
        providers: &BTreeMap<&str, String>,
    ) {
        let mut inexact = Vec::new();
        let mut access_of = |operation: &ApiOperation| {
            let (access, is_exact) = access(
                needs[&*format!("{} {}", operation.method, operation.path.text)],
                providers,
            );
            inexact.extend((!is_exact).then(|| operation.name.to_string()));
            access
        };

        let all: Vec<_> = self
            .document
            .operations
            .iter()
            .map(|operation| (operation, access_of(operation)))
            .collect();

        // The route asks for a credential if any operation does, so that an operation that is added
        // later is not open.
        let mut counts = BTreeMap::<&str, usize>::new();
        for (_, access) in &all {
            *counts.entry(&access.auth).or_default() += 1;
        }

        let is_closed = |auth: &str| auth != "\"none\"" && !auth.contains("{ optional");
        let usual = counts
            .iter()
            .max_by_key(|(auth, count)| (is_closed(auth), **count))
            .map_or("\"none\"", |(auth, _)| auth);

        let matched = Some(format!("{}/**", self.document.server_path))
            .filter(|text| text.starts_with('/') && parse_match(text).is_ok());
        self.lines.extend([
            "[[route]]".to_string(),
            format!("id      = \"{name}\""),
            format!("match   = {}", quoted(matched.as_deref().unwrap_or("/**"))),
            format!("service = \"{name}\""),
            format!("auth    = {usual}"),
        ]);

        // A name that is also the `operationId` of another operation would apply to both.
        let renamed: BTreeSet<&str> = all
            .iter()
            .filter_map(|(operation, _)| {
                operation
                    .written_id
                    .as_deref()
                    .filter(|id| **id != *operation.name)
            })
            .collect();
        let key_of = |operation: &ApiOperation| {
            if renamed.contains(&*operation.name) {
                format!("{} {}", operation.method, operation.path.text)
            } else {
                operation.name.to_string()
            }
        };

        let mut settings = Vec::new();
        for (operation, access) in &all {
            let auth = (access.auth != usual).then(|| format!("auth = {}", access.auth));
            let keys: Vec<_> = auth
                .into_iter()
                .chain(
                    access
                        .scopes
                        .iter()
                        .map(|scopes| format!("scopes = {scopes}")),
                )
                .collect();

            settings
                .extend((!keys.is_empty()).then(|| {
                    format!("{} = {{ {} }}", quoted(&key_of(operation)), keys.join(", "))
                }));
        }

        self.lines.extend(if settings.is_empty() {
            Vec::new()
        } else {
            vec![String::new(), "[route.operations]".to_string()]
        });

        self.lines.append(&mut settings);
        self.lines.push(String::new());
        self.left_out(
            "some alternatives of `security`, so that these operations ask for more than the \
             document does",
            inexact,
        );
    }
}

/// Returns the alternatives of an OpenAPI `security` list, each with the schemes that it needs and
/// their scopes.
fn alternatives(security: &Value) -> Vec<Vec<(&str, Vec<&str>)>> {
    fn needs(alternative: &Value) -> Vec<(&str, Vec<&str>)> {
        let schemes = alternative.as_object().into_iter().flatten();
        schemes
            .map(|(scheme, scopes)| {
                (
                    &**scheme,
                    scopes
                        .as_array()
                        .into_iter()
                        .flatten()
                        .filter_map(Value::as_str)
                        .collect(),
                )
            })
            .collect()
    }

    security
        .as_array()
        .into_iter()
        .flatten()
        .map(needs)
        .collect()
}

/// Converts an OpenAPI `security` into `auth` and `scopes`, and returns whether they require
/// exactly the same. Otherwise they require its first alternative.
fn access(security: &Value, providers: &BTreeMap<&str, String>) -> (Access, bool) {
    let mut all = alternatives(security);
    let is_optional = all.iter().any(Vec::is_empty);
    all.retain(|schemes| !schemes.is_empty());

    let Some(first) = all.first() else {
        return (
            Access {
                auth: quoted("none"),
                scopes: None,
            },
            true,
        );
    };

    let names = |alternatives: &[Vec<(&str, Vec<&str>)>]| {
        list(
            alternatives
                .iter()
                .flatten()
                .map(|(scheme, _)| &*providers[scheme]),
        )
    };

    if is_optional {
        return (
            Access {
                auth: format!("{{ optional = {} }}", names(&all)),
                scopes: None,
            },
            true,
        );
    }

    let scopes_of = |schemes: &[(&str, Vec<&str>)]| {
        list(schemes.iter().flat_map(|(_, scopes)| scopes).copied())
    };

    let scopes = Some(scopes_of(first)).filter(|scopes| scopes != "[]");
    if all.iter().all(|schemes| schemes.len() == 1) {
        let is_same = all
            .iter()
            .all(|schemes| scopes_of(schemes) == scopes_of(first));
        if !is_same && all.iter().all(|schemes| schemes[0].1.len() == 1) {
            let any = format!(
                "{{ any = {} }}",
                list(all.iter().map(|schemes| schemes[0].1[0]))
            );
            return (
                Access {
                    auth: names(&all),
                    scopes: Some(any),
                },
                true,
            );
        }

        if is_same {
            return (
                Access {
                    auth: names(&all),
                    scopes,
                },
                true,
            );
        }
    }

    let auth = if first.len() == 1 {
        names(&all[..1])
    } else {
        format!("{{ all = {} }}", names(&all[..1]))
    };

    (Access { auth, scopes }, all.len() == 1)
}

fn list<'t>(texts: impl Iterator<Item = &'t str>) -> String {
    quoted_list(texts.collect::<BTreeSet<_>>())
}

/// Turns a string into a name that needs no quotes in TOML. Returns `otherwise` if the string has
/// no letter or digit.
fn name_of(text: &str, otherwise: &str) -> String {
    let name: String = route_id_from_match(&text.replace(['.', '~', '*'], " "))
        .chars()
        .take(40)
        .collect();

    if text.contains(|c: char| c.is_ascii_alphanumeric()) {
        name.trim_end_matches('-').to_string()
    } else {
        otherwise.to_string()
    }
}
