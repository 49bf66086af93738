//! Ids of messages, idempotency, validation and the headers of protocols read the request as it was
//! sent.

use shoal_tests::{
    Origin,
    ports::unused_address,
    setups::{
        together::{node, route, send, service, write},
        together_as_sent::QUEUE,
    },
};

#[tokio::test(start_paused = true)]
async fn a_repeated_message_is_delivered_once_whichever_headers_the_service_gets() {
    for edit in [
        "request.keep = ['accept']",
        "request.remove = ['x-delivery']",
    ] {
        let origin = Origin::ok().await;
        let queued = route(
            "/**",
            &format!("enqueue = {{ queue = 'events', id = 'header:x-delivery' }}\n{edit}"),
        );
        let (node, _cluster) = node(&[&service(&origin), QUEUE, &queued].concat()).await;
        for id in ["7", "7", "8"] {
            assert_eq!(
                send(&node, "POST /", &[&format!("x-delivery: {id}")], id)
                    .await
                    .status,
                202,
                "{edit}"
            );
        }

        let last = origin
            .until("the last message", |heard| {
                heard.complete && heard.text() == "8"
            })
            .await;
        assert_eq!(
            (origin.count(), last.fields.get("x-delivery")),
            (2, None),
            "{edit}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_header_that_a_document_requires_is_checked_although_the_service_does_not_get_it() {
    let (origin, folder) = (Origin::ok().await, tempfile::tempdir().expect("a folder"));
    let document = "openapi: 3.0.3\ninfo: { title: a, version: '1' }\n\
                    paths:\n  /a:\n    get:\n      parameters:\n        - { name: X-Count, in: \
                    header, required: true, schema: { type: integer } }\n";
    write(folder.path(), "api.yaml", document);

    let keys = format!(
        "service = 'up'\nopenapi = {:?}\nrequest.keep = ['accept']",
        folder.path().join("api.yaml")
    );
    let (node, _cluster) = node(&(service(&origin) + &route("/**", &keys))).await;
    for (field, status) in [
        ("x-count: 1", 200),
        ("x-count: one", 400),
        ("x-other: 1", 400),
    ] {
        assert_eq!(
            send(&node, "GET /a", &[field], "").await.status,
            status,
            "{field}"
        );
    }

    assert_eq!(origin.request().fields.get("x-count"), None);
}

#[tokio::test(start_paused = true)]
async fn a_caller_by_connect_gets_its_errors_in_that_form_whichever_headers_are_kept() {
    let proto = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/notes.proto");
    let service = format!(
        "[service.up]\nendpoints = ['h2c://{}']\ngrpc.proto = {proto:?}\n",
        unused_address()
    );

    let (node, _cluster) =
        node(&(service + &route("/**", "service = 'up'\nrequest.keep = ['x-tenant']"))).await;
    let failed = send(
        &node,
        "POST /notes.Notes/Add",
        &[
            "content-type: application/json",
            "connect-protocol-version: 1",
        ],
        "{}",
    )
    .await;
    assert_eq!(failed.json()["code"], "unavailable", "{}", failed.text());
}
