//! Finds the values of a request that a route with a queue tells its endpoint.
//!
//! Nothing says which of them is a tenant. So all count, except for those that are made for each
//! request or token, and those in `enqueue.ignore_headers`. A value too many delivers a retry
//! twice, and one too few would lose a message.

use super::MessageSender;
use crate::request::values::cookies::cookies;
use actors::credentials::{
    api_keys::strip_bearer,
    claims::Claims,
    identity::{Credential, Identity},
    token_verifier::introspection::unverified_claims,
};
use config::{
    BodyStep, BodyTemplate, CertificateField, HeaderEditValue, HostPattern, Input, JsonSetValue,
    RequestVariable, SentValue, ValueTemplate, ValueTemplatePart,
};
use http::{HeaderMap, HeaderName};
use protocol::known_headers::{QUALIFYING_HEADERS, is_of_transit};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// The claims that describe a single token, by RFC 7519, RFC 8693 and OpenID Connect.
#[rustfmt::skip]
const CLAIMS_OF_TOKEN: &[&str] = &[
    "jti", "iat", "nbf", "exp", "scope", "auth_time", "nonce", "at_hash", "c_hash", "sid", "acr",
    "amr",
];

/// What a route passes on in headers, the query and the body.
#[derive(Default)]
pub(super) struct PassedValues<'a> {
    claims: BTreeSet<&'a str>,
    certificate_fields: Vec<CertificateField>,
    /// The delivered headers.
    headers: BTreeSet<&'a str>,
    /// The caller's headers that a template reads. The route may remove them.
    read_headers: BTreeSet<&'a str>,
    read_cookies: BTreeSet<&'a str>,
    has_host: bool,
}

impl<'a> PassedValues<'a> {
    pub(super) fn from_sender(sender: &MessageSender<'a>) -> Self {
        let (route, request) = (sender.route, &sender.route.request);

        // The route stands for its only host, and an address is that of a node or a balancer.
        let is_implied = matches!(route.matcher.host, HostPattern::Exact(_))
            || sender
                .host
                .trim_matches(['[', ']'])
                .parse::<IpAddr>()
                .is_ok();
        let mut passed = Self {
            has_host: route.matcher.names_several_hosts() || !is_implied,
            ..Self::default()
        };

        for (name, value) in request.headers.set.iter().chain(&request.headers.add) {
            if let HeaderEditValue::Template { template, .. } = value
                && !is_ignored(name.as_str(), sender)
            {
                passed.add_template(template);
                let parts = &template.0;
                if parts.iter().any(is_chosen_by_caller) && !parts.iter().any(is_of_one_request) {
                    passed.headers.insert(name.as_str());
                }
            }
        }
        for (_, template) in &request.query_templates {
            passed.add_template(template);
        }

        let listed = route.enqueue.iter().flat_map(|enqueue| &enqueue.headers);
        let delivered = listed.chain(sender.set_by_services);
        passed.headers.extend(delivered.map(HeaderName::as_str));
        let qualifying = QUALIFYING_HEADERS.into_iter();
        passed
            .headers
            .extend(qualifying.filter(|name| sender.headers.contains_key(*name)));

        for step in &request.body {
            match step {
                BodyStep::Xml(_) => {}
                BodyStep::Json(edits) => {
                    for (_, value) in &edits.set {
                        passed.add_json(value);
                    }
                }
                BodyStep::Template(template) => passed.add_body_template(template, sender),
            }
        }

        passed.has_host |= passed.read_headers.remove("host");
        passed.headers.retain(|name| counts(name, sender));
        passed.read_headers.retain(|name| counts(name, sender));
        passed.claims.retain(|name| !CLAIMS_OF_TOKEN.contains(name));
        passed
    }

    fn add_body_template(&mut self, template: &'a BodyTemplate, sender: &MessageSender<'a>) {
        self.has_host |= template.variables().any(|name| name == "host");

        let all_headers = || sender.sent_headers.keys().map(HeaderName::as_str).collect();
        let headers = template.read_members("headers");
        self.read_headers
            .extend(headers.unwrap_or_else(all_headers));

        let identities = sender.caller.iter().map(|caller| caller.identity);
        let all_claims = identities.flat_map(|it| it.claims.members().keys());
        let claims = template.read_members("claim");
        self.claims
            .extend(claims.unwrap_or_else(|| all_claims.map(String::as_str).collect()));
    }

    fn add_sent(&mut self, sent: &'a SentValue) {
        match sent {
            SentValue::Header(name) => _ = self.read_headers.insert(name),
            SentValue::Cookie(name) => _ = self.read_cookies.insert(name),
            // The query is in the fingerprint.
            _ => {}
        }
    }

    fn add_template(&mut self, template: &'a ValueTemplate) {
        for part in &template.0 {
            match part {
                ValueTemplatePart::Claim(name) => _ = self.claims.insert(name),
                ValueTemplatePart::Certificate(field) => self.certificate_fields.push(*field),
                ValueTemplatePart::Sent(sent) => self.add_sent(sent),
                ValueTemplatePart::Variable(RequestVariable::Host) => self.has_host = true,
                ValueTemplatePart::Computed(expression) => {
                    for read in expression.reads() {
                        self.add_input(&read.input);
                    }
                }
                _ => {}
            }
        }
    }

    fn add_input(&mut self, input: &'a Input) {
        match input {
            Input::Claim(name) => _ = self.claims.insert(name),
            Input::Certificate(field) => self.certificate_fields.push(*field),
            Input::Sent(sent) => self.add_sent(sent),
            Input::Variable(RequestVariable::Host) => self.has_host = true,
            _ => {}
        }
    }

    fn add_json(&mut self, value: &'a JsonSetValue) {
        match value {
            JsonSetValue::Template(template) => self.add_template(template),
            JsonSetValue::List(items) => {
                for item in items {
                    self.add_json(item);
                }
            }
            JsonSetValue::Object(members) => {
                for (_, member) in members {
                    self.add_json(member);
                }
            }
            JsonSetValue::Fixed(_) | JsonSetValue::External(_) => {}
        }
    }

    /// Returns the values by name. One that the request lacks is listed too, because that sets it
    /// apart from a request that has it.
    pub(super) fn values(&self, sender: &MessageSender<'_>) -> BTreeMap<String, Option<Vec<u8>>> {
        let mut values = BTreeMap::new();
        for name in &self.headers {
            values.insert(format!("header {name}"), joined(sender.headers, name));
        }
        for name in &self.read_headers {
            values.insert(format!("sent {name}"), joined(sender.sent_headers, name));
        }
        if self.has_host {
            values.insert("host".into(), Some(sender.host.into()));
        }
        if let Some(host) = sender.forwarded_host {
            values.insert("forwarded host".into(), Some(host.as_bytes().into()));
        }
        for name in &self.read_cookies {
            let value = cookies(sender.sent_headers, name).find(|value| !value.is_empty());
            values.insert(format!("cookie {name}"), value.map(lasting_value));
        }

        let Some(identity) = sender.caller.as_ref().map(|caller| caller.identity) else {
            return values;
        };
        if !identity.claims.is_empty() {
            for name in &self.claims {
                let value = identity.claims.get(name).map(|it| claim_text(it).into());
                values.insert(format!("claim {name}"), value);
            }
        }
        for field in &self.certificate_fields {
            if identity.certificate.is_some() && outlasts_renewal(*field, identity) {
                let value = identity.certificate_field(*field).map(Vec::from);
                values.insert(format!("certificate {}", *field as u8), value);
            }
        }

        values
    }
}

/// Whether two requests that differ in this header are two messages. The caller's own credential
/// may be renewed between them.
fn counts(header: &str, sender: &MessageSender<'_>) -> bool {
    let is_credential = sender.route.providers.iter().any(|it| it.header == header);
    !is_of_transit(header) && !is_ignored(header, sender) && !is_credential
}

fn is_ignored(header: &str, sender: &MessageSender<'_>) -> bool {
    let mut ignored = sender
        .route
        .enqueue
        .iter()
        .flat_map(|it| &it.ignore_headers);
    ignored.any(|name| name == header)
}

/// Returns the claims that the caller's next token will have, too, in the order of their names.
pub(super) fn lasting_claims(claims: &Claims) -> BTreeMap<&str, &Value> {
    let members = claims.members().iter();
    members
        .map(|(name, value)| (name.as_str(), value))
        .filter(|(name, _)| !CLAIMS_OF_TOKEN.contains(name))
        .collect()
}

/// Whether a renewed certificate has the same value, and the client's name does not say it already.
fn outlasts_renewal(field: CertificateField, identity: &Identity) -> bool {
    let is_of_one_certificate = matches!(
        field,
        CertificateField::Serial | CertificateField::Fingerprint | CertificateField::Der
    );
    let is_client_name = matches!(identity.credential, Credential::Certificate(_))
        && identity.certificate_field(field) == Some(&*identity.client.name);

    !is_of_one_certificate && !is_client_name
}

/// Writes a claim as text. Issuers list groups and roles in no fixed order.
pub(super) fn claim_text(value: &Value) -> String {
    let Value::Array(items) = value else {
        return value.to_string();
    };

    let mut items: Vec<_> = items.iter().map(Value::to_string).collect();
    items.sort_unstable();
    format!("[{}]", items.join(","))
}

fn joined(headers: &HeaderMap, name: &str) -> Option<Vec<u8>> {
    let lines: Vec<Vec<u8>> = headers
        .get_all(name)
        .iter()
        .map(|it| lasting_value(it.as_bytes()))
        .collect();
    (!lines.is_empty()).then(|| lines.join(&b'\n'))
}

/// Returns a value as it is, or of a JWT the claims that its successor will have, too.
fn lasting_value(value: &[u8]) -> Vec<u8> {
    let token = strip_bearer(value).unwrap_or(value);
    let Some(claims) = unverified_claims(token) else {
        return value.to_vec();
    };

    let texts: BTreeMap<_, _> = lasting_claims(&claims)
        .into_iter()
        .map(|(name, value)| (name, claim_text(value)))
        .collect();
    serde_json::to_vec(&texts).expect("texts are JSON")
}

/// Whether a part of a template may have a value that is neither of the credential nor of the path.
fn is_chosen_by_caller(part: &ValueTemplatePart) -> bool {
    match part {
        ValueTemplatePart::Sent(_) | ValueTemplatePart::Variable(RequestVariable::Host) => true,
        ValueTemplatePart::Computed(expression) => expression.reads().iter().any(|read| {
            matches!(
                read.input,
                Input::Sent(_) | Input::Variable(RequestVariable::Host)
            )
        }),
        _ => false,
    }
}

/// Whether a part of a template differs between a request and its retry.
fn is_of_one_request(part: &ValueTemplatePart) -> bool {
    let changes = |variable| {
        matches!(
            variable,
            RequestVariable::RequestId | RequestVariable::ClientIp
        )
    };
    match part {
        ValueTemplatePart::Variable(variable) => changes(*variable),
        ValueTemplatePart::Computed(expression) => expression
            .reads()
            .iter()
            .any(|read| matches!(read.input, Input::Variable(variable) if changes(variable))),
        _ => false,
    }
}
