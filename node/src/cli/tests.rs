//! Tests of argument parsing, and of the output and exit codes of commands that need no running
//! node.

use super::*;
use real_world::threads::Threads;

/// Runs a command with a new folder that has `text` as its `shoal.toml`. `FILE` in the arguments
/// stands for its path.
fn perform(arguments: &str, content: &str) -> (Exit, String, String) {
    let directory = tempfile::tempdir().expect("a folder");
    let file = directory.path().join(FILE);
    RealWorld::new()
        .disk()
        .replace(&file, content.as_bytes())
        .expect("a file that can be written");

    let file = file.display().to_string();
    let arguments = ["shoal"].into_iter().chain(arguments.split_whitespace());
    let cli = Cli::try_parse_from(arguments.map(|argument| argument.replace("FILE", &file)))
        .expect("arguments that are understood");

    let context = CliContext::new(Default::default(), "shoal".into(), Default::default());
    let mut out = Vec::new();
    let mut err = Vec::new();
    let performed = cli.verb.perform(
        &context,
        &mut Terminal {
            out: &mut out,
            err: &mut err,
        },
    );
    let exit = performed.unwrap_or_else(|failure| {
        write!(err, "{failure}").expect("a vector takes everything");
        failure.exit
    });

    let text = |bytes| {
        String::from_utf8(bytes)
            .expect("text")
            .replace(&file, "FILE")
    };

    (exit, text(out), text(err))
}

#[track_caller]
fn check(arguments: &str, content: &str, exit: Exit, begins: &str) {
    let (ended, out, err) = perform(arguments, content);
    assert_eq!(ended, exit, "{out}{err}");
    let said = if out.is_empty() { err } else { out };
    assert!(said.starts_with(begins), "{said}");
}

const GOOD: &str = r#"
[listen.main]
bind = "127.0.0.1:8080"
[service.hello]
endpoints = ["http://127.0.0.1:3000"]
[limit.all]
rate = "5/min"
burst = 2
key = ["client_ip", "header:x-a"]
[[route]]
id = "hello"
match = "GET /hello/{name}"
service = "hello"
limit = ["10/s per client_ip", "all"]
"#;

#[test]
fn all_documented_arguments_are_accepted() {
    use clap::CommandFactory;

    Cli::command().debug_assert();
    let understood = |arguments: &str| Cli::try_parse_from(arguments.split_whitespace()).is_ok();
    for good in [
        "shoal run",
        "shoal run -c a.toml",
        "shoal check",
        "shoal check a.toml -o json --strict",
        "shoal config schema",
        "shoal config show a.toml",
        "shoal config dump -c a.toml",
        "shoal keys conflicts -o json",
        "shoal keys import keys.csv --source kong --prune --dry-run",
        "shoal keys change x --disable",
        "shoal explain GET http://a/ -H a:b -H c:d --on a.toml --client-ip ::1 --listener main -o \
         json",
        "shoal routes a.toml -o json",
        "shoal config show a.toml -o json",
        "shoal upstreams drain shop a:1 --all-nodes --accept-missing --wait --timeout 1s -o json",
        "shoal upstreams undrain shop a:1 --all-nodes",
        "shoal routes --openapi orders",
        "shoal explain GET http://a/ --admin https://admin.example --token x",
        "shoal actors tree --depth 2 --under services/shop",
        "shoal actors top -n 5 -o json --token x",
        "shoal actors inspect root/limits --admin :1",
        "shoal actors why limits",
        "shoal drill kill limits",
        "shoal drill stall root/services --for 5s",
        "shoal drill release limits",
        "shoal cluster init -c a.toml --certificate-life 60s --root-key /media/root.key",
        "shoal cluster init --region east --replace",
        "shoal cluster token --region east --signer --expires 1h",
        "shoal keyring new a.json",
        "shoal keyring list --file a.json",
        "shoal keyring add hash --write a.key",
        "shoal keyring use pepper 0a1b2c3d -c a.toml",
        "shoal keyring rotate token --everywhere",
        "shoal proxy :8080 http://127.0.0.1:3000",
        "shoal health",
        "shoal health --url http://127.0.0.1:8080/readyz --within 500ms",
        "shoal demo --for 5s --rate 5",
        "shoal demo --no-traffic",
        "shoal error E2041",
        "shoal completions zsh",
        "shoal man --output .",
        "shoal version -o json",
    ] {
        assert!(understood(good), "{good}");
    }

    for bad in [
        "shoal",
        "shoal serve",
        "shoal run a.toml",
        "shoal check -o yaml",
        "shoal explain GET",
        "shoal explain GET / --client-ip a",
        "shoal health --within 5",
        "shoal demo --for soon",
        "shoal config",
        "shoal keys change x --disable --enable",
        "shoal completions",
        "shoal completions cmd",
        "shoal actors",
        "shoal actors inspect",
        "shoal drill kill",
        "shoal drill kill limits --for 5s",
        "shoal drill stall limits --for soon",
        "shoal cluster",
        "shoal cluster init --replace",
        "shoal cluster token --expires soon",
        "shoal keyring add salt",
        "shoal keyring use hash",
        "shoal keyring list --file a.json -c a.toml",
        "shoal keyring add hash --key a --write b",
    ] {
        assert!(!understood(bad), "{bad}");
    }
}

#[test]
fn a_file_without_errors_is_summarised() {
    let (exit, out, err) = perform("check FILE", GOOD);
    assert_eq!((exit, err.as_str()), (Exit::Ok, ""), "{out}");

    let (first, rest) = out.split_once('\n').expect("several lines");
    assert!(
        first.starts_with("FILE is good: 0 warnings, revision "),
        "{first}"
    );

    let expected = "  \
  1 listener
    main  http://127.0.0.1:8080  h1  h2
  1 service, 1 endpoint
  1 route
  2 limits
    all      5/min burst 2 per client_ip,header:x-a: 2 at once, then one every 12s; at most 7 in any 1m window on this node
    hello#1  10/s burst 10 per client_ip: 10 at once, then one every 100ms; at most 20 in any 1s window on this node
";
    assert_eq!(rest, expected);
}

#[test]
fn errors_and_strictness_decide_the_exit_code() {
    let unused = format!("{GOOD}[service.other]\nendpoints = [\"http://127.0.0.1:1\"]\n");
    check("check FILE", &unused, Exit::Ok, "FILE:15:");
    check("check FILE --strict", &unused, Exit::Errors, "FILE:15:");
    check("check -c FILE", &unused, Exit::Ok, "FILE:15:");
    check(
        "check FILE",
        "[listen.main]\nbimd = 1\n",
        Exit::Errors,
        "FILE:",
    );

    let (exit, out, _) = perform("check FILE -o json", "[listen.main]\nbimd = 1\n");
    let report: serde_json::Value = serde_json::from_str(&out).expect("JSON");
    assert_eq!(exit, Exit::Errors);
    assert_eq!(
        report["problems"]
            .as_array()
            .map(|problems| problems.len() as u64),
        report["errors"].as_u64()
    );

    check("check FILE.missing", "", Exit::Errors, "FILE.missing");
    check(
        "run -c FILE",
        "[listen.main]\nbimd = 1\n",
        Exit::Errors,
        "FILE:",
    );
}

#[test]
fn an_unusable_certificate_is_an_error_of_the_file() {
    let listener = |name: &str, port: u16| {
        format!(
            "[listen.{name}]\nbind = \"127.0.0.1:{port}\"\n\
             tls = {{ cert = \"shoal.toml\", key = \"shoal.toml\" }}\n"
        )
    };

    let bad = format!(
        "{GOOD}{}{}",
        listener("secure", 8443),
        listener("private", 8444)
    );
    let (exit, out, _) = perform("check FILE", &bad);
    assert_eq!(exit, Exit::Errors);

    for (line, name) in [(15, "secure"), (18, "private")] {
        assert!(
            out.contains(&format!(
                "FILE:{line}:1  {} [listen.{name}] tls: ",
                error::TLS
            )),
            "{out}"
        );
    }

    assert!(out.ends_with("2 errors, 0 warnings\n"), "{out}");
}

#[test]
fn explain_works_on_a_file() {
    check(
        "explain GET http://127.0.0.1:8080/hello/you --on FILE",
        GOOD,
        Exit::Ok,
        "route      hello",
    );

    let (_, out, _) = perform(
        "explain POST http://127.0.0.1:8080/hello/you --on FILE -o json",
        GOOD,
    );
    let explanation: serde_json::Value = serde_json::from_str(&out).expect("JSON");
    assert_eq!(explanation["verdict"]["code"], "E4040");
    assert_eq!(
        explanation["others"][0]["reason"],
        "method POST does not match"
    );

    check(
        "explain GET http://127.0.0.1:8080/ --on FILE --listener other",
        GOOD,
        Exit::Usage,
        "shoal: E6000 listener `other` not found",
    );
    check(
        "explain GET http://127.0.0.1:8080/ -H nothing --on FILE",
        GOOD,
        Exit::Usage,
        "shoal: E6000 invalid header `nothing`",
    );
}

#[test]
fn a_missing_node_is_unreachable() {
    // Port 1 is privileged and unused.
    check(
        "explain GET http://127.0.0.1/ --admin 127.0.0.1:1",
        "",
        Exit::Unreachable,
        "shoal: E6005 request to http://127.0.0.1:1 failed: connection refused",
    );
    check(
        "health --admin 127.0.0.1:1",
        "",
        Exit::Failed,
        "shoal: E6005",
    );

    for verb in [
        "actors tree",
        "actors top",
        "actors inspect root",
        "actors why root",
        "drill kill root",
    ] {
        check(
            &format!("{verb} --admin 127.0.0.1:1"),
            "",
            Exit::Unreachable,
            "shoal: E6005",
        );
    }
}

#[test]
fn commands_show_and_drill_the_actors_of_a_node() {
    let source = ::config::OsSource::new([("TOKEN".to_string(), TOKEN.to_string())]);
    let text = "[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n[telemetry]\n\
                access_log = { to = \"off\" }\n";
    let gateway = |more: &str| {
        let loaded =
            config_reader::load_text(Path::new("test.toml"), &format!("{text}{more}"), &source);
        loaded
            .gateway
            .unwrap_or_else(|| panic!("{:?}", loaded.problems))
    };

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");

    let running = runtime
        .block_on(lifecycle::startup::start(
            Arc::new(RealWorld::new()),
            gateway(""),
        ))
        .expect("it starts");
    let admin = running.admin_address().expect("admin is on");
    let asked = |verb: &str| perform(&format!("{verb} --admin {admin} --token {TOKEN}"), "");
    let until = |verb: &str, said: &str| {
        for _ in 0..1_000 {
            let (_, out, err) = asked(verb);
            if out.contains(said) {
                return out;
            }
            assert_eq!(err, "", "{verb}");
        }

        panic!("{verb} never says {said}");
    };

    let tree = until("actors tree --depth 1", "services");
    assert!(
        tree.lines().any(|line| line.starts_with("├ limits "))
            && tree.lines().any(|line| line.starts_with("└ usage ")),
        "{tree}"
    );

    until("actors tree --under limits", "└ shard:63");
    assert_eq!(asked("actors top -n 3").1.lines().count(), 4);

    until("actors inspect limits/shard:07", "\"shard\": 7");
    let json: serde_json::Value =
        serde_json::from_str(&asked("actors inspect root -o json").1).expect("JSON");
    assert_eq!(
        (&json["id"], &json["kind"]),
        (&"root".into(), &"supervisor".into())
    );

    let (exit, _, err) = asked("drill kill limits/shard:07");
    assert!(
        exit == Exit::Refused && err.starts_with("shoal: E9016"),
        "{err}"
    );

    runtime
        .block_on(running.apply(gateway("[drills]\nallow = true\n")))
        .expect("it is applied");
    assert_eq!(asked("drill kill limits/shard:07").0, Exit::Ok);

    let story = until("actors why limits/shard:07", "life 2");
    assert!(
        story.contains("panicked during kill: killed by a drill"),
        "{story}"
    );

    let shop = "[service.shop]\nendpoints = [\"http://127.0.0.1:1\", \"http://127.0.0.1:2\"]\n\
                [[route]]\nmatch = \"/**\"\nservice = \"shop\"\n";
    runtime
        .block_on(running.apply(gateway(shop)))
        .expect("it is applied");
    assert_eq!(
        asked("upstreams drain shop 127.0.0.1:1").1,
        "127.0.0.1:1 of shop is draining: no requests in flight\n"
    );
    assert!(asked("upstreams shop").1.contains("drain_by_hand"));

    let (exit, _, err) = asked("upstreams drain shop 127.0.0.1:2");
    assert!(
        exit == Exit::Failed && err.starts_with("shoal: E9022") && err.contains("`force`"),
        "{err}"
    );
    assert_eq!(
        asked("upstreams drain shop 127.0.0.1:2 --force").0,
        Exit::Ok
    );
    assert_eq!(
        asked("upstreams undrain shop 127.0.0.1:1").1,
        "127.0.0.1:1 of shop is in service\n"
    );
    assert!(
        asked("upstreams undrain shop 127.0.0.1:3")
            .2
            .starts_with("shoal: E9021")
    );
    assert!(
        asked("upstreams drain shed 127.0.0.1:3")
            .2
            .starts_with("shoal: E9020")
    );

    let (exit, _, err) = asked("actors why missing");
    assert!(
        exit == Exit::Failed && err.starts_with("shoal: E9017"),
        "{err}"
    );

    let (exit, _, err) = perform(&format!("actors tree --admin {admin} --token wrong"), "");
    assert!(
        exit == Exit::Refused && err.starts_with("shoal: E6006"),
        "{err}"
    );

    runtime.block_on(running.drain(Duration::ZERO, Duration::ZERO));
}

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

#[test]
fn version_and_error_need_no_file() {
    check("version", "", Exit::Ok, "shoal 0.");
    check(
        "error e4290",
        "",
        Exit::Ok,
        "E4290\n  The request exceeded one of the route's limits",
    );
    check("error e0000", "", Exit::Failed, "shoal: E6010");
    let (exit, _, err) = perform("error 413", "");
    assert!(exit == Exit::Failed && err.contains("E4130"), "{err}");

    check("config schema", "", Exit::Ok, "{");
    let (_, shown, _) = perform("config show FILE", GOOD);
    let shown: serde_json::Value = serde_json::from_str(&shown).expect("JSON");
    assert_eq!(shown["routes"][0]["id"], "hello");
}

#[test]
fn shells_and_man_get_the_texts_of_the_help() {
    let (_, script, _) = perform("completions bash", "");
    assert!(script.contains("--certificate-life"), "{script}");

    check("man", "", Exit::Ok, ".ie");
    check(
        "man --output FILE",
        "",
        Exit::Failed,
        "shoal: E6009 cannot write FILE/shoal-run.1",
    );

    let directory = tempfile::tempdir().expect("a folder");
    check(
        &format!("man --output {}", directory.path().display()),
        "",
        Exit::Ok,
        "",
    );

    let page = RealWorld::new()
        .disk()
        .read(&directory.path().join("shoal-keys-create.1"))
        .expect("a page for each command");
    assert!(
        String::from_utf8(page)
            .expect("text")
            .contains("fBshoal keys create")
    );
}

#[test]
fn an_empty_variable_is_ignored() {
    let environment: HashMap<String, String> = [("SHOAL_ADMIN", ""), ("SHOAL_TOKEN", "x")]
        .map(|(name, value)| (name.into(), value.into()))
        .into();
    let command = without_empty(grouped_command(), &environment);
    let verb = command.find_subcommand("reload").expect("it is a verb");
    let named: Vec<_> = verb
        .get_arguments()
        .filter_map(|argument| argument.get_env()?.to_str())
        .collect();
    assert_eq!(named, ["SHOAL_TOKEN"]);
}

#[test]
fn a_file_can_be_checked_without_its_secrets() {
    let text = format!(
        "[admin]\ntoken = {{ file = \"/nowhere/token\" }}\n[listen.tls]\n\
         bind = \"127.0.0.1:8443\"\ntls = {{ cert = \"a.pem\", key = \"a.key\" }}\n{GOOD}"
    );
    check("check FILE", &text, Exit::Errors, "FILE:2:");
    check(
        "check FILE --without-secrets",
        &text,
        Exit::Ok,
        "FILE is good: 0 warnings",
    );

    check(
        "check FILE --without-secrets",
        &text.replace("match", "path"),
        Exit::Errors,
        "FILE:1",
    );
}

#[test]
fn a_certificate_that_expires_soon_is_a_warning() {
    let directory = tempfile::tempdir().expect("a folder");
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut terms = rcgen::CertificateParams::new(vec!["shop.test".to_string()]).expect("a name");
    for (days, expected) in [(3, 1), (30, 0)] {
        terms.not_after =
            (RealWorld::new().wall_time() + Duration::from_secs(days * 86_400 + 3_600)).into();

        let certificate = terms.self_signed(&key).expect("a certificate");
        let cert = directory.path().join("a.pem");
        let private = directory.path().join("a.key");
        RealWorld::new()
            .disk()
            .replace(&cert, certificate.pem().as_bytes())
            .expect("a file");
        RealWorld::new()
            .disk()
            .replace(&private, key.serialize_pem().as_bytes())
            .expect("a file");

        let text = format!(
            "[listen.tls]\nbind = \"127.0.0.1:8443\"\n\
             tls = {{ cert = {cert:?}, key = {private:?} }}\n{GOOD}"
        );
        let (exit, out, err) = perform("check FILE", &text);
        assert_eq!(
            (exit, out.matches("W4017").count() / 2),
            (Exit::Ok, expected),
            "{out}{err}"
        );
        assert_eq!(out.contains("expires in 3 days"), days == 3, "{out}");
    }
}

#[test]
fn health_works_with_tls_on_the_admin_listener() {
    let directory = tempfile::tempdir().expect("a folder");
    let certified = rcgen::generate_simple_self_signed(vec!["admin.shop.test".to_string()])
        .expect("a certificate");
    let cert = directory.path().join("a.pem");
    let private = directory.path().join("a.key");

    RealWorld::new()
        .disk()
        .replace(&cert, certified.cert.pem().as_bytes())
        .expect("a file");
    RealWorld::new()
        .disk()
        .replace(&private, certified.signing_key.serialize_pem().as_bytes())
        .expect("a file");

    let text = format!(
        "[admin]\nbind = \"127.0.0.1:0\"\ntls = {{ cert = {cert:?}, key = {private:?} }}\n\
         [telemetry]\naccess_log = {{ to = \"off\" }}\n"
    );

    let source = ::config::OsSource::default();
    let gateway = config_reader::load_text(Path::new("test.toml"), &text, &source)
        .gateway
        .expect("it is good");
    let runtime = Threads::start(Some(1)).expect("a runtime");
    let running = runtime
        .block_on(lifecycle::startup::start(
            Arc::new(RealWorld::new()),
            gateway,
        ))
        .expect("a node");
    let admin = running.admin_address().expect("it has one");
    check(&format!("health --admin {admin}"), "", Exit::Ok, "ready");

    check(
        &format!("health --admin https://{admin}"),
        "",
        Exit::Ok,
        "ready",
    );
    check(
        &format!("health --admin {admin} --ca FILE"),
        "",
        Exit::Failed,
        "shoal: ",
    );

    runtime.block_on(running.drain(Duration::ZERO, Duration::ZERO));
    check(
        &format!("health --admin {admin}"),
        "",
        Exit::Failed,
        "shoal: ",
    );
}
