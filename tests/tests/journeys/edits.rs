//! Header edits of routes, with values from the request.

use shoal_tests::{Gateway, Origin, ask, get, request};

fn route(matched: &str, keys: &str, origin: &Origin) -> String {
    format!(
        "[service.up]\nendpoints = [\"{}\"]\n[[route]]\nid = \"one\"\nmatch = \"{matched}\"\n\
         service = \"up\"\n{keys}\n",
        origin.url()
    )
}

#[tokio::test]
async fn headers_may_say_what_is_known_of_a_request() {
    let origin = Origin::ok().await;
    let keys = "request = { set = { x-user = \"{id}\", x-rest = \"/{rest}\", x-who = \"{client_ip} \
                {host} {route}\", x-id = \"{request_id}\", x-json = \"{\\\"a\\\": {}}\", x-client \
                = \"{client}\", x-secret = { env = \"NO\", default = \"{id}\" } }, \
                add = { x-none = \"{client}\" } }\n\
                response = { set = { x-user = \"user {id}\", x-client = \"{client}\" } }";

    let gateway = Gateway::start(&route("/users/{id}/{rest=**}", keys, &origin)).await;
    let answer = ask(
        gateway.main(),
        request(
            "GET /users/a%0a%42/b%20c/d",
            &["x-user: root", "x-client: root"],
            "",
        ),
    )
    .await;
    answer.refuses(400, "E4001");

    let answer = ask(
        gateway.main(),
        request(
            "GET /users/a%c3%a9%42/b%20c/d",
            &["x-user: root", "x-client: root"],
            "",
        ),
    )
    .await;
    assert_eq!(
        (
            answer.status,
            answer.fields.get("x-user"),
            answer.fields.get("x-client")
        ),
        (200, Some("user a%C3%A9B"), None)
    );

    let seen = origin.request();
    for (name, expected) in [
        ("x-user", Some("a%C3%A9B")),
        ("x-rest", Some("/b%20c/d")),
        ("x-who", Some("127.0.0.1 shop.test one")),
        ("x-id", answer.fields.get("x-request-id")),
        ("x-json", Some("{\"a\": {}}")),
        ("x-secret", Some("{id}")),
        // Without a key there is no client, and a caller cannot claim to be one.
        ("x-client", None),
        ("x-none", None),
    ] {
        assert_eq!(seen.fields.get(name), expected, "{name}");
    }
}

#[tokio::test]
async fn a_value_in_a_query_stays_one_parameter() {
    for (sent, expected) in [
        ("/a&admin=1", "user=a%26admin%3D1"),
        ("/a%26b%20c+d", "user=a%26b%20c%2Bd"),
        ("/x?user=root&b=1&%75ser=root", "b=1&user=x"),
        ("/caf%E9", "user=caf%E9"),
    ] {
        let origin = Origin::ok().await;
        let keys = "request = { query = { set = { user = \"{id}\", client = \"{client}\" } } }";
        let gateway = Gateway::start(&route("/{id}", keys, &origin)).await;
        let sent = if sent.contains('?') {
            format!("{sent}&client=root")
        } else {
            sent.to_string()
        };

        assert_eq!(get(gateway.main(), &sent).await.status, 200, "{sent}");
        assert_eq!(
            origin
                .request()
                .target
                .split_once('?')
                .map(|(_, query)| query),
            Some(expected),
            "{sent}"
        );
    }
}

#[tokio::test]
async fn a_rest_that_is_not_there_leaves_no_slash() {
    let origin = Origin::ok().await;
    let gateway = Gateway::start(&route(
        "/rpc/{rest=**}",
        "request = { path = \"/v2/{rest}\" }",
        &origin,
    ))
    .await;

    for (sent, expected) in [
        ("/rpc", "/v2"),
        ("/rpc/", "/v2/"),
        ("/rpc/a", "/v2/a"),
        ("/rpc/a/", "/v2/a/"),
        ("/rpc?a=b", "/v2?a=b"),
    ] {
        let before = origin.count();
        assert_eq!(get(gateway.main(), sent).await.status, 200, "{sent}");
        assert_eq!(origin.requests()[before].target, expected);
    }
}

#[tokio::test]
async fn a_route_has_the_last_word_on_what_the_gateway_writes() {
    let origin = Origin::ok().await;
    let keys = "request = { remove = [\"x-forwarded-for\", \"traceparent\"], set = { \
                x-forwarded-proto = \"https\", x-request-id = \"mine\" } }\n\
                response = { remove = [\"ratelimit-policy\"], set = { x-request-id = \"yours\" } \
                }\nlimit = \"9/h per route\"";
    let gateway = Gateway::start(&route("/**", keys, &origin)).await;
    let answer = get(gateway.main(), "/").await;
    assert_eq!(
        (
            answer.fields.get("x-request-id"),
            answer.fields.has("ratelimit-policy"),
            answer.fields.has("ratelimit")
        ),
        (Some("yours"), false, true)
    );

    let seen = origin.request();
    let told = [
        "x-forwarded-for",
        "traceparent",
        "x-forwarded-proto",
        "x-request-id",
    ]
    .map(|name| seen.fields.get(name));
    assert_eq!(told, [None, None, Some("https"), Some("mine")]);
}
