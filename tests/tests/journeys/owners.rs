//! The audit log and metrics name the client of a refused key, and a revocation lists members that
//! have not confirmed it.

use super::telemetry::Logging;
use serde_json::{Value, json};
use shoal_tests::{
    Answer, Gateway, Origin, ask,
    cluster::{Cluster, together},
    in_front_of, request,
};

const KEYS: &str = "[auth.partner]\ntype = \"api_key\"\n[admin]\nbind = \"127.0.0.1:0\"\n\
                    token = { env = \"TOKEN\" }\n";

async fn order(gateway: &Gateway, line: &str, body: Value) -> Answer {
    let (address, token, body) = (gateway.admin(), gateway.admin_token(), body.to_string());
    let head = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
         content-length: {}\r\n",
        body.len()
    );
    ask(
        address,
        format!("{head}content-type: application/json\r\n\r\n{body}"),
    )
    .await
}

#[tokio::test]
async fn the_line_of_a_key_that_is_not_good_any_more_says_whose_it_is() {
    let origin = Origin::ok().await;
    let logging = Logging::start("", &format!("{KEYS}{}", in_front_of(&origin.url(), ""))).await;
    let gateway = &logging.gateway;
    let mut expected = Vec::new();
    for (client, line, change) in [
        ("revoked", "DELETE /v1/apikeys/ID", json!({})),
        (
            "expired",
            "PATCH /v1/apikeys/ID",
            json!({ "expires_in": "0s" }),
        ),
        (
            "disabled",
            "PATCH /v1/clients/disabled",
            json!({ "disabled": true }),
        ),
    ] {
        let made = order(gateway, "POST /v1/apikeys", json!({ "client": client }))
            .await
            .json();
        let (id, key) = (
            made["id"].as_str().expect("an id"),
            made["key"].as_str().expect("a key"),
        );
        assert_eq!(
            order(gateway, &line.replace("ID", id), change).await.status,
            200
        );

        ask(
            gateway.main(),
            request(
                &format!("GET /{client}"),
                &[&format!("x-api-key: {key}")],
                "",
            ),
        )
        .await
        .refuses(401, "E4012");

        let verdict = order(gateway, "POST /v1/apikeys/verify", json!({ "key": key }))
            .await
            .json();
        assert_eq!(
            (&verdict["result"], &verdict["client"], &verdict["id"]),
            (&json!(client), &json!(client), &json!(id)),
            "{verdict}"
        );
        assert_eq!(
            verdict["since"].is_string(),
            client != "disabled",
            "{verdict}"
        );

        expected.push((client.to_string(), id.to_string()));

        // A key with one character missing proves nothing and names no client.
        let wrong = &key[..key.len() - 1];
        ask(
            gateway.main(),
            request("GET /wrong", &[&format!("x-api-key: {wrong}")], ""),
        )
        .await
        .refuses(401, "E4011");

        assert_eq!(
            order(gateway, "POST /v1/apikeys/verify", json!({ "key": wrong }))
                .await
                .json(),
            json!({ "result": "unknown" })
        );
    }

    let lines = logging.lines(12).await;
    let refused = |path: &str| {
        lines
            .iter()
            .filter(|line| line["status"] == 401 && line["path"] == path)
            .collect::<Vec<_>>()
    };

    for (client, id) in expected {
        let line = refused(&format!("/{client}"))[0];
        assert_eq!(
            (&line["client"], &line["key"]),
            (&json!(client), &json!(id)),
            "{line}"
        );
    }

    assert!(
        refused("/wrong").len() == 3
            && refused("/wrong")
                .iter()
                .all(|line| line.get("client").is_none()),
        "{lines:#?}"
    );
    assert!(
        !lines
            .iter()
            .any(|line| line.to_string().contains("shl_live_")),
        "{lines:#?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_gone_is_named_until_an_operator_says_that_it_will_not_return() {
    let origin = Origin::ok().await;
    let rest = format!(
        "[auth.partner]\ntype = \"api_key\"\n{}",
        in_front_of(&origin.url(), "")
    );
    let (_seats, [a, b, c]) = together(Cluster::new().three().map(|seat| seat.with(&rest))).await;
    let mut ids = Vec::new();
    for _ in 0..2 {
        let made = a
            .post("/v1/apikeys?wait=cluster", json!({ "client": "acme" }))
            .await
            .json();
        ids.push(made["id"].as_str().expect("an id").to_string());
    }

    c.kill().await;
    a.until_sees(&[("a", "alive"), ("b", "alive"), ("c", "gone")])
        .await;

    let revoked = a
        .call(&format!("DELETE /v1/apikeys/{}?wait=cluster", ids[0]), "")
        .await;
    let held = &revoked.json()["held_by"];
    assert_eq!(
        (revoked.status, &held["missing"]),
        (202, &json!(["c"])),
        "{held}"
    );

    assert!(
        held["missing_since"]["c"]
            .as_str()
            .is_some_and(|since| since.ends_with('Z')),
        "{held}"
    );
    assert_eq!(
        a.post("/v1/members/forget", json!({ "name": "c" }))
            .await
            .status,
        202
    );

    let revoked = a
        .call(&format!("DELETE /v1/apikeys/{}?wait=cluster", ids[1]), "")
        .await;
    assert_eq!(
        (revoked.status, &revoked.json()["held_by"]["of"]),
        (200, &json!(2)),
        "{}",
        revoked.text()
    );

    drop(b);
}
