//! Certificates that nodes order by themselves, from authorities that refuse.

use shoal_tests::{
    Gateway,
    certificates::Authority,
    gateway::read,
    net::TcpListener,
    setups::acme::{API, GUARDED, admin, alone, listeners, until_failed},
};
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[tokio::test(start_paused = true)]
async fn an_authority_that_asks_to_wait_is_left_alone_after_a_restart_and_on_request() {
    let authority = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let asked = Arc::new(AtomicUsize::new(0));
    let acme = format!(
        "[acme]\ndirectory = \"http://{}/\"\naccept_terms = true\n",
        authority.local_addr().expect("it is bound")
    );

    let counted = asked.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = authority.accept().await {
            let _ = stream.read(&mut [0; 4_096]).await;
            counted.fetch_add(1, SeqCst);
            let body =
                r#"{"type":"urn:ietf:params:acme:error:rateLimited","detail":"too many\nof them"}"#;
            let head = format!(
                "HTTP/1.1 429 No\r\nretry-after: 172800\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            let _ = stream.write_all((head + body).as_bytes()).await;
        }
    });

    let folder = tempfile::tempdir().expect("a folder");
    let text = alone(folder.path())
        + &listeners("127.0.0.1:0", &format!("acme = {API:?}"))
        + &acme
        + GUARDED;
    let gateway = Gateway::start(&text).await;
    let before = until_failed(&gateway, 0).await;
    assert_eq!(
        before["acme"]["last_error"],
        "the CA returned error `rateLimited`: too many of them"
    );

    assert!(
        Authority::new()
            .try_call(gateway.main(), API, None)
            .await
            .is_err()
    );

    gateway.drain(Duration::ZERO, Duration::ZERO).await;

    let gateway = Gateway::start(&text).await;
    let requested = admin(&gateway, &format!("POST /v1/certificates/{API}/renew")).await;
    assert_eq!(
        (
            requested.status,
            &requested.json()["acme"],
            asked.load(SeqCst)
        ),
        (202, &before["acme"], 1)
    );
}

#[test]
fn the_check_names_what_an_order_needs() {
    let acme = "[acme]\ndirectory = \"https://ca.test/directory\"\naccept_terms = true\n";
    let whole = alone(Path::new("/var/lib/shoal"))
        + &listeners("127.0.0.1:80", "acme = [\"a.test\"]")
        + acme;
    assert!(read(&whole).is_ok());

    for (written, instead, expected) in [
        (acme, "", "requires an [acme] section"),
        ("accept_terms = true", "", "accept_terms = true"),
        ("directory =", "#", "directory"),
        ("https://ca", "http://ca", "must use HTTPS"),
        (
            "state_dir =",
            "# state_dir =",
            "`acme` requires `state_dir`",
        ),
        (
            "redirect = \"https\"",
            "http = [\"h2\"]",
            "requires a plaintext HTTP/1 listener",
        ),
        ("a.test", "*.a.test", "DNS-01"),
        ("a.test", "10.0.0.1", "IP addresses are not supported"),
        ("a.test", "bücher.test", "xn--"),
        ("a.test", "https://a.test", "invalid host name"),
        (
            "[\"a.test\"]",
            "[]",
            "`tls` requires either `cert` and `key`",
        ),
        (
            "accept_terms",
            "contact = \"ops\"\naccept_terms",
            "invalid email address `ops`",
        ),
        (
            "token =",
            "tls = { acme = \"a.test\" }\ntoken =",
            "not in [admin]",
        ),
    ] {
        let problems = read(&whole.replace(written, instead)).expect_err(expected);
        assert!(problems.contains(expected), "{problems}");
    }
}
