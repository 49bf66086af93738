//! The caller's identity chooses the path, the operation and the response.

use proptest::{prelude::*, strategy::ValueTree as _, test_runner::TestRunner};
use serde_json::{Value, json};
use shoal_tests::{Answer, Gateway, Origin, ask, in_front_of, request};
use std::collections::{HashMap, HashSet};
use tempfile::TempDir;

const SECRET: &str = "0123456789abcdef0123456789abcdef";

struct Site {
    gateway: Gateway,
    origin: Origin,
    _files: TempDir,
}

impl Site {
    /// The endpoint answers with the target that it got, and allows everybody to store that. `$DIR`
    /// in `text` has the files.
    async fn start(text: impl FnOnce(&str) -> String, files: &[(&str, &str)]) -> Self {
        let origin = Origin::start(|exchange| {
            Box::pin(async move {
                let target = exchange.request.target.clone();
                exchange
                    .answer("200 OK", "cache-control: public, max-age=3600\r\n", target)
                    .await
            })
        })
        .await;

        let directory = tempfile::tempdir().expect("a directory");
        for (name, content) in files.iter().chain(&[("secret", SECRET)]) {
            let file = directory.path().join(name);
            std::fs::create_dir_all(file.parent().expect("it is in one")).expect("a directory");
            std::fs::write(file, content).expect("a file");
        }

        let provider = "[auth.users]\ntype = 'jwt'\nsecret.file = '$DIR/secret'\n\
                        require_exp = false\nplan_claim = 'tier'\nplan = 'free'\n\
                        clients = 'records'\n";
        let text = (provider.to_string() + &text(&origin.url()))
            .replace("$DIR", &directory.path().to_string_lossy());
        Self {
            gateway: Gateway::start(&text).await,
            origin,
            _files: directory,
        }
    }

    async fn with_route(keys: &str, files: &[(&str, &str)]) -> Self {
        Self::start(|url| in_front_of(url, &keys.replace("$URL", url)), files).await
    }

    async fn get(&self, target: &str, claims: Value) -> Answer {
        self.send(&format!("GET {target}"), claims).await
    }

    async fn send(&self, line: &str, mut claims: Value) -> Answer {
        claims["client_id"] = "shop".into();
        let key = jsonwebtoken::EncodingKey::from_secret(SECRET.as_bytes()).expect("a key");
        let token =
            jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).expect("a token");
        ask(
            self.gateway.main(),
            request(line, &[&format!("authorization: Bearer {token}")], ""),
        )
        .await
    }

    /// The body of a success, or the code of an error.
    async fn outcome(&self, target: &str, claims: Value) -> String {
        let answer = self.get(target, claims).await;
        if answer.status == 200 {
            answer.text()
        } else {
            answer.json()["code"].as_str().expect("a code").to_string()
        }
    }
}

#[tokio::test]
async fn callers_of_a_cached_me_get_only_their_own_response_and_no_claim_leaves_its_segment() {
    let pieces = [
        "a", "A", "b", "a", "7", ".", "..", "/", "\\", "%", "%2e", "%2F", "%61", ";", "?", "#",
        " ", "|", "@", "é", "\n", "{x}",
    ];
    let subjects = prop::collection::vec(prop::sample::select(pieces.to_vec()), 0..4)
        .prop_map(|pieces| pieces.concat());
    let mut runner = TestRunner::default();
    let subjects = prop::collection::vec(subjects, 200)
        .new_tree(&mut runner)
        .expect("subjects")
        .current();

    for keys in [
        "cache.per = 'all'",
        "cache.per = 'client'\ntransparent = true",
    ] {
        let site = Site::with_route(
            &format!("request.path = '/users/{{claim.user}}/profile'\n{keys}"),
            &[],
        )
        .await;

        let mut served = HashSet::new();
        for subject in subjects.iter().chain(subjects.iter().rev()) {
            let answer = site.get("/me", json!({ "user": subject })).await;
            if answer.status != 200 {
                assert_eq!(answer.json()["code"], "E4303", "{subject:?}");
                let is_odd = subject.trim_matches(['.', ' ']).is_empty()
                    || subject.contains(['/', '\\', '%', ';', '\n']);
                assert!(is_odd || subject.starts_with('.'), "{subject:?} is refused");
                continue;
            }

            // As a server reads it that decodes before it splits.
            let read = String::from_utf8(config::percent::decode(answer.text().as_bytes()).into())
                .expect("text");
            assert_eq!(
                read.split(['/', '\\', ';']).collect::<Vec<_>>(),
                ["", "users", subject, "profile"]
            );
            assert!(
                !answer.text().contains(['?', '#']) && !["", ".", ".."].contains(&&**subject),
                "{subject:?}"
            );
            assert_eq!(
                answer.fields.get("cache-control"),
                Some("private, max-age=3600")
            );

            served.insert(subject);
        }

        assert!(served.len() > 5);
        assert_eq!(
            site.origin.count(),
            served.len(),
            "each caller's response is fetched once"
        );
    }
}

#[tokio::test]
async fn callers_whose_numbers_differ_beyond_64_bits_stay_apart() {
    let key = jsonwebtoken::EncodingKey::from_secret(SECRET.as_bytes()).expect("a key");
    for (keys, before) in [
        (
            "request.path = '/users/{claim.sub}'\ncache.per = 'all'",
            "/users/",
        ),
        (
            "request.query.set.user = '{claim.sub}'\ncache.per = 'claim:sub'",
            "/me?user=",
        ),
    ] {
        let site = Site::with_route(keys, &[]).await;
        for number in [1, 2, 1, 2].map(|last| (1_u128 << 64) + last) {
            let token = jsonwebtoken::encode(
                &jsonwebtoken::Header::default(),
                &HashMap::from([("sub", number)]),
                &key,
            )
            .expect("a token");
            let answer = ask(
                site.gateway.main(),
                request("GET /me", &[&format!("authorization: Bearer {token}")], ""),
            )
            .await;
            assert_eq!(answer.text(), format!("{before}{number}"));
        }

        assert_eq!(site.origin.count(), 2);
    }
}

#[tokio::test]
async fn lists_that_differ_only_in_where_they_are_split_share_no_response() {
    let site = Site::with_route("cache.per = 'claim:groups'", &[]).await;
    let claims = [json!(["a", "b,c"]), json!(["a,b", "c"]), json!("a,b,c")];
    for groups in claims.iter().chain(&claims) {
        assert_eq!(site.get("/", json!({ "groups": groups })).await.status, 200);
    }
    assert_eq!(site.origin.count(), claims.len());
}

#[tokio::test]
async fn a_name_with_white_space_at_an_end_does_not_pass_for_another_in_a_header() {
    let keys = "request.set = { x-user = '{claim.sub}', x-id = '{key}', x-lower = { expr = \
                'claim.sub.lowerAscii()' } }";
    let site = Site::with_route(keys, &[]).await;
    for (subject, expected) in [
        ("ann", Some("ann")),
        ("a nn", Some("a nn")),
        ("ann ", None),
        ("\tann", None),
        ("ann\n", None),
    ] {
        assert_eq!(site.get("/", json!({ "sub": subject })).await.status, 200);
        let fields = site.origin.last().fields;
        assert_eq!(
            ["x-user", "x-id", "x-lower"].map(|name| fields.get(name)),
            [expected; 3],
            "{subject:?}"
        );
        assert_eq!(fields.get("x-shoal-key"), expected.or(Some("-")));
    }
}

#[tokio::test]
async fn a_path_takes_exactly_one_value_of_the_caller() {
    let site = Site::with_route("request.path = '/{plan}/{client}/u-{claim.user}.json'", &[]).await;
    for (claims, expected) in [
        (
            json!({ "user": "auth0|7", "tier": "gold" }),
            "/gold/shop/u-auth0%7C7.json?a=1",
        ),
        (json!({ "user": 7 }), "/free/shop/u-7.json?a=1"),
        (json!({ "user": ["ann"] }), "/free/shop/u-ann.json?a=1"),
        (json!({ "user": ["ann", "bob"] }), "E4303"),
        (json!({ "user": { "id": 1 } }), "E4303"),
        (json!({ "user": "a".repeat(1025) }), "E4303"),
        (json!({}), "E4303"),
    ] {
        assert_eq!(site.outcome("/me?a=1", claims).await, expected);
    }
}

#[tokio::test]
async fn neither_a_kept_slash_nor_a_capture_leads_to_another_caller() {
    for (key, of_slash) in [
        ("encoded_slash = 'keep'", "/users/spiffe%3A%2F%2Fa%2Fb/x"),
        ("transparent = true", "E4303"),
    ] {
        let route = format!(
            "[[route]]\nmatch = '/me/{{rest=**}}'\nservice = 's'\n\
             request.path = '/users/{{claim.user}}/{{rest}}'\n{key}"
        );

        let site = Site::start(
            |url| format!("[service.s]\nendpoints = ['{url}']\n{route}"),
            &[],
        )
        .await;
        assert_eq!(
            site.outcome("/me/x", json!({ "user": "spiffe://a/b" }))
                .await,
            of_slash
        );

        for user in ["a/../bob", "/bob", "bob/", "./bob"] {
            assert_eq!(
                site.outcome("/me/x", json!({ "user": user })).await,
                "E4303",
                "{user}"
            );
        }

        for target in [
            "/me/..%2Fbob",
            "/me/..%2Fme/x",
            "/me/..;/me/x",
            "/me/%252e%252e/me/x",
        ] {
            assert_eq!(
                site.outcome(target, json!({ "user": "ann" })).await,
                "E4001",
                "{target}"
            );
        }
    }
}

#[tokio::test]
async fn a_capture_does_not_move_the_callers_value_to_another_segment() {
    let keys = "path_regex = '^/me/(?<kind>.*)$'\nrequest.path = '/{kind}/{claim.user}'\n\
                transparent = true";
    let site = Site::with_route(keys, &[]).await;
    assert_eq!(
        site.outcome("/me/orders", json!({ "user": "ann" })).await,
        "/orders/ann"
    );

    for target in ["/me/", "/me/orders/bob", "/me/orders%2Fbob"] {
        assert_eq!(
            site.outcome(target, json!({ "user": "ann" })).await,
            "E4001",
            "{target}"
        );
    }
}

#[tokio::test]
async fn a_claim_does_not_choose_another_grpc_method() {
    let proto = r#"syntax = "proto3"; import "google/api/annotations.proto"; message User { string id = 1; }
        service Users {
            rpc Get(User) returns (User) { option (google.api.http) = { get: "/users/{id}" }; }
            rpc List(User) returns (User) { option (google.api.http) = { get: "/users/all" }; }
        }"#;

    let text = "[service.s]\nendpoints = ['h2c://127.0.0.1:1']\ngrpc.proto = '$DIR/users.proto'\n\
                [[route]]\nmatch = '/me'\nservice = 's'\nrequest.path = '/users/{claim.user}'";
    let site = Site::start(|_| text.into(), &[("users.proto", proto)]).await;
    assert_eq!(site.outcome("/me", json!({ "user": "all" })).await, "E4303");
    assert!(
        site.get("/me", json!({ "user": "ann" })).await.status >= 502,
        "it goes to the service, which is down"
    );
}

#[tokio::test]
async fn a_claim_does_not_choose_another_operation_of_the_services_document() {
    let read = json!({ "get": { "responses": {} } });
    let document = json!({
        "openapi": "3.0.3",
        "info": {},
        "paths": { "/users/{id}": read, "/users/all": read },
    })
    .to_string();

    for way in [
        "service = 's'",
        "service = 'plain'\noperations_by = 'client'\noperations.shop.service = 's'",
    ] {
        let route = format!(
            "openapi = '$DIR/api.json'\n[[route]]\nmatch = '/me'\n{way}\n\
             request.path = '/users/{{claim.user}}'"
        );

        let route = route + "\n[service.plain]\nendpoints = ['http://127.0.0.1:1']";
        let site = Site::start(
            |url| format!("[service.s]\nendpoints = ['{url}']\n{route}"),
            &[("api.json", &document)],
        )
        .await;
        assert_eq!(
            site.outcome("/me", json!({ "user": "ann" })).await,
            "/users/ann"
        );
        assert_eq!(site.outcome("/me", json!({ "user": "all" })).await, "E4303");
    }
}

#[tokio::test]
async fn each_caller_gets_its_own_files() {
    let route = "[[route]]\nmatch = '/{rest=**}'\nfiles = '$DIR/www'\n\
                 request.path = '/{claim.user}/{rest}'";
    let site = Site::start(
        |_| route.into(),
        &[("www/ann/a.txt", "of ann"), ("www/bob/a.txt", "of bob")],
    )
    .await;

    for (user, expected) in [("ann", "of ann"), ("bob", "of bob"), ("..", "E4303")] {
        assert_eq!(
            site.outcome("/a.txt", json!({ "user": user })).await,
            expected
        );
    }
}

#[tokio::test]
async fn a_claim_chooses_the_service_and_its_rules_and_its_cached_responses() {
    let keys = "cache.per = 'all'\noperations_by = 'claim:tenant'\n\
                operations = { acme.service = 'acme', globex = {}, initech.scopes = ['admin'] }\n\
                [service.acme]\nendpoints = ['$URL']\nbase_path = '/acme'";
    let site = Site::with_route(keys, &[]).await;
    let cases = [
        ("acme", "/acme/a"),
        ("globex", "/a"),
        ("initech", "E4034"),
        ("ACME", "E4304"),
        ("*", "E4304"),
        ("", "E4303"),
    ];

    for (tenant, expected) in cases.iter().chain(&cases) {
        assert_eq!(
            site.outcome("/a", json!({ "tenant": tenant })).await,
            *expected
        );
    }

    assert_eq!(site.origin.count(), 2);
}

#[tokio::test]
async fn a_client_or_a_plan_chooses_the_operation_and_a_missing_value_chooses_none() {
    let operations =
        "operations = { gold.request.path = '/gold', shop.request.path = '/shop', '*' = {} }";
    for (by, expected) in [
        ("plan", ["/gold", "/a"]),
        ("client", ["/shop", "/shop"]),
        ("claim:tier", ["/gold", "E4303"]),
    ] {
        let site = Site::with_route(&format!("operations_by = '{by}'\n{operations}"), &[]).await;
        assert_eq!(
            [
                site.outcome("/a", json!({ "tier": "gold" })).await,
                site.outcome("/a", json!({})).await
            ],
            expected
        );
    }
}

#[tokio::test]
async fn a_template_answers_each_caller_privately_with_its_values_as_text() {
    for (content_type, template, expected) in [
        (
            "application/json",
            r#"{"a":"{{ claim.user }}","b":{{ plan }}}"#,
            r#"{"a":"<\"x\">","b":"free"}"#,
        ),
        (
            "text/html",
            "<p>{{ claim.user }} {{ path.id }}",
            "<p>&lt;&quot;x&quot;&gt; 7",
        ),
        (
            "text/plain",
            "{{ claim.user }} of {{ client }}",
            "<\"x\"> of shop",
        ),
    ] {
        let route = format!(
            "[[route]]\nmatch = '/{{id}}'\n\
             respond = {{ template = '$DIR/me.j2', content_type = '{content_type}' }}"
        );
        let site = Site::start(|_| route, &[("me.j2", template)]).await;
        let answer = site.get("/7", json!({ "user": "<\"x\">" })).await;
        assert_eq!(answer.text(), expected);
        assert_eq!(
            ["content-type", "cache-control"].map(|name| answer.fields.get(name)),
            [Some(content_type), Some("private")]
        );
        assert_eq!(site.outcome("/7", json!({})).await, "E4008");
    }
}

#[tokio::test]
async fn a_template_sees_no_credential_and_has_the_type_that_its_name_says() {
    let site = Site::start(
        |_| "[[route]]\nmatch = '/'\nrespond.template = '$DIR/a.txt.j2'".into(),
        &[("a.txt.j2", "of {{ headers }}")],
    )
    .await;

    let answer = site.get("/", json!({})).await;
    assert!(
        answer.text().contains("host") && !answer.text().contains("Bearer"),
        "{}",
        answer.text()
    );
    assert_eq!(
        answer.fields.get("content-type"),
        Some("text/plain; charset=utf-8")
    );
}

#[tokio::test]
async fn messages_with_one_id_for_the_paths_of_two_tenants_are_both_delivered() {
    let keys = "[node]\nstate_dir = '$DIR/state'\n[queue.q]\ndeliver.service = 's'\n\
                [[route]]\nmatch = '/{id}'\nenqueue = { queue = 'q', id = 'path:id' }\n\
                request.path = '/{claim.tenant}'";
    let site = Site::start(
        |url| format!("[service.s]\nendpoints = ['{url}']\n{keys}"),
        &[],
    )
    .await;

    for tenant in ["acme", "globex"] {
        assert_eq!(
            site.send("POST /7", json!({ "sub": "ann", "tenant": tenant }))
                .await
                .status,
            202
        );

        site.origin
            .until("the tenant's message", |request| {
                request.target == format!("/{tenant}")
            })
            .await;
    }
}

#[tokio::test]
async fn what_stands_in_for_a_missing_name_or_plan_chooses_no_path() {
    for (provider, auth, name) in [
        (
            "type = 'external'\nurl = '$URL/'\ntimeout = '10s'",
            "'other'",
            "client",
        ),
        (
            "type = 'jwt'\nsecret.file = '$DIR/secret'\nrequire_exp = false\nclient_claim = 'org'",
            "'other'",
            "client",
        ),
        (
            "type = 'api_key'\nplan = 'gold'",
            "['other', 'users']",
            "plan",
        ),
    ] {
        let site = Site::with_route(
            &format!("auth = {auth}\nrequest.path = '/{{{name}}}'\n[auth.other]\n{provider}"),
            &[],
        )
        .await;
        assert_eq!(
            site.outcome("/", json!({ "sub": "ann" })).await,
            "E4303",
            "{provider}"
        );
    }
}
