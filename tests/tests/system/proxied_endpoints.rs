//! The PROXY protocol towards endpoints: each connection names one caller, and serves no other.

use shoal_tests::{
    Caller, Gateway, Origin, ask,
    certificates::Authority,
    in_front_of, listener,
    peers::start,
    ports::{listen, unused_address},
    request,
    wait::{until_listening, within},
};
use tokio::io::AsyncReadExt as _;

fn front(endpoint: &str, keys: &str) -> String {
    format!(
        "[node]\ntrusted_proxies = [\"127.0.0.1\"]\n[service.up]\nendpoints = [\"{endpoint}\"]\n\
         {keys}\n[[route]]\nmatch = \"/**\"\nservice = \"up\"\n"
    )
}

#[tokio::test]
async fn no_caller_gets_the_connection_of_another_even_if_the_pool_has_room_for_one() {
    let authority = Authority::new();
    let tls = format!("tls = {}", authority.issue("back", &["shop.test"]).toml());
    let trust = format!(
        "tls = {{ ca = {:?}, server_name = \"shop.test\" }}",
        authority.file()
    );

    for (scheme, version, keys) in [
        ("http", "v1", ""),
        ("h2c", "v2", ""),
        ("https", "v1", "protocol = \"h1\""),
        ("https", "v2", ""),
    ] {
        let (tls, trust) = if scheme == "https" {
            (&*tls, &*trust)
        } else {
            ("", "")
        };

        let origin = Origin::ok().await;
        let back = Gateway::start(
            &(listener(&format!("proxy_protocol = [\"127.0.0.0/8\"]\n{tls}"))
                + &in_front_of(&origin.url(), "")),
        )
        .await;

        for size in [8, 1] {
            let keys = format!(
                "proxy_protocol = \"{version}\"\npool.max_connections = {size}\n{keys}\n{trust}"
            );
            let gateway =
                Gateway::start(&front(&format!("{scheme}://{}", back.main()), &keys)).await;
            let mut proxy = Caller::connect(gateway.main()).await;
            for caller in [
                "192.0.2.1",
                "192.0.2.2",
                "2001:db8::7",
                "192.0.2.1",
                "192.0.2.1",
                "192.0.2.2",
            ] {
                assert_eq!(
                    proxy
                        .ask(request(
                            "GET /",
                            &[&format!("x-forwarded-for: {caller}")],
                            ""
                        ))
                        .await
                        .status,
                    200,
                    "{keys}"
                );
                assert_eq!(
                    origin
                        .requests()
                        .pop()
                        .expect("a request")
                        .fields
                        .get("x-forwarded-for"),
                    Some(caller),
                    "{keys}"
                );
            }

            if size == 8 {
                assert_eq!(
                    back.connections(),
                    3,
                    "each caller keeps its connection: {keys}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_probe_names_no_caller() {
    for (version, expected) in [
        ("v1", &b"PROXY UNKNOWN\r\nGET /up "[..]),
        ("v2", b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0GET /up "),
    ] {
        let endpoint = listen();
        let keys = format!(
            "proxy_protocol = \"{version}\"\nhealth = {{ path = \"/up\", interval = \"1s\" }}"
        );
        let _gateway = Gateway::start(&front(
            &format!("http://{}", endpoint.local_addr().expect("an address")),
            &keys,
        ))
        .await;

        let (mut stream, _) = within("a probe", endpoint.accept())
            .await
            .expect("a connection");
        let mut start = vec![0; expected.len()];
        within("its start", stream.read_exact(&mut start))
            .await
            .expect("bytes");
        assert_eq!(start, expected);
    }
}

#[tokio::test]
async fn nginx_learns_the_address_and_port_of_each_caller() {
    let folder = tempfile::tempdir().expect("a folder");
    let address = unused_address();
    let path = folder.path().display().to_string();
    let file = folder.path().join("nginx.conf");
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {path}/{kind};"))
        .concat();

    let server = format!(
        "server {{ listen {address} proxy_protocol; return 200 \"$proxy_protocol_addr \
         $proxy_protocol_port\"; }}"
    );
    let text = format!(
        "daemon off; master_process off; pid {path}/pid; error_log {path}/log; events {{}} http {{ \
         access_log off; {temporary} {server} }}"
    );
    std::fs::write(&file, text).expect("a file");

    let _nginx = start(
        "nginx",
        &[
            "-p",
            &path,
            "-e",
            &format!("{path}/log"),
            "-c",
            &file.display().to_string(),
        ],
    )
    .await;

    until_listening("nginx", address).await;
    for version in ["v1", "v2"] {
        let gateway = Gateway::start(&front(
            &format!("http://{address}"),
            &format!("proxy_protocol = \"{version}\""),
        ))
        .await;
        let mut callers = [
            Caller::connect(gateway.main()).await,
            Caller::connect(gateway.main()).await,
        ];

        for turn in 0..4 {
            let caller = &mut callers[turn % 2];
            assert_eq!(
                caller.get("/").await.text(),
                format!("127.0.0.1 {}", caller.local().port())
            );
        }

        assert_eq!(
            ask(
                gateway.main(),
                request("GET /", &["x-forwarded-for: 2001:db8::7"], "")
            )
            .await
            .text()
            .trim_end_matches([' ', '0']),
            "2001:db8::7"
        );
    }
}
