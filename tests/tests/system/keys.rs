//! API keys at a node whose disk hangs.

use serde_json::{Value, json};
use shoal_tests::{
    Origin,
    cluster::{Cluster, all_see_all},
    hanging::HangingWorld,
    in_front_of,
    setups::keys::{CALLED, until_answers},
};
use std::sync::Arc;

#[tokio::test]
async fn a_disk_that_hangs_holds_up_nothing_that_others_tell() {
    let cluster = Cluster::new();
    let origin = Origin::ok().await;
    let rest = format!("{CALLED}{}", in_front_of(&origin.url(), ""));
    let [first, second, _] = cluster.three().map(|seat| seat.with(&rest));
    let world = HangingWorld::new();
    let a = first.start().await;
    let b = second.joins(&a).start_on(Arc::new(world.clone())).await;
    all_see_all(&[&a, &b]).await;

    let mut made = Vec::new();
    for _ in 0..3 {
        made.push(
            a.post("/v1/apikeys?wait=cluster", json!({ "client": "acme" }))
                .await
                .json(),
        );
    }

    let key = |made: &Value| made["key"].as_str().expect("a key").to_string();
    let id = |made: &Value| made["id"].as_str().expect("an id").to_string();
    let hangs = world.hang();

    for made in &made {
        until_answers(&b, &key(made), 200).await;
        assert_eq!(
            a.call(&format!("DELETE /v1/apikeys/{}", id(made)), "")
                .await
                .status,
            200
        );

        until_answers(&b, &key(made), 401).await;
    }

    for page in ["/v1/apikeys", "/v1/members", "/v1/audit", "/metrics"] {
        assert_eq!(b.get(page).await.status, 200, "{page}");
    }

    let order = json!({ "actor": "root/cluster/news", "do": "kill" });
    assert_eq!(
        b.post("/v1/drills", order).await.status,
        202,
        "orders that need no disk are followed"
    );

    let kept = a
        .post(
            "/v1/apikeys?wait=cluster&timeout=100ms",
            json!({ "client": "acme" }),
        )
        .await;
    assert_eq!(
        (kept.status, kept.json()["held_by"]["missing"].clone()),
        (202, json!(["b"])),
        "what no disk has taken is not promised"
    );

    drop(hangs);
    let kept = a
        .post("/v1/apikeys?wait=cluster", json!({ "client": "acme" }))
        .await;
    assert_eq!(kept.json()["held_by"]["nodes"], json!(2), "{}", kept.text());
}
