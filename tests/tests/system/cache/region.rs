//! A Redis holds the responses of a region.

use serde_json::json;
use shoal_tests::{
    cluster::Cluster,
    peers::{printed, run, start},
    ports::unused_address,
    setups::{
        cache::{MINUTE, body, counter, send},
        cache_region::{region, share_responses, text},
    },
};

#[tokio::test]
async fn a_redis_holds_the_responses_of_a_region_encrypted_and_one_that_hangs_fails_no_request() {
    let cluster = Cluster::new();
    let origin = counter().await;
    let store = unused_address();
    let port = store.port().to_string();
    let redis = start(
        "redis-server",
        &[
            "--bind",
            "127.0.0.1",
            "--port",
            &port,
            "--save",
            "",
            "--appendonly",
            "no",
        ],
    )
    .await;

    let text = text(
        &origin,
        &format!("region = \"redis\"\n[redis]\naddress = \"{store}\""),
    );
    let nodes = region(&cluster, &text, |page| page["redis_connected"] == true).await;
    share_responses(&nodes, &origin).await;

    let path = "/0";
    let script = "local n = 0 for _, key in ipairs(redis.call('KEYS', '*cache*')) do n = n + \
                  (redis.call('HGET', key, 'response'):find('max-age', 1, true) and 1000 or 1) end \
                  return n";
    let output = run(
        "redis-cli",
        &["-h", "127.0.0.1", "-p", &port, "EVAL", script, "0"],
    )
    .await;
    assert_eq!(
        printed(&output).trim(),
        "15",
        "twelve responses and three lists of names, none of them readable"
    );

    nodes[0]
        .post("/v1/cache/purge", json!({ "urls": [path] }))
        .await;

    let fetched = origin.count();
    for node in &nodes {
        assert_eq!(
            body(node.main(), path, &[MINUTE]).await,
            (fetched + 1).to_string(),
            "the copy in Redis is older than the purge"
        );
    }

    redis.signal("STOP").await;
    for number in 0..5 {
        assert_eq!(
            send(nodes[0].main(), &format!("GET /new{number}"), &[MINUTE])
                .await
                .status,
            200
        );
    }

    assert_eq!(
        nodes[0]
            .metric("shoal_cache_region_questions_total{result=\"failed\"}")
            .await,
        1.0,
        "only the first has waited"
    );

    redis.signal("CONT").await;
    nodes[0]
        .until_page("/v1/cache", |page| page["redis_connected"] == true)
        .await;
}
