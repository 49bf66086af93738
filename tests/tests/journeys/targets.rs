//! Request targets as browsers, scripts and libraries send them.

use shoal_tests::{Caller, Gateway, Origin, ask, in_front_of};

fn get(target: impl AsRef<[u8]>, host: &str) -> Vec<u8> {
    [
        b"GET ",
        target.as_ref(),
        b" HTTP/1.1\r\nhost: ",
        host.as_bytes(),
        b"\r\n\r\n",
    ]
    .concat()
}

#[tokio::test]
async fn a_query_keeps_its_meaning_whatever_is_left_unescaped_in_it() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    for (sent, expected) in [
        (&b"a=b%20c&d"[..], "a=b%20c&d"),
        (b"filter[name]=x", "filter%5Bname%5D=x"),
        (b"q={\"a\":1}", "q=%7B%22a%22:1%7D"),
        (b"p=a|b&q=a<b>c", "p=a%7Cb&q=a%3Cb%3Ec"),
        (b"c=a\\b^`", "c=a%5Cb%5E%60"),
        ("u=café".as_bytes(), "u=caf%C3%A9"),
        (b"u=caf\xe9", "u=caf%E9"),
        (b"off=50%&x=%zz&y=%", "off=50%&x=%zz&y=%"),
    ] {
        let mut caller = Caller::connect(gateway.main()).await;
        let request = get([b"/q?", sent].concat(), "shop.test");

        // Whole, behind another request, and in two pieces.
        assert_eq!(caller.ask(&request).await.status, 200, "{expected}");

        caller.send([&request[..], &request].concat()).await;
        assert_eq!(
            [caller.answer().await.status, caller.answer().await.status],
            [200, 200],
            "{expected}"
        );

        caller.send(&request[..8]).await;
        assert_eq!(caller.ask(&request[8..]).await.status, 200, "{expected}");

        let seen: Vec<String> = origin
            .requests()
            .iter()
            .rev()
            .take(4)
            .map(|request| request.target.clone())
            .collect();
        assert_eq!(seen, vec![format!("/q?{expected}"); 4]);
    }
}

#[tokio::test]
async fn a_signed_query_is_passed_on_as_it_came() {
    let origin = Origin::ok().await;
    let text = in_front_of(&origin.url(), "").replace("endpoints", "query = \"raw\"\nendpoints");
    let gateway = Gateway::start(&text).await;
    for sent in [
        "a[]=1&b={x}|y&c=%zz&d=%e9%E9&&",
        "",
        "e=^\\",
        "f={\"g\":1}<h>`",
    ] {
        assert_eq!(
            ask(gateway.main(), get(format!("/a/../b?{sent}"), "shop.test"))
                .await
                .status,
            200,
            "{sent}"
        );
        assert_eq!(
            origin.requests().last().expect("it was asked").target,
            format!("/b?{sent}")
        );
    }

    // What a signature was made over need not be a URI.
    assert_eq!(origin.take_faults().len(), 3);
}

#[tokio::test]
async fn a_server_can_be_asked_for_its_options() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&in_front_of(&origin.url(), "")).await;
    assert_eq!(
        ask(
            gateway.main(),
            "OPTIONS * HTTP/1.1\r\nhost: shop.test\r\n\r\n"
        )
        .await
        .status,
        200
    );

    assert_eq!(origin.request().target, "*");
    assert_eq!(
        ask(gateway.main(), "GET * HTTP/1.1\r\nhost: shop.test\r\n\r\n")
            .await
            .status,
        400
    );
}

#[tokio::test]
async fn a_host_may_end_with_a_colon_or_a_dot() {
    let origin = Origin::ok().await;
    let gateway =
        Gateway::start(&in_front_of(&origin.url(), "").replace("/**", "shop.test/**")).await;
    for host in ["shop.test", "shop.test:", "shop.test.", "SHOP.test:80"] {
        assert_eq!(
            ask(gateway.main(), get("/", host)).await.status,
            200,
            "{host}"
        );
    }
}
