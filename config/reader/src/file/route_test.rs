//! The entries of `[[test]]`.

use super::{
    quantity::BoundedInt,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::{OneOrMany, SpannedMap},
    value_schema::ValueSchema,
};
use config::{ExpectedHeader, problem::codes};
use serde_json::Value;
use std::net::IpAddr;
use toml::de::DeValue;

section! {
    /// A request, and what has to happen to it.
    TestTable {
        /// What the test promises. Default: its `request`.
        name: SharedStr,
        /// Method and URL, such as `"GET https://api.example.com/orders/7"`. With a path alone, the
        /// host is `localhost`. For a tunnel, `"CONNECT tcp://HOST:PORT"` or `tls://`.
        request: SharedStr = required,
        /// Headers of the request.
        headers: SpannedMap<OneOrMany<SharedStr>> = {},
        /// Body of the request. Any other value than a string is written as JSON. The content type
        /// is `application/json` unless `headers` has another.
        body: JsonValue,
        /// IP address of the caller.
        from: IpAddr = "203.0.113.1",
        /// Name of the listener. Default: the one with the URL's port, or else the first with its
        /// scheme.
        listener: SharedStr,
        /// The caller, which counts as authenticated: the name of a client, or a table. Without it,
        /// the caller has no credential.
        r#as: CallerChoice,
        /// What the route's lookups, external providers and processors answer, by their names.
        answers: SpannedMap<AnswerTable> = {},
        /// What has to happen. It needs at least one key.
        expect: ExpectTable = required,
    }
}

section! {
    /// A caller that counts as authenticated.
    CallerTable {
        /// Name of the client.
        client: SharedStr,
        /// Scopes of its key or token.
        scopes: OneOrMany<SharedStr> = [],
        /// Roles of its token.
        roles: OneOrMany<SharedStr> = [],
        /// Plan of the client.
        plan: SharedStr,
        /// Claims of its token.
        claims: SpannedMap<JsonValue> = {},
        /// Attributes of the client.
        attributes: SpannedMap<SharedStr> = {},
        /// The name in its certificate, which counts as verified.
        certificate: SharedStr,
        /// The providers for which it has a credential. Default: all.
        auth: OneOrMany<SharedStr> = [],
    }
}

section! {
    /// The response of a service that a route asks.
    AnswerTable {
        /// Status of the response.
        status: BoundedInt<200, 599> = 200,
        /// Headers of the response.
        headers: SpannedMap<OneOrMany<SharedStr>> = {},
        /// Body of the response. Any other value than a string is written as JSON.
        body: JsonValue,
    }
}

section! {
    /// What has to happen to the request of a test.
    ExpectTable {
        /// The status with which shoal itself responds. A forwarded request has none.
        status: BoundedInt<200, 599>,
        /// Whether the request goes to a service, at once or through a queue.
        forwarded: bool,
        /// The `Location` of a redirect.
        location: SharedStr,
        /// Id of the route, or of its version or operation.
        route: SharedStr,
        /// Name of the service. For a split, a list of those that may get the request.
        service: OneOrMany<SharedStr>,
        /// Path and query as the endpoint gets them.
        path: SharedStr,
        /// Headers as the endpoint gets them: a value, `true` for any, or `false` for none. A name
        /// may end with `*`. Others are not compared.
        headers: SpannedMap<ExpectedHeader> = {},
        /// Names of all enforced limits that count the request, in any order.
        limits: OneOrMany<SharedStr>,
    }
}

#[derive(Clone, Debug)]
pub(crate) enum CallerChoice {
    Client(SharedStr),
    Table(Box<CallerTable>),
}

impl ConfigValue for CallerChoice {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![SharedStr::schema(), CallerTable::schema()])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::String(_) => SharedStr::read(node, r).map(Self::Client),
            DeValue::Table(_) => CallerTable::read(node, r).map(|it| Self::Table(Box::new(it))),
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

impl ConfigValue for ExpectedHeader {
    fn schema() -> ValueSchema {
        ValueSchema::Any(vec![SharedStr::schema(), ValueSchema::Boolean])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Boolean(true) => Some(Self::Present),
            DeValue::Boolean(false) => Some(Self::Absent),
            DeValue::String(_) => SharedStr::read(node, r).map(Self::Value),
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}

impl ConfigValue for IpAddr {
    fn schema() -> ValueSchema {
        ValueSchema::text("an IP address", "203.0.113.9")
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let address = text.parse().ok();
        if address.is_none() {
            let message = format!("invalid IP address `{text}`");
            r.problems
                .error(codes::BAD_ADDRESS, node.at, message)
                .help("use one address without a port, such as 203.0.113.9 or 2001:db8::9");
        }

        address
    }
}

/// Any value of TOML, as JSON.
#[derive(Clone, Debug)]
pub(crate) struct JsonValue(pub(crate) Value);

impl JsonValue {
    /// Returns a string as it is, and any other value in JSON.
    pub(crate) fn text(&self) -> String {
        match &self.0 {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        }
    }
}

impl ConfigValue for JsonValue {
    fn schema() -> ValueSchema {
        ValueSchema::Anything
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let json = to_json(node.value);
        if json.is_none() {
            let message = "a number in this value cannot be represented in JSON";
            r.problems
                .error(codes::OUT_OF_RANGE, node.at, message)
                .help("write the value as a string");
        }

        json.map(Self)
    }
}

fn to_json(value: &DeValue<'_>) -> Option<Value> {
    match value {
        DeValue::String(text) => Some(Value::from(&**text)),
        DeValue::Boolean(value) => Some(Value::from(*value)),
        DeValue::Datetime(date) => Some(date.to_string().into()),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .ok()
            .map(Value::from),
        DeValue::Float(number) => {
            serde_json::Number::from_f64(number.as_str().parse().ok()?).map(Value::from)
        }
        DeValue::Array(entries) => entries.iter().map(|it| to_json(it.get_ref())).collect(),
        DeValue::Table(table) => table
            .iter()
            .map(|(name, value)| Some((name.get_ref().to_string(), to_json(value.get_ref())?)))
            .collect(),
    }
}
