//! What callers of gRPC services get, with the gRPC authors' own library on both sides.

use serde_json::{Value, json};
use shoal_tests::{
    Gateway,
    browser::call_from_page,
    peers::{grpc_python, printed, run, serve},
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/grpc_calls.py");

async fn call(gateway: &Gateway, seconds: &str) -> Value {
    let output = run(
        &grpc_python().display().to_string(),
        &[SCRIPT, &gateway.main().to_string(), seconds],
    )
    .await;
    serde_json::from_str(&printed(&output)).expect("JSON")
}

#[tokio::test]
async fn the_time_that_a_caller_waits_is_a_deadline_and_refusals_have_details() {
    let (_server, port) = serve(&grpc_python().display().to_string(), &[SCRIPT]).await;
    let gateway = Gateway::start(&format!(
        "[service.cart]\nendpoints = [\"h2c://127.0.0.1:{port}\"]\ndeadlines.total = \"20s\"\n\
         [[route]]\nmatch = \"/shop.Cart/**\"\n\
         service = \"cart\"\nlimit = [\"2/h per client_ip\"]\n"
    ))
    .await;

    let answer = call(&gateway, "10").await;
    let left: u64 = answer["answer"]
        .as_str()
        .and_then(|text| text.parse().ok())
        .unwrap_or_else(|| panic!("{answer}"));
    assert!(
        (1..10_000).contains(&left),
        "{left} ms: what has passed is taken off"
    );

    let answer = call(&gateway, "60").await;
    let left: u64 = answer["answer"]
        .as_str()
        .and_then(|text| text.parse().ok())
        .unwrap_or_else(|| panic!("{answer}"));
    assert!(
        (10_000..=20_000).contains(&left),
        "{left} ms: the service's own deadline comes first"
    );

    let refused = call(&gateway, "10").await;
    assert_eq!(
        (&refused["code"], &refused["status"]["code"]),
        (&json!("RESOURCE_EXHAUSTED"), &json!(8)),
        "{refused:#}"
    );

    let details = refused["status"]["details"].as_array().expect("details");
    assert_eq!(
        (&details[0]["reason"], &details[0]["domain"]),
        (&json!("E4290"), &json!("shoal")),
        "{refused:#}"
    );
    assert!(
        details[0]["metadata"]["request_id"].is_string() && details[1]["retryDelay"].is_string(),
        "{refused:#}"
    );
}

#[tokio::test]
async fn web_pages_of_other_sites_call_grpc_services() {
    let (_server, port) = serve(&grpc_python().display().to_string(), &[SCRIPT]).await;
    let gateway = Gateway::start(&format!(
        "[service.cart]\nendpoints = [\"h2c://127.0.0.1:{port}\"]\ngrpc = {{}}\n[[route]]\n\
         match = \"/shop.Cart/**\"\nservice = \"cart\"\n\
         cors = {{ origins = [\"*\"] }}\n"
    ))
    .await;

    for format in ["binary", "text"] {
        let seen = call_from_page(&[&format!("http://{}", gateway.main()), format]).await;
        let expected = "answer: true\nerror: 5 no such order\nmessage: n1\nmessage: n2\n\
                        message: n3\nstatus: 0\n";
        assert_eq!(seen, expected, "{format}");
    }
}
