//! `[[test]]`, `explain --as`, and the commands that need no node.

use serde_json::{Value, json};
use shoal_tests::{
    Answer, Gateway, Origin, ask,
    gateway::whole,
    manual::blocks,
    origin::Recorded,
    peers::shoal_program,
    request,
    setups::documents_folders::write_folder,
    tokens::{Issuer, SigningKey},
};
use std::{fmt::Write, fs};
use tempfile::TempDir;

/// A folder in which commands run, without any variable.
struct Folder(TempDir);

impl Folder {
    fn with(text: &str) -> Self {
        let folder = Self(TempDir::new().expect("a folder"));
        folder.write("shoal.toml", text);
        folder
    }

    fn write(&self, name: &str, text: &str) {
        let file = self.0.path().join(name);
        fs::create_dir_all(file.with_file_name("")).expect("a folder");
        fs::write(file, text).expect("a file");
    }

    /// Returns the standard output.
    async fn says(&self, line: &str, code: i32, parts: &[&str]) -> String {
        let mut command = tokio::process::Command::new(shoal_program());
        command.args(line.split(' ')).current_dir(self.0.path());
        let output = command.env_clear().output().await.expect("it starts");

        let out = String::from_utf8_lossy(&output.stdout).into_owned();
        let all = out.clone() + &String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(code) && parts.iter().all(|part| all.contains(part)),
            "shoal {line}: {}\n{all}",
            output.status
        );
        out
    }
}

const ROUTES: &str = r#"
[limit.everyone]
rate = "100000/s"
key  = "all"

[limit.gold]
rate = "100000/s"
key  = "client"
plan = "gold"

[lookup.account]
service = "facts"
path    = "/account"

[defaults]
auth = "staff"

[[route]]
match   = "GET /open/**"
service = "a"
auth    = "none"
request = { strip_prefix = "/open", set = { x-from = "open" }, remove = ["x-drop"] }

[[route]]
match    = "/open/beta/**"
headers  = { x-beta = "1" }
service  = "b"
auth     = "none"
priority = 1

[[route]]
match   = "/orders/{id}"
service = "c"
scopes  = ["orders"]
limit   = ["everyone", "gold"]
request = { path = "/v2/orders/{id}", set = { x-client = "{client}" }, query.set = { via = "gw" } }

[[route]]
match   = "POST /staff/**"
service = "d"
roles   = ["clerk"]
request.set = { x-tenant = "{claim.tenant}" }

[[route]]
match   = "/tenants/{name}"
service = "e"
claims  = { tenant = "acme" }

[[route]]
match   = "/office"
service = "f"
allow   = ["10.0.0.0/8"]

[[route]]
match   = "/local"
service = "g"
allow   = ["127.0.0.0/8"]
require = "method == 'GET'"

[[route]]
match   = "/account"
service = "h"
lookup  = "account"
require = "lookup.account.tier == 'gold'"
request.set = { x-tier = "{lookup.account.tier}" }

[[route]]
match   = "/asked"
service = "i"
auth    = "asked"

[[route]]
match    = "/old/{page}"
auth     = "none"
redirect = { path = "/new/{page}", status = 301 }

[[route]]
match   = "/teapot"
respond = { status = 418 }

[[route]]
match    = "POST /typed"
service  = "j"
auth     = "none"
request.json = { remove = ["secret"] }
"#;

const PATHS: &str = "/open /open/x?q=%20 /open/../orders/7 /open/a%2Fb /open/beta/1 //open/x \
    /orders/7?via=me&x=1 /orders/7/ /Orders/7 /staff/a /tenants/acme /tenants/other /office /local \
    /account /asked /old/a?b=c /teapot /typed /none";

/// What the services that routes ask really answer.
const ANSWERS: &str = "answers.account.body = { tier = 'gold' }\n\
                       answers.asked.headers = { remote-user = 'ann' }\n";

/// Returns what a test has to expect of a request that a node has served, and something that it must
/// not get away with.
fn expectations(answer: &Answer, sent: Option<(char, Recorded)>) -> [String; 2] {
    let Some((service, sent)) = sent else {
        let location = answer.fields.get("location");
        let location = location.map_or(String::new(), |it| format!(", location = {it:?}"));
        let right = format!("status = {}, forwarded = false{location}", answer.status);
        return [right, "forwarded = true".into()];
    };

    let mut headers = String::new();
    for name in "host x-from x-drop x-beta x-client x-tenant x-tier remote-user x-forwarded-for \
                 x-forwarded-proto content-type"
        .split(' ')
    {
        let value = sent.fields.get(name).map_or(json!(false), |it| json!(it));
        let _ = write!(headers, "{name} = {value}, ");
    }

    let policies = answer.fields.all("ratelimit-policy").join(",");
    let limits = Vec::from_iter(policies.split('"').skip(1).step_by(2));
    let right = format!(
        "service = '{service}', path = {:?}, limits = {limits:?}, \
         headers = {{ {headers}authorization = {} }}",
        sent.target,
        sent.fields.has("authorization"),
    );
    [right, "forwarded = false".into()]
}

#[tokio::test]
async fn the_verdict_of_a_test_is_what_a_running_node_does() {
    let key = SigningKey::new("a");
    let issuer = Issuer::start(&[&key]).await;
    let facts = Origin::start(|exchange| {
        Box::pin(exchange.answer("200 OK", "remote-user: ann\r\n", r#"{"tier":"gold"}"#))
    })
    .await;

    let (url, facts) = (issuer.url(), (facts.url(), facts));
    let mut text = format!(
        "[auth.staff]\ntype = 'jwt'\nissuer = '{url}'\naudiences = 'shop'\nplan_claim = 'plan'\n\
         [auth.asked]\ntype = 'external'\nurl = '{0}/ask'\nendpoint_headers = ['remote-user']\n\
         [service.facts]\nendpoints = ['{0}']\n",
        facts.0
    );
    let mut origins = Vec::new();
    for name in 'a'..='j' {
        let origin = Origin::ok().await;
        let _ = writeln!(text, "[service.{name}]\nendpoints = ['{}']", origin.url());
        origins.push((name, origin));
    }
    text += ROUTES;
    let gateway = Gateway::start(&text).await;

    let callers = [
        (Value::Null, ""),
        (json!({}), "as = 'ann'"),
        (
            json!({ "scope": "orders", "plan": "gold" }),
            "as = { client = 'ann', scopes = 'orders', plan = 'gold' }",
        ),
        (
            json!({ "scope": "orders x", "roles": ["clerk"], "tenant": "acme" }),
            "as.claims = { sub = 'ann', scope = 'orders x', roles = ['clerk'], tenant = 'acme' }",
        ),
    ];
    let kinds = [
        ("GET", "x-drop", "1", ""),
        ("GET", "x-beta", "1", ""),
        ("DELETE", "x-client", "forged", ""),
        ("POST", "content-type", "application/json", "{\"secret\":1}"),
        ("POST", "content-type", "application/json", "{"),
    ];

    let (mut tests, mut all, mut forwarded) = ([whole(&text), whole(&text)], 0, 0);
    for (path, (claims, caller), (method, name, value, body)) in PATHS
        .split(' ')
        .flat_map(|path| callers.iter().map(move |caller| (path, caller)))
        .flat_map(|(path, caller)| kinds.map(|kind| (path, caller, kind)))
    {
        let mut fields = vec![format!("{name}: {value}")];
        if !body.is_empty() {
            fields.push(format!("content-length: {}", body.len()));
        }
        if !claims.is_null() {
            let token = key.sign(&issuer.claims(claims.clone()));
            fields.push(format!("authorization: Bearer {token}"));
        }

        let before = Vec::from_iter(origins.iter().map(|(_, origin)| origin.count()));
        let fields = Vec::from_iter(fields.iter().map(String::as_str));
        let line = format!("{method} {path}");
        let answer = ask(gateway.main(), request(&line, &fields, body)).await;
        let mut counts = origins.iter().zip(before);
        let sent = counts.find(|((_, origin), before)| origin.count() > *before);
        let sent = sent.map(|((name, origin), _)| (*name, origin.last()));

        all += 1;
        forwarded += usize::from(sent.is_some());
        let body = if body.is_empty() {
            String::new()
        } else {
            format!("body = '{body}'")
        };
        let token = if claims.is_null() {
            ""
        } else {
            ", authorization = 'Bearer a.b.c'"
        };
        for (file, expected) in tests.iter_mut().zip(expectations(&answer, sent)) {
            let _ = writeln!(
                file,
                "[[test]]\nrequest = '{method} http://shop.test{path}'\nfrom = '127.0.0.1'\n\
                 headers = {{ {name} = '{value}'{token} }}\n{body}\n{caller}\n{ANSWERS}\
                 expect = {{ {expected} }}"
            );
        }
    }
    assert!(forwarded > 80 && all - forwarded > 80, "{forwarded}");

    let [right, wrong] = tests.map(|text| Folder::with(&text));
    let (passed, failed) = (
        format!("{all} tests passed"),
        format!("{all} of {all} tests failed"),
    );
    right.says("check", 0, &[&passed]).await;
    let said = wrong.says("check", 3, &[&failed]).await;
    assert!(!said.contains("E2082"), "{said}");
}

#[tokio::test]
async fn a_failure_shows_expected_and_got_at_its_line_and_stops_no_node() {
    let example = blocks("ci.md", "toml").remove(0);
    let folder = Folder::with(&example);
    folder.says("check", 0, &["2 tests passed"]).await;

    let explain = "explain --on shoal.toml GET http://localhost:8080/orders/7 --as acme";
    folder.says(explain, 0, &["403"]).await;
    let explain = format!("{explain} --scope orders:read");
    folder.says(&explain, 0, &["/v2/orders/7", "acme"]).await;

    let broken = example
        .replace("/v2/orders/{id}", "/v3/orders/{id}")
        .replace("strangers", "<strangers> & \\u0001");
    folder.write("shoal.toml", &broken);
    let failure = r#"expected path "/v2/orders/7", got "/v3/orders/7""#;
    let parts = ["shoal.toml:21:1", "E2081", failure, "1 of 2 tests failed"];
    folder.says("check --junit tests.xml", 3, &parts).await;

    let junit = fs::read_to_string(folder.0.path().join("tests.xml")).expect("it is written");
    for part in [
        r#"tests="3" failures="1""#,
        "&lt;strangers&gt; &amp; \u{fffd}",
        r#"line="21"><failure message="#,
    ] {
        assert!(junit.contains(part), "no {part} in {junit}");
    }

    let nonsense = "[[route]]\nmatch = '/'\nrespond = {}\n[[test]]\nrequest = 1\nexpct = 2\n";
    Folder::with(nonsense).says("check", 3, &["expct"]).await;
    let gateway = Gateway::start(nonsense).await;
    assert_eq!(shoal_tests::get(gateway.main(), "/").await.status, 200);
}

#[tokio::test]
async fn what_cannot_be_decided_fails_and_no_secret_can_be_guessed() {
    let text = r#"
        [listen.main]
        bind = "127.0.0.1:8080"
        [auth.keys]
        type = "api_key"
        [service.a]
        endpoints = ["http://127.0.0.1:3000"]
        [service.b]
        endpoints = ["http://127.0.0.1:3001"]
        [lookup.facts]
        service = "b"
        path = "/facts"
        [[route]]
        match = "/secret"
        service = "a"
        request.set.x-key = { file = "key" }
        cache.ttl = "1m"
        [[route]]
        match = "/looked-up"
        service = "a"
        lookup = "facts"
        require = "lookup.facts.ok == true"
        [[route]]
        match = "/split"
        split = [{ service = "a", weight = 999 }, { service = "b", weight = 1 }]
        [[test]]
    "#;

    for (path, test, code, said) in [
        (
            "secret",
            "as = 'a'\nexpect.headers.x-key = true",
            0,
            "passed",
        ),
        (
            "secret",
            "as = 'a'\nexpect.headers.x-key = 'hush'",
            3,
            "is secret",
        ),
        (
            "secret",
            "as = 'a'\nexpect.headers.x-key = false",
            3,
            "a secret value",
        ),
        (
            "secret",
            "headers.x-api-key = 'k'\nexpect.status = 401",
            3,
            "verifies no",
        ),
        (
            "secret",
            "as.auth = 'kyes'\nexpect.status = 401",
            3,
            "no provider `kyes`",
        ),
        ("secret", "expect = {}", 3, "expects nothing"),
        (
            "secret",
            "as = 'a'\nexpect.headers.x-api-key = false",
            3,
            "adds no header",
        ),
        (
            "secret",
            "as = 'a'\nheaders.x-api-key = 'any'\nexpect.headers.x-api-key = false",
            0,
            "passed",
        ),
        (
            "secret",
            "expect.headers.'x-*-for' = false",
            3,
            "may end with",
        ),
        (
            "secret",
            "as = 'a'\nexpect.headers.'x-k*' = false",
            3,
            "a secret value",
        ),
        (
            "secret",
            "as = 'a'\nexpect.headers.range = false",
            3,
            "depends on the cache",
        ),
        (
            "secret",
            "as = 'a'\nheaders.cache-control = 'only-if-cached'\nexpect.forwarded = true",
            3,
            "what the cache holds",
        ),
        (
            "looked-up",
            "as = 'a'\nexpect.forwarded = false",
            3,
            "lookup `facts`",
        ),
        ("looked-up", "expect.status = 401", 0, "passed"),
        ("split", "as = 'a'\nexpect.service = 'a'", 3, "got `b`"),
        (
            "split",
            "as = 'a'\nexpect.service = ['a', 'b']",
            0,
            "passed",
        ),
    ] {
        let folder = Folder::with(&format!("{text}request = 'GET /{path}'\n{test}"));
        folder.write("key", "hush");
        folder.says("check", code, &[said]).await;

        fs::remove_file(folder.0.path().join("key")).expect("it exists");
        let parts = [said, "not checked: file `key`"];
        folder.says("check --without-secrets", code, &parts).await;
    }
}

#[tokio::test]
async fn every_offline_command_takes_a_directory_without_secrets_or_certificates() {
    let folder = Folder::with(
        "[node]\nstate_dir = 'state'\n[config]\nsource = 'cluster'\n\
         [[config.allow]]\nenv = ['ORDERS_*']\n\
         [listen.main]\nbind = '127.0.0.1:8443'\ntls = { cert = 'tls.pem', key = 'tls.key' }\n",
    );
    let orders = "[service.orders]\nendpoints = ['http://127.0.0.1:3000']\n\
                  credentials = { type = 'bearer', token = { env = 'ORDERS_TOKEN' } }\n\
                  [[route]]\nmatch = '/orders/**'\nservice = 'orders'\n\
                  [[test]]\nrequest = 'GET /orders/1'\nexpect.status = 401\n";
    let main = ("main", "[auth.keys]\ntype = 'api_key'\n");
    write_folder(folder.0.path(), &[main, ("orders", orders)]);

    for node in ["", " -c shoal.toml --without-secrets"] {
        let explain = "explain GET https://shop.test/orders/1 --as acme --on all";
        for (command, said) in [
            ("check all", "1 test passed"),
            ("routes all", "/orders/**"),
            (explain, "127.0.0.1:3000"),
        ] {
            let parts = [said, "ORDERS_TOKEN"];
            folder.says(&format!("{command}{node}"), 0, &parts).await;
        }
    }
    folder
        .says("check all -c shoal.toml", 3, &["tls.pem"])
        .await;

    let opened = orders.replace("service = 'orders'", "service = 'orders'\nauth = 'none'");
    write_folder(&folder.0.path().join("open"), &[main, ("orders", &opened)]);
    write_folder(&folder.0.path().join("less"), &[main]);
    for (line, code, said) in [
        ("check open/all", 3, "open/all/orders.toml:8:1"),
        ("diff all all --exit-code", 0, "no difference"),
        ("diff all open/all", 1, "--allow-open"),
        ("diff all open/all --allow-open", 0, "orders"),
        ("diff all less/all", 1, "no longer lists orders"),
        ("diff all less/all --prune", 0, "orders: removed"),
    ] {
        folder.says(line, code, &[said]).await;
    }

    folder.write("all/.git/config.toml", "");
    folder.says("check all", 0, &[]).await;
    folder.write("all/teams/new/new.toml", "");
    folder.says("check all", 3, &["E6034", "all/teams"]).await;
}

#[tokio::test]
async fn a_missing_variable_that_decides_about_requests_decides_no_test() {
    let folder = Folder::with(
        "include = ['*/tests.toml']\n[listen.main]\nbind = '127.0.0.1:8080'\n\
         [service.a]\nendpoints = [{ env = 'URL' }]\n\
         [auth.keys]\ntype = 'api_key'\n[[route]]\nmatch = '/'\nrespond = {}\n",
    );
    let test = "[[test]]\nrequest = 'GET /'\nexpect.status = 401\n";
    folder.write("a/tests.toml", test);
    let check = "check --without-secrets";
    folder.says(check, 0, &["1 test passed", "URL"]).await;

    for setting in [
        "[listen.other]\nbind = { env = 'UNSET' }",
        "[node]\ntrusted_proxies = [{ env = 'UNSET' }]",
        "[limit.quota]\nrate = '1/s'\nmode = { env = 'UNSET' }",
    ] {
        folder.write("b/tests.toml", setting);
        folder.says(check, 3, &["E2082", "UNSET"]).await;
    }
}
