//! Reads the `[[test]]` entries of a configuration, in a pass of their own over its texts.

use crate::{
    file::{
        ConfigReader,
        route_test::{AnswerTable, CallerChoice, ExpectTable, JsonValue, TestTable},
        value::{OneOrMany, SpannedMap},
    },
    loader::FileLoader,
    sections::FileRole,
};
use config::{
    AssumedCaller, ConfigProblem, Document, Expectations, GatewayConfig, GivenAnswer, HeldState,
    RouteTest,
    documents::document_path,
    problem::codes,
    source::WithoutExternalValues,
    source_text::{FileNumbers, Spanned},
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use std::{collections::BTreeMap, sync::Arc};

#[derive(Default)]
pub struct ReadTests {
    pub tests: Vec<RouteTest>,
    /// The errors of the entries that are left out of `tests`.
    pub problems: Vec<ConfigProblem>,
}

/// Reads the tests of a configuration's own files and of its documents.
pub fn read_tests(gateway: &GatewayConfig) -> ReadTests {
    let source = WithoutExternalValues(None);
    let mut r = ConfigReader::new(&source);
    // Unlike a route, a test may name every header.
    r.header_names.allows_underscores = true;

    let own = gateway.sources.iter();
    let own: Vec<_> = own
        .filter(|(_, it)| may_have_tests(it.as_bytes()))
        .collect();
    let mut roots = FileLoader::new(&mut r, FileRole::Tests)
        .load_each(&own)
        .roots;

    r.carried = gateway.carried.clone();
    r.texts.begin_documents(FileNumbers::default());
    for Document { name, content } in gateway.carried.documents() {
        if content.files.values().any(|file| may_have_tests(file))
            && !gateway.held.is(name, HeldState::Closed)
        {
            let path = document_path(name, &content.main);
            let main = r.read(&path);
            let loaded = FileLoader::new(&mut r, FileRole::Tests).load(&path, main);
            roots.extend(loaded.roots);
        }
    }

    let tables = roots.iter().flat_map(|root| &root.test.value);
    let tests = tables.filter_map(|table| test(table, &mut r)).collect();
    let mut problems = r.problems.into_problems(&r.texts);
    problems.retain(ConfigProblem::is_error);

    ReadTests { tests, problems }
}

/// Spares a file without the key a second parse. TOML may also spell a key with escapes.
fn may_have_tests(file: &[u8]) -> bool {
    memchr::memmem::find(file, b"test").is_some() || file.contains(&b'\\')
}

fn test(table: &Spanned<TestTable>, r: &mut ConfigReader<'_>) -> Option<RouteTest> {
    let request = table.request.as_ref()?;
    let expect = table.expect.as_ref()?;
    if !table.meta.is_valid() {
        return None;
    }

    let errors = r.problems.errors();
    let words: Vec<_> = request.split_whitespace().collect();
    let [method, url] = words[..] else {
        let message = "`request` must be a method and a URL";
        r.problems
            .error(codes::BAD_TEXT, request.at, message)
            .help("write it as \"GET https://api.example.com/orders/7\", with %20 for a space");
        return None;
    };

    let mut headers = BTreeMap::<String, Vec<String>>::new();
    for (name, value) in &header_map(&table.headers, r) {
        let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
        headers.entry(name.to_string()).or_default().push(value);
    }

    let answers = table.answers.0.iter();
    let test = RouteTest {
        name: table.name.as_ref().unwrap_or(request).value.clone(),
        place: r.texts.place(table.at),
        method: method.into(),
        url: url.into(),
        headers,
        body: table.body.as_deref().map(JsonValue::text),
        from: table.from.value,
        listener: table.listener.as_ref().map(|name| name.to_string()),
        caller: table.r#as.as_deref().map(caller),
        answers: answers
            .map(|(name, table)| (name.value.clone(), answer(table, r)))
            .collect(),
        expected: expectations(expect, r),
    };

    (r.problems.errors() == errors).then_some(test)
}

fn caller(written: &CallerChoice) -> AssumedCaller {
    let table = match written {
        CallerChoice::Table(table) => table,
        CallerChoice::Client(name) => {
            return AssumedCaller {
                client: Some(name.clone()),
                ..AssumedCaller::default()
            };
        }
    };

    // A token has them in one text.
    let scopes = table.scopes.0.iter().flat_map(|it| it.split_whitespace());
    let (claims, attributes) = (table.claims.0.iter(), table.attributes.0.iter());
    AssumedCaller {
        client: table.client.as_deref().cloned(),
        scopes: scopes.map(Arc::from).collect(),
        roles: texts(&table.roles.0),
        plan: table.plan.as_deref().cloned(),
        claims: claims
            .map(|(name, value)| (name.to_string(), value.0.clone()))
            .collect(),
        attributes: attributes
            .map(|(name, value)| (name.value.clone(), value.value.clone()))
            .collect(),
        certificate: table.certificate.as_deref().cloned(),
        auth: texts(&table.auth.0),
    }
}

fn answer(table: &AnswerTable, r: &mut ConfigReader<'_>) -> GivenAnswer {
    let body = table.body.as_deref().map(JsonValue::text);
    GivenAnswer {
        status: StatusCode::from_u16(table.status.get()).expect("the key's bounds are statuses"),
        headers: header_map(&table.headers, r),
        body: body.unwrap_or_default().into(),
    }
}

fn expectations(table: &Spanned<ExpectTable>, r: &mut ConfigReader<'_>) -> Expectations {
    let mut limits = table.limits.as_ref().map(|names| texts(&names.0));
    if let Some(names) = &mut limits {
        names.sort();
    }

    let headers = table.headers.0.iter();
    let expected = Expectations {
        status: table.status.map(|status| status.get()),
        is_forwarded: table.forwarded.as_deref().copied(),
        location: table.location.as_deref().cloned(),
        route: table.route.as_deref().cloned(),
        services: table.service.iter().flat_map(|it| texts(&it.0)).collect(),
        path: table.path.as_deref().cloned(),
        headers: headers
            .filter_map(|(name, value)| Some((header_name(name, r)?, value.value.clone())))
            .collect(),
        limits,
    };

    if expected == Expectations::default() {
        r.problems
            .error(codes::EMPTY, table.at, "this test expects nothing")
            .help("add a key such as `status = 403` or `forwarded = true`");
    }
    expected
}

fn header_map(written: &SpannedMap<OneOrMany<Arc<str>>>, r: &mut ConfigReader<'_>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, values) in &written.0 {
        let Some(name) = header_name(name, r) else {
            continue;
        };

        for text in &values.0 {
            let value = HeaderValue::from_bytes(text.as_bytes()).ok();
            if value.is_none_or(|value| headers.try_append(&name, value).is_err()) {
                let message = format!("invalid value for header `{name}`");
                r.problems.error(codes::BAD_TEXT, text.at, message);
            }
        }
    }

    headers
}

fn header_name(name: &Spanned<Arc<str>>, r: &mut ConfigReader<'_>) -> Option<HeaderName> {
    let start = name.strip_suffix('*').unwrap_or(name);
    if let Ok(parsed) = r.header_names.parse(name)
        && !start.contains('*')
    {
        return Some(parsed);
    }

    let message = format!("invalid header name `{}`", name.value);
    r.problems
        .error(codes::BAD_TEXT, name.at, message)
        .help("use letters, digits and `-`; an expected name may end with `*`");
    None
}

fn texts(written: &[Spanned<Arc<str>>]) -> Vec<Arc<str>> {
    written.iter().map(|text| text.value.clone()).collect()
}
