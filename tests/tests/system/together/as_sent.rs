//! Ids of messages, idempotency, validation and the headers of protocols read the request as it was
//! sent.

use super::processor;
use shoal_tests::{
    Origin,
    setups::{
        together::{key, node, route, send, service},
        together_as_sent::QUEUE,
    },
};

#[tokio::test]
async fn an_idempotency_key_stands_for_the_body_that_was_sent_and_not_for_what_a_processor_makes_of_it()
 {
    let (_processor, mask) = processor("").await;
    let origin = Origin::ok().await;
    let queued = route("/**", "enqueue = 'events'\nprocess = 'mask'");
    let (node, _cluster) = node(
        &[
            "[auth.keys]\ntype = 'api_key'\n",
            &mask,
            &service(&origin),
            QUEUE,
            &queued,
        ]
        .concat(),
    )
    .await;

    let key = key(&node, serde_json::json!({ "client": "ann" })).await;
    for (case, body, status) in [
        ("masked", "card 1234", 202),
        ("bodies", "card 1234", 202),
        ("masked", "card 5678", 422),
    ] {
        assert_eq!(
            send(
                &node,
                "POST /",
                &[&format!("x-case: {case}"), "idempotency-key: a", &key],
                body
            )
            .await
            .status,
            status,
            "{case} {body}"
        );
    }

    assert_eq!(
        origin
            .until("the message", |heard| heard.complete)
            .await
            .text(),
        "card ****"
    );
}
