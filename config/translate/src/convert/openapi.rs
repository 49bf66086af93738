//! Generates a starter configuration from an OpenAPI document: a service, authentication providers,
//! one route, and the authentication requirements of individual operations.
//!
//! Where the document lacks information, the configuration denies access rather than allowing it,
//! and a comment says what to change.

use crate::convert::toml_text::{quoted, quoted_list};
use config::{
    ApiDocument, ApiOperation, ConfigProblem, ConfigSource, DocumentRules, ParameterPlace,
    bodies::{WrittenOperation, json_files::Located, server_urls, split_url, written_operations},
    names::route_id_from_match,
    pattern::parse_match,
    source_text::Span,
};
use config_reader::file::{
    ConfigReader,
    bodies::{compile_document, read_json_files},
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// The endpoint that is written if the document names no usable server.
const PLACEHOLDER_ENDPOINT: &str = "http://127.0.0.1:3000";

/// The issuer of tokens that is written if the document names none.
const PLACEHOLDER_ISSUER: &str = "https://issuer.example";

/// The maximum number of names that one comment in the generated configuration lists.
const NAMED_MAX: usize = 5;

/// The maximum length in characters of a name that is made from a text of the document.
const NAME_LENGTH_MAX: usize = 40;

/// The prefixes of the OpenAPI extensions that configure other gateways.
const GATEWAY_EXTENSIONS: [&str; 5] = [
    "x-kong-",
    "x-amazon-apigateway-",
    "x-google-",
    "x-tyk-",
    "x-apisix-",
];

/// The `auth` of a route that asks for no credential, as a TOML value.
const NO_AUTH: &str = "\"none\"";

/// Converts the OpenAPI document `file` into a configuration, to be saved in the directory to which
/// `file` is relative. The location of an error names a file only if the error is within one.
pub fn convert_openapi(
    file: &str,
    source: &dyn ConfigSource,
) -> Result<String, Box<ConfigProblem>> {
    let mut reader = ConfigReader::new(source);
    let span = Span::new(reader.texts.add(Path::new(""), file.into()), 0..file.len());
    let rules = DocumentRules::default();

    if let Some(files) = read_json_files(file, span, &mut reader)
        && let Some(document) = compile_document(file, &files, &rules, span, &mut reader)
    {
        let conversion = Conversion {
            root: files.root(),
            document: &document,
            lines: Vec::new(),
        };
        return Ok(conversion.text());
    }

    let problems = reader.problems.into_problems(&reader.texts);
    let first_error = problems.into_iter().find(ConfigProblem::is_error);
    Err(Box::new(first_error.expect("each failure is reported")))
}

/// Writes the configuration for one OpenAPI document, line by line.
struct Conversion<'f> {
    /// The document as JSON.
    root: Located<'f>,
    /// The document as shoal has compiled it to check requests.
    document: &'f ApiDocument,
    lines: Vec<String>,
}

/// The `auth` and `scopes` that an operation requires of its callers, as TOML values.
struct Access {
    auth: String,
    scopes: Option<String>,
    /// Whether these require exactly what the operation's `security` does. Otherwise they require
    /// its first alternative.
    is_exact: bool,
}

impl Access {
    fn exact(auth: String, scopes: Option<String>) -> Self {
        Self {
            auth,
            scopes,
            is_exact: true,
        }
    }
}

/// An OpenAPI security scheme that a caller has to satisfy, with the scopes that it needs.
struct Requirement<'v> {
    scheme: &'v str,
    scopes: Vec<&'v str>,
}

/// One entry of an OpenAPI `security` list. A caller has to meet all of its requirements.
type Alternative<'v> = Vec<Requirement<'v>>;

/// The name of the generated auth provider for each OpenAPI security scheme.
type ProviderNames<'v> = BTreeMap<&'v str, String>;

impl<'f> Conversion<'f> {
    fn text(mut self) -> String {
        let title = self.root.get("info").text("title").unwrap_or_default();
        let name = name_of(title, "api");

        self.comment(&format!(
            "Starter configuration for {}. Review the comments that begin with `change` or `not \
             converted`.",
            self.document.file
        ));
        self.line("");
        self.listener();
        self.service(&name);

        let operations = written_operations(self.root, &mut Vec::new());
        let mut securities = BTreeMap::new();
        let mut schemes = BTreeSet::new();
        for written in &operations {
            let security = self.security_of(written);
            for requirement in alternatives(security).iter().flatten() {
                schemes.insert(requirement.scheme);
            }
            securities.insert(format!("{} {}", written.method, written.path), security);
        }

        let providers = self.providers(&schemes);
        self.route(&name, &securities, &providers);

        self.note_other_servers(&operations);
        self.note_callbacks_and_webhooks(&operations);
        self.note_api_management_operations();
        self.note_gateway_extensions(&operations);
        self.note_skipped_checks();

        self.lines.join("\n") + "\n"
    }

    /// Returns the operation's own `security`, or else that of the document.
    fn security_of(&self, written: &WrittenOperation<'f>) -> &'f Value {
        let own = &written.operation.value["security"];
        if own.is_array() {
            own
        } else {
            &self.root.value["security"]
        }
    }

    fn listener(&mut self) {
        let has_header_with_underscore = self
            .document
            .operations
            .iter()
            .flat_map(|operation| &operation.parameters)
            .filter(|parameter| parameter.place == ParameterPlace::Header)
            .any(|header| header.name.contains('_'));

        self.line("[listen.main]");
        self.line("bind = \"127.0.0.1:8080\"");
        if has_header_with_underscore {
            self.line("underscores_in_headers = \"keep\"");
        }
        self.line("");
    }

    fn note_other_servers(&mut self, operations: &[WrittenOperation<'_>]) {
        let main_url = server_urls(self.root).next();
        let main_server = main_url.as_deref().map(without_scheme);

        let mut elsewhere = Vec::new();
        for written in operations {
            if let Some(url) = written.own_server()
                && Some(without_scheme(&url)) != main_server
            {
                elsewhere.push(format!("{} {} at {url}", written.method, written.path));
            }
        }

        self.left_out(
            "per-operation `servers` (add routes that send these operations to other services)",
            elsewhere,
        );
    }

    fn note_callbacks_and_webhooks(&mut self, operations: &[WrittenOperation<'_>]) {
        let with_callbacks = operations
            .iter()
            .filter(|written| !written.operation.value["callbacks"].is_null())
            .map(|written| format!("{} {}", written.method, written.path))
            .collect();
        self.left_out(
            "`callbacks` (outbound requests, which need no route)",
            with_callbacks,
        );

        let webhooks = member_names(self.root.get("webhooks"));
        self.left_out(
            "`webhooks` (outbound requests, which need no route)",
            webhooks,
        );
    }

    fn note_gateway_extensions(&mut self, operations: &[WrittenOperation<'_>]) {
        let mut keys = BTreeSet::from_iter(member_names(self.root));
        for written in operations {
            keys.extend(member_names(written.operation));
        }

        let extensions = keys
            .into_iter()
            .filter(|key| {
                GATEWAY_EXTENSIONS
                    .iter()
                    .any(|start| key.starts_with(start))
            })
            .collect();
        self.left_out("extensions for other gateways", extensions);
    }

    fn note_skipped_checks(&mut self) {
        let mut skipped = self.document.skipped.clone();
        for operation in &self.document.operations {
            if !operation.unchecked.is_empty() {
                skipped.push(operation.name.to_string());
            }
        }

        self.left_out(
            "parts of the document that shoal cannot validate (run `shoal check` for details)",
            skipped,
        );
    }

    /// Names the operations in an export of Azure API Management that OpenAPI cannot express.
    fn note_api_management_operations(&mut self) {
        let mut wildcards = member_names(self.root.get("paths"));
        wildcards.retain(|path| path.ends_with("/*"));
        self.left_out(
            "wildcard operations, which will return 404 (route them to a service without \
             `openapi`)",
            wildcards,
        );

        self.left_out(
            "operations in `x-ms-paths` (move them to `paths` and remove the query string)",
            member_names(self.root.get("x-ms-paths")),
        );
    }

    fn line(&mut self, line: impl Into<String>) {
        self.lines.push(line.into());
    }

    /// Adds a TOML comment. Control characters become spaces, so that strings from the OpenAPI
    /// document cannot leave the comment.
    fn comment(&mut self, text: &str) {
        self.line(format!("# {}", text.replace(char::is_control, " ")));
    }

    /// Adds a comment that lists parts of the document that are not converted, if there are any.
    fn left_out(&mut self, what: &str, names: Vec<String>) {
        if names.is_empty() {
            return;
        }

        let (named, unnamed) = names.split_at(names.len().min(NAMED_MAX));
        let mut comment = format!("not converted: {what}: {}", named.join(", "));
        if !unnamed.is_empty() {
            comment += &format!(" and {} more", unnamed.len());
        }
        self.comment(&comment);
    }

    fn service(&mut self, name: &str) {
        let urls: Vec<String> = server_urls(self.root).collect();

        self.line(format!("[service.{name}]"));
        match endpoint_of(&urls) {
            Ok(endpoint) => {
                self.line(format!("endpoints = [{}]", quoted(&endpoint)));
                self.line("host      = \"endpoint\"");
            }
            Err(advice) => {
                self.comment(&format!("change: {advice}"));
                self.line(format!("endpoints = [{}]", quoted(PLACEHOLDER_ENDPOINT)));
            }
        }

        let file = quoted(&self.document.file);
        self.line(format!("openapi   = {file}"));
        self.left_out(
            "additional `servers` (possibly other environments)",
            urls.into_iter().skip(1).collect(),
        );
        self.line("");
    }

    /// Writes an auth provider for each OpenAPI security scheme.
    fn providers<'s>(&mut self, schemes: &BTreeSet<&'s str>) -> ProviderNames<'s> {
        let definitions = self.root.get("components").get("securitySchemes");
        let mut names = ProviderNames::new();
        for scheme in schemes {
            let mut name = name_of(scheme, "callers");

            // `auth = "none"` turns authentication off, so no provider can have that name.
            if name == "none" || names.values().any(|known| *known == name) {
                name = format!("{name}-{}", names.len() + 1);
            }

            let definition = definitions.get(scheme);
            self.line(format!("[auth.{name}]"));
            self.provider(
                definition.resolved().unwrap_or(definition),
                schemes.len() == 1,
            );
            self.comment(
                "change: shoal verifies this credential and strips it from the request; add \
                 `forward = true` if the service also verifies it",
            );
            self.line("");
            names.insert(scheme, name);
        }

        names
    }

    fn provider(&mut self, scheme: Located<'_>, is_alone: bool) {
        let kind = scheme.text("type").unwrap_or_default();
        if kind == "apiKey"
            && let Some(place @ ("header" | "query" | "cookie")) = scheme.text("in")
            && let Some(name) = scheme.text("name")
        {
            return self.api_key_provider(place, name);
        }

        let http_scheme = scheme
            .text("scheme")
            .unwrap_or_default()
            .to_ascii_lowercase();
        match (kind, http_scheme.as_str()) {
            ("http", "basic") => self.basic_provider(),
            ("http", "bearer") | ("oauth2" | "openIdConnect", _) => {
                self.jwt_provider(scheme, is_alone)
            }
            ("", _) => self.stand_in_provider("that the document does not define"),
            _ => self.stand_in_provider(&format!("of type `{kind}` {http_scheme}")),
        }
    }

    fn api_key_provider(&mut self, place: &str, name: &str) {
        self.comment(
            "change: create API keys with `shoal keys create`, or import existing ones with `shoal \
             keys import`",
        );

        let usable = if place == "header" {
            name.replace('_', "-")
        } else {
            name.to_string()
        };
        if usable != name {
            self.comment(&format!(
                "change: callers must send `{usable}`, because shoal does not read API keys from \
                 headers with underscores such as `{name}`"
            ));
        }

        self.line("type = \"api_key\"");
        self.line(format!("{place} = {}", quoted(&usable)));
    }

    fn basic_provider(&mut self) {
        self.comment(
            "change: create this file with `htpasswd -cB users.htpasswd NAME`, or point to an \
             existing one",
        );
        self.line("type = \"basic\"");
        self.line("file = \"users.htpasswd\"");
    }

    fn jwt_provider(&mut self, scheme: Located<'_>, is_alone: bool) {
        let issuer = scheme
            .text("openIdConnectUrl")
            .and_then(|url| url.strip_suffix("/.well-known/openid-configuration"))
            .filter(|url| url.starts_with("https://"));
        let token_url = scheme
            .get("flows")
            .members()
            .filter_map(|(_, flow)| flow.text("tokenUrl").or(flow.text("authorizationUrl")))
            .last();

        let missing = if issuer.is_some() {
            "audience"
        } else {
            "issuer and audience"
        };
        let mut comment = format!(
            "change: set the {missing} of this provider's tokens; not in the OpenAPI document"
        );
        if let Some(url) = token_url {
            comment += &format!("; tokens are issued by {url}");
        }
        self.comment(&comment);

        self.line("type = \"jwt\"");
        self.line(format!(
            "issuer = {}",
            quoted(issuer.unwrap_or(PLACEHOLDER_ISSUER))
        ));
        self.line("audiences = [\"change-me\"]");
        if !is_alone {
            self.line("clients = \"separate\"");
        }
    }

    /// Writes an API key provider for a scheme that shoal does not have, so that its operations
    /// stay protected.
    fn stand_in_provider(&mut self, description: &str) {
        self.comment(&format!(
            "not converted: a security scheme {description}; replaced with API keys so that its \
             operations stay protected"
        ));
        self.line("type = \"api_key\"");
    }

    /// Writes the route. `securities` has the `security` of each operation, by method and path.
    fn route(
        &mut self,
        name: &str,
        securities: &BTreeMap<String, &Value>,
        providers: &ProviderNames<'_>,
    ) {
        let mut accesses = Vec::new();
        let mut inexact = Vec::new();
        for operation in &self.document.operations {
            let access = access(securities[&method_and_path(operation)], providers);
            if !access.is_exact {
                inexact.push(operation.name.to_string());
            }
            accesses.push((operation, access));
        }

        let mut pattern = format!("{}/**", self.document.server_path);
        if !pattern.starts_with('/') || parse_match(&pattern).is_err() {
            pattern = "/**".into();
        }

        let route_auth = route_auth(&accesses);
        self.line("[[route]]");
        self.line(format!("id      = \"{name}\""));
        self.line(format!("match   = {}", quoted(&pattern)));
        self.line(format!("service = \"{name}\""));
        self.line(format!("auth    = {route_auth}"));

        let settings = operation_settings(&accesses, route_auth);
        if !settings.is_empty() {
            self.line("");
            self.line("[route.operations]");
            self.lines.extend(settings);
        }

        self.line("");
        self.left_out(
            "some `security` alternatives (these operations are stricter than the document \
             specifies)",
            inexact,
        );
    }
}

fn member_names(object: Located<'_>) -> Vec<String> {
    object.members().map(|(name, _)| name.to_string()).collect()
}

fn method_and_path(operation: &ApiOperation) -> String {
    format!("{} {}", operation.method, operation.path.text)
}

fn without_scheme(url: &str) -> &str {
    url.rsplit("//").next().unwrap_or(url).trim_end_matches('/')
}

/// Returns the service's endpoint, which is the origin of the document's first server. The error
/// tells the user why it cannot be used.
fn endpoint_of(server_urls: &[String]) -> Result<String, String> {
    let Some(origin) = server_urls.first().and_then(|url| http_origin(url)) else {
        return Err(
            "set the endpoint; the document has no server URL that starts with http:// or https://"
                .into(),
        );
    };

    // The gateway would forward to itself.
    if origin.ends_with("localhost:8080") || origin.ends_with("127.0.0.1:8080") {
        return Err(
            "the document's server URL is the address of `[listen.main]`; use a different address \
             for the service"
                .into(),
        );
    }
    if origin.ends_with(".azure-api.net") {
        return Err(format!(
            "{origin} is the Azure API Management gateway itself; set `endpoints` to the API's \
             backend"
        ));
    }

    Ok(origin)
}

/// Returns the scheme and authority of an HTTP URL, if it has a valid host and no user name.
fn http_origin(url: &str) -> Option<String> {
    let (written, _) = split_url(url);
    let origin = match written.strip_prefix("//") {
        Some(host) => format!("https://{host}"),
        None => written.to_string(),
    };

    let uri: http::Uri = origin.parse().ok()?;
    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    let has_valid_host = config::pattern::is_host(&uri.host()?.to_ascii_lowercase());
    (is_http && has_valid_host && !origin.contains('@')).then_some(origin)
}

/// Returns the `auth` that most operations have. The route asks for a credential if any operation
/// does, so that an operation that is added later is not open.
fn route_auth<'a>(accesses: &'a [(&ApiOperation, Access)]) -> &'a str {
    let mut counts = BTreeMap::<&str, usize>::new();
    for (_, access) in accesses {
        *counts.entry(&access.auth).or_default() += 1;
    }

    if counts.keys().any(|auth| needs_credential(auth)) {
        counts.retain(|auth, _| needs_credential(auth));
    }

    let most_common = counts.into_iter().max_by_key(|(_, count)| *count);
    most_common.map_or(NO_AUTH, |(auth, _)| auth)
}

/// Whether an `auth`, as TOML, refuses callers without a credential. All do but `"none"` and
/// `{ optional = […] }`.
fn needs_credential(auth: &str) -> bool {
    auth != NO_AUTH && !auth.contains("{ optional")
}

/// Returns the lines of `[route.operations]`: one for each operation that differs from the route.
fn operation_settings(accesses: &[(&ApiOperation, Access)], route_auth: &str) -> Vec<String> {
    // A name that is also the `operationId` of another operation would apply to both.
    let mut ambiguous_names = BTreeSet::new();
    for (operation, _) in accesses {
        if let Some(id) = &operation.written_id
            && *id != operation.name
        {
            ambiguous_names.insert(id);
        }
    }

    let mut lines = Vec::new();
    for (operation, access) in accesses {
        let mut settings = Vec::new();
        if access.auth != route_auth {
            settings.push(format!("auth = {}", access.auth));
        }
        if let Some(scopes) = &access.scopes {
            settings.push(format!("scopes = {scopes}"));
        }
        if settings.is_empty() {
            continue;
        }

        let key = if ambiguous_names.contains(&operation.name) {
            method_and_path(operation)
        } else {
            operation.name.to_string()
        };
        lines.push(format!("{} = {{ {} }}", quoted(&key), settings.join(", ")));
    }

    lines
}

fn alternatives(security: &Value) -> Vec<Alternative<'_>> {
    items(security).iter().map(alternative).collect()
}

fn alternative(written: &Value) -> Alternative<'_> {
    let Some(schemes) = written.as_object() else {
        return Vec::new();
    };

    schemes
        .iter()
        .map(|(scheme, scopes)| Requirement {
            scheme,
            scopes: items(scopes).iter().filter_map(Value::as_str).collect(),
        })
        .collect()
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Converts an OpenAPI `security` into `auth` and `scopes`. OpenAPI has scopes for each
/// alternative, and shoal has them for the whole operation, so not every `security` has an exact
/// equivalent.
fn access(security: &Value, providers: &ProviderNames<'_>) -> Access {
    // An alternative without requirements, `{}`, admits callers without a credential.
    let mut alternatives = alternatives(security);
    let is_optional = alternatives.iter().any(Vec::is_empty);
    alternatives.retain(|alternative| !alternative.is_empty());

    let Some(first) = alternatives.first() else {
        return Access::exact(NO_AUTH.into(), None);
    };

    let any_provider = provider_list(&alternatives, providers);
    if is_optional {
        return Access::exact(format!("{{ optional = {any_provider} }}"), None);
    }

    if let Some(access) = choice_of_providers(&alternatives, any_provider) {
        return access;
    }

    // Only the first alternative is kept. That refuses some callers, but admits no wrong ones.
    let first_providers = provider_list(&alternatives[..1], providers);
    let auth = if first.len() == 1 {
        first_providers
    } else {
        format!("{{ all = {first_providers} }}")
    };

    Access {
        auth,
        scopes: scope_list(first),
        is_exact: alternatives.len() == 1,
    }
}

/// Converts alternatives that have one scheme each into a choice among the providers
/// `any_provider`. Returns `None` if one has several schemes, or if one `scopes` cannot stand for
/// the scopes of all.
fn choice_of_providers(alternatives: &[Alternative<'_>], any_provider: String) -> Option<Access> {
    let has_several_schemes = alternatives
        .iter()
        .any(|alternative| alternative.len() != 1);
    if has_several_schemes {
        return None;
    }

    let first_scopes = scope_list(alternatives.first()?);
    let have_same_scopes = alternatives
        .iter()
        .all(|other| scope_list(other) == first_scopes);
    if have_same_scopes {
        return Some(Access::exact(any_provider, first_scopes));
    }

    let requirements = alternatives.iter().flatten();
    let have_one_scope_each = requirements
        .clone()
        .all(|required| required.scopes.len() == 1);
    if have_one_scope_each {
        let scopes = sorted_list(requirements.map(|required| required.scopes[0]));
        let any_scope = format!("{{ any = {scopes} }}");
        return Some(Access::exact(any_provider, Some(any_scope)));
    }

    None
}

/// Returns the providers for all schemes of `alternatives` as a TOML array.
fn provider_list(alternatives: &[Alternative<'_>], providers: &ProviderNames<'_>) -> String {
    let requirements = alternatives.iter().flatten();
    sorted_list(requirements.map(|required| providers[required.scheme].as_str()))
}

/// Returns the scopes of an alternative as a TOML array, or `None` if it needs none.
fn scope_list(alternative: &Alternative<'_>) -> Option<String> {
    let scopes: BTreeSet<&str> = alternative
        .iter()
        .flat_map(|required| &required.scopes)
        .copied()
        .collect();
    (!scopes.is_empty()).then(|| quoted_list(scopes))
}

fn sorted_list<'t>(texts: impl Iterator<Item = &'t str>) -> String {
    quoted_list(texts.collect::<BTreeSet<_>>())
}

/// Turns a string into a name that needs no quotes in TOML. Returns `otherwise` if the string has
/// no letter or digit.
fn name_of(text: &str, otherwise: &str) -> String {
    let name: String = route_id_from_match(&text.replace(['.', '~', '*'], " "))
        .chars()
        .take(NAME_LENGTH_MAX)
        .collect();

    if text.contains(|c: char| c.is_ascii_alphanumeric()) {
        name.trim_end_matches('-').to_string()
    } else {
        otherwise.to_string()
    }
}
