//! Tests that a line which cannot do what it says is an error, and that a file which works is none.

use super::Files;

const BASE: &str = "[listen.main]\nbind = '127.0.0.1:8080'\n\
                    [service.hello]\nendpoints = ['http://127.0.0.1:3000']\n\
                    [[route]]\nmatch = '/**'\nservice = 'hello'\n";
const KEYS: &str = "[auth.keys]\ntype = 'api_key'\n";
const PLANS: &str = "[limit.gold]\nrate = '9/s'\nkey = 'client'\nplan = 'gold'\n";

/// Asserts the codes of the errors of `BASE`, whose last table is a route, followed by `lines`.
#[track_caller]
fn check(lines: &str, expected: &[&str]) {
    let text = format!("[node]\nstate_dir = 'state'\n{BASE}{lines}\n");
    let files = Files::new(&[("shoal.toml", &text)]).env("SECRET", &"s".repeat(40));
    let problems = files.load("shoal.toml").problems;

    let errors = problems.iter().filter(|problem| problem.is_error());
    let codes: Vec<_> = errors.map(|problem| problem.code).collect();
    assert_eq!(codes, expected, "{lines}\n{problems:#?}");
}

fn jwt(name: &str, more: &str) -> String {
    format!(
        "[auth.{name}]\ntype = 'jwt'\nissuer = 'https://{name}.test'\naudiences = 'shop'\n{more}\n"
    )
}

#[test]
fn a_key_that_needs_another_is_an_error_unless_that_is_the_nodes() {
    let service = "[service.other]\nendpoints = ['http://127.0.0.1:1']\n";
    check(
        &format!("{service}tls.server_name = 'other.test'"),
        &["E2071"],
    );
    check(
        "[[route]]\nmatch = '/x'\nrespond = {}\nretry.max = 2",
        &["E2071"],
    );
    check(
        "limit = 'a'\n[limit.a]\nrate = '1/s'\nstrict = 'region'",
        &[],
    );
}

#[test]
fn a_limit_by_client_is_wrong_on_an_open_route_unless_it_is_a_default() {
    check("auth = 'none'\nlimit = '1/s per client'", &["E2071"]);
    check("auth = 'none'\n[defaults]\nlimit = '1/s per client'", &[]);
}

#[test]
fn a_default_may_name_a_capture_where_its_lack_does_no_harm() {
    let health = "[[route]]\nmatch = '/health'\nrespond = {}\n";
    let own = "request.set.x-tenant = 'all'\n";
    let defaults = |edit: &str| format!("[defaults]\n{edit}\nresponse.always = true");

    let request = defaults("request.set.x-tenant = '{tenant}'");
    check(&format!("{own}{health}{request}"), &[]);
    check(&request, &["E1211"]);
    check(&defaults("response.set.x-tenant = '{tenant}'"), &[]);
    check(
        &defaults("response.set.x-user = '{claims.sub}'"),
        &["E1211"],
    );
}

#[test]
fn text_that_looks_like_a_placeholder_can_be_escaped() {
    check("request.set.x-a = '{user} $top'", &["E1211", "E1211"]);
    check("request.path = '/odata/$metadata'", &[]);
    check("request.path = '/odata/$1'", &["E1211"]);
    check("request.set.x-a = '{{}user} {$}top {client_ip}'", &[]);
    check(r#"request.set.x-a.expr = '"{user} $top"'"#, &[]);
    check("[[route]]\nmatch = '/a'\nrespond.body = '{{}host}'", &[]);
}

#[test]
fn a_prefix_in_remove_spares_the_headers_that_frame_a_message() {
    check("request.remove = ['x-internal-*']", &[]);
    check("request.remove = ['x-*-role']", &["E1120"]);
    check("request.remove = ['t*']", &["E1112"]);
    check("response.remove = ['content-*']", &["E1112"]);
}

#[test]
fn clients_is_required_where_a_second_provider_gives_names() {
    let with = |providers: &[&str]| format!("auth = 'a'\n{}", providers.concat());
    let (a, b) = (jwt("a", ""), jwt("b", ""));

    check(&with(&[&a, KEYS]), &["E2029"]);
    check(&with(&[&a, &b]), &["E2029", "E2029"]);

    check(&with(&[&a]), &[]);
    check(&with(&[&jwt("a", "clients = 'records'"), KEYS]), &[]);
    check(&with(&[&a, &jwt("b", "clients = 'separate'")]), &[]);
    check(&with(&[&a, &a.replace("auth.a", "auth.b")]), &[]);
    check(&with(&[&jwt("a", "client_claim = 'iss'"), KEYS]), &[]);

    let operators = "[[admin.operators]]\nauth = 'b'\nclaims.team = 'ops'\nroles = 'viewer'\n";
    check(&with(&[&a, &b, operators]), &[]);
}

#[test]
fn anonymous_callers_need_a_limit_without_a_plan() {
    let rest = format!("auth.optional = 'keys'\n{KEYS}plan = 'gold'\n{PLANS}");
    check(&format!("limit = 'gold'\n{rest}"), &["E2030"]);
    check(
        &format!("limit = ['gold', '1/s per client_ip']\n{rest}"),
        &[],
    );
}

#[test]
fn a_login_at_google_says_whom_it_admits() {
    let google = "[auth.google]\ntype = 'oidc'\nissuer = 'https://accounts.google.com'\n\
                  client_id = 'a'\nclient_secret.env = 'SECRET'";
    for (keys, expected) in [
        ("", &["E2078"][..]),
        ("require = \"method == 'GET'\"", &["E2078"]),
        ("claims.hd = 'example.com'", &[]),
        ("claims.hd = '*'", &[]),
        ("[defaults]\nrequire = \"claim.email == 'a@b.test'\"", &[]),
    ] {
        check(&format!("{keys}\n{google}"), expected);
    }
}
