//! Client certificates as an identity: who is let in, who the client is, and what endpoints,
//! limits, the log and `explain` learn.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
    SanType,
};
use serde_json::{Value, json};
use shoal_tests::{
    Answer, Caller, Gateway, Origin, ask,
    certificates::{Authority, Files, tls},
    get,
    http2::H2Caller,
    in_front_of, request,
    wait::until_some,
};

/// A node whose listener `main` asks for certificates, and `plain` has no TLS.
struct Partners {
    gateway: Gateway,
    origin: Origin,
    server: Authority,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Partners {
    async fn new(provider: &str, route: &str) -> Self {
        let (origin, server, mut params) = (
            Origin::ok().await,
            Authority::new(),
            CertificateParams::default(),
        );
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, "partners");

        let issuer = CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
        )
        .expect("a certificate");
        let (ca, log) = (
            server.folder().join("partners.pem"),
            server.folder().join("access.log"),
        );
        std::fs::write(&ca, issuer.pem()).expect("a file");

        let Files { cert, key } = server.issue("gateway", &["shop.test"]);
        let text = format!(
            r#"
            [admin]
            bind = "127.0.0.1:0"
            token = {{ env = "TOKEN" }}
            [telemetry]
            access_log = {{ to = {{ file = {log:?} }}, format = '{{client}} "{{cert.subject}}"' }}
            [listen.main]
            bind = "127.0.0.1:0"
            tls = {{ cert = {cert:?}, key = {key:?}, client_ca = {ca:?}, client_auth = "optional" }}
            [listen.plain]
            bind = "127.0.0.1:0"
            [auth.partner]
            type = "mtls"
            {provider}
            {}"#,
            in_front_of(&origin.url(), route)
        );

        Self {
            gateway: Gateway::start(&text).await,
            origin,
            server,
            issuer,
        }
    }

    fn issue(&self, common_name: &str) -> Files {
        let (key, mut params) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
            CertificateParams::new(["A.test".into(), "b.shop.test".into()]).expect("names"),
        );
        params.subject_alt_names.push(SanType::URI(
            "spiffe://shop/billing".try_into().expect("ASCII"),
        ));
        params.serial_number = Some(0x0abc.into());
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::OrganizationName, "Acme, Inc.");
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);

        let file = self.server.folder().join(format!("{common_name}.pem"));
        std::fs::write(
            &file,
            params
                .signed_by(&key, &self.issuer)
                .expect("a certificate")
                .pem()
                + &key.serialize_pem(),
        )
        .expect("a file");

        Files {
            cert: file.clone(),
            key: file,
        }
    }

    async fn ask(&self, shows: Option<&Files>, fields: &[&str]) -> Answer {
        let mut caller = self
            .server
            .try_call(self.gateway.main(), "shop.test", shows)
            .await
            .expect("a handshake");
        caller.ask(request("GET /", fields, "")).await
    }

    fn told(&self, name: &str) -> Option<String> {
        self.origin.last().fields.get(name).map(str::to_string)
    }

    async fn order(&self, path: &str, body: Value) -> Value {
        let (address, token, body) = (
            self.gateway.admin(),
            self.gateway.admin_token(),
            body.to_string(),
        );
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
             content-length: {}\r\n",
            body.len()
        );

        ask(
            address,
            format!("{head}content-type: application/json\r\n\r\n{body}"),
        )
        .await
        .json()
    }
}

#[tokio::test]
async fn endpoints_and_the_log_learn_whose_certificate_it_is() {
    let set = [
        "subject",
        "issuer",
        "dns",
        "uri",
        "email",
        "serial",
        "fingerprint",
    ]
    .map(|field| format!("x-{field} = \"{{cert.{field}}}\""));

    let partners = Partners::new("", &format!("request.set = {{ {} }}", set.join(", "))).await;
    assert_eq!(
        partners
            .ask(
                Some(&partners.issue("Ann Lee")),
                &["x-email: root@shop.test", "authorization: own"]
            )
            .await
            .status,
        200
    );

    for (name, expected) in [
        ("x-shoal-client", Some("Ann Lee")),
        ("x-subject", Some(r"CN=Ann Lee,O=Acme\, Inc.")),
        ("x-issuer", Some("CN=partners")),
        ("x-dns", Some("a.test,b.shop.test")),
        ("x-uri", Some("spiffe://shop/billing")),
        ("x-email", None),
        ("x-serial", Some("0ABC")),
        ("authorization", Some("own")),
    ] {
        assert_eq!(partners.told(name).as_deref(), expected, "{name}");
    }

    assert_eq!(
        partners
            .told("x-fingerprint")
            .filter(|hash| hash.len() == 64),
        partners.told("x-shoal-key")
    );

    let log = partners.server.folder().join("access.log");
    let line = until_some("a line", || {
        std::fs::read_to_string(&log)
            .ok()
            .filter(|text| text.ends_with('\n'))
    })
    .await;
    assert_eq!(
        line.trim_end(),
        r#"Ann\x20Lee "CN=Ann Lee,O=Acme\x5C, Inc.""#
    );

    partners.ask(None, &[]).await.refuses(401, "E4010");
    get(partners.gateway.listener("plain"), "/")
        .await
        .refuses(401, "E4010");
}

#[tokio::test]
async fn the_client_is_the_first_allowed_name_of_the_chosen_kind() {
    for (provider, expected) in [
        ("names = [\"ann\", \"bob\"]", Some("ann")),
        ("names = \"an\"", None),
        (
            "client_name = \"dns\"\nnames = \"*.SHOP.test\"",
            Some("b.shop.test"),
        ),
        (
            "client_name = \"uri\"\nnames = \"spiffe://shop/*\"",
            Some("spiffe://shop/billing"),
        ),
        ("client_name = \"email\"", None),
    ] {
        let partners = Partners::new(provider, "").await;
        let answer = partners.ask(Some(&partners.issue("ann")), &[]).await;
        match expected {
            Some(_) => assert_eq!(partners.told("x-shoal-client").as_deref(), expected),
            None => answer.refuses(401, "E4011"),
        }
    }
}

#[tokio::test]
async fn a_client_has_one_bucket_over_resumed_sessions_and_both_protocols() {
    let partners = Partners::new("", "limit = \"3/h per client\"").await;
    let (address, ann) = (partners.gateway.main(), partners.issue("ann"));
    let connector = partners.server.connector(&["http/1.1"], Some(&ann));
    for is_resumed in [false, true] {
        let stream = tls(connector.clone(), address, "shop.test")
            .await
            .expect("a handshake");
        assert_eq!(
            stream.get_ref().1.handshake_kind() == Some(rustls::HandshakeKind::Resumed),
            is_resumed
        );
        assert_eq!(
            Caller::over(Box::new(stream), address)
                .ask(request("GET /", &[], ""))
                .await
                .status,
            200
        );
    }

    let mut h2 = H2Caller::over(
        tls(
            partners.server.connector(&["h2"], Some(&ann)),
            address,
            "shop.test",
        )
        .await
        .expect("a handshake"),
    )
    .await;

    h2.get("/").await;
    assert_eq!(
        partners
            .origin
            .requests()
            .iter()
            .filter(|heard| heard.fields.get("x-shoal-client") == Some("ann"))
            .count(),
        3
    );
    assert_eq!(partners.ask(Some(&ann), &[]).await.status, 429);
    assert_eq!(
        partners.ask(Some(&partners.issue("bob")), &[]).await.status,
        200
    );
}

#[tokio::test]
async fn a_certificate_counts_beside_other_credentials_as_the_route_says() {
    // With only a certificate, only a key, both and neither: the client and the name of the
    // certificate, or the status.
    for (auth, expected) in [
        (
            "[\"key\", \"partner\"]",
            ["ann ann", "acme -", "ann ann", "401"],
        ),
        (
            "{ all = [\"key\", \"partner\"] }",
            ["401", "401", "acme ann", "401"],
        ),
        (
            "{ optional = \"partner\" }",
            ["ann ann", "- -", "ann ann", "- -"],
        ),
    ] {
        let partners = Partners::new(
            "clients = \"records\"\n[auth.key]\ntype = \"api_key\"",
            &format!("auth = {auth}\nrequest.set = {{ x-cn = \"{{cert.cn}}\" }}"),
        )
        .await;
        let made = partners
            .order("/v1/apikeys", json!({ "client": "acme" }))
            .await;
        let (ann, key) = (
            partners.issue("ann"),
            format!("x-api-key: {}", made["key"].as_str().expect("a key")),
        );

        for ((shows, field), expected) in [
            (Some(&ann), "x-cn: root"),
            (None, &key),
            (Some(&ann), &key),
            (None, "x-cn: root"),
        ]
        .into_iter()
        .zip(expected)
        {
            let found = match partners.ask(shows, &[field]).await.status {
                200 => ["x-shoal-client", "x-cn"]
                    .map(|name| partners.told(name).unwrap_or("-".into()))
                    .join(" "),
                status => status.to_string(),
            };
            assert_eq!(found, expected, "{auth}");
        }
    }
}

#[tokio::test]
async fn callers_with_other_certificates_share_no_stored_response() {
    let partners = Partners::new("", "cache = { ttl = \"1h\" }").await;
    let (ann, bob) = (partners.issue("ann"), partners.issue("bob"));
    for (shows, fetched) in [(&ann, 1), (&ann, 1), (&bob, 2)] {
        assert_eq!(
            (
                partners.ask(Some(shows), &[]).await.status,
                partners.origin.count()
            ),
            (200, fetched)
        );
    }
}

#[tokio::test]
async fn explain_says_who_a_certificate_is_or_why_it_is_refused() {
    let partners = Partners::new("names = \"ann\"", "").await;
    for (name, listener, member, expected) in [
        ("ann", "main", "client", "ann"),
        (
            "bob",
            "main",
            "reason",
            "no common name in the certificate matches `names`; found: bob",
        ),
        ("ann", "plain", "result", "nothing_shown"),
    ] {
        let pem = std::fs::read_to_string(partners.issue(name).cert).expect("a file");
        let question = json!({
            "method": "GET",
            "url": "https://shop.test/",
            "listener": listener,
            "certificate": pem,
        });

        assert_eq!(
            partners.order("/v1/explain", question).await["auth"][0][member],
            expected
        );
    }
}

#[test]
fn check_says_when_no_listener_of_a_route_asks_for_certificates() {
    let text = shoal_tests::gateway::whole(&format!(
        "[auth.partner]\ntype = \"mtls\"\n{}",
        in_front_of("http://127.0.0.1:1", "")
    ));
    let loaded = config_reader::load_text("test.toml".as_ref(), &text, &config::OsSource::new([]));
    let problems: Vec<_> = loaded.problems.iter().map(ToString::to_string).collect();
    assert!(
        matches!(
            &problems[..],
            [only] if only.contains(
                "route `all` accepts client certificates, but none of its listeners requests one"
            )
        ),
        "{problems:?}"
    );
}

#[tokio::test]
async fn two_certificates_of_one_client_with_other_passed_names_lose_no_message() {
    let state = tempfile::tempdir().expect("a folder");
    let route = format!(
        "enqueue = 'q'\nrequest.set.x-unit = '{{cert.cn}}'\n\
         [queue.q]\ndeliver.service = 'up'\n[node]\nstate_dir = {:?}",
        state.path()
    );
    let partners = Partners::new("client_name = 'dns'", &route).await;

    let mut ids = Vec::new();
    for common_name in ["a.test", "other", "a.test"] {
        let shown = partners.issue(common_name);
        let stored = partners
            .ask(
                Some(&shown),
                &["idempotency-key: 1", "prefer: respond-async"],
            )
            .await;
        assert_eq!(stored.status, 202, "{stored:?}");
        ids.push(stored.json()["id"].take());
    }
    assert!(ids[0] != ids[1] && ids[0] == ids[2], "{ids:?}");
}
