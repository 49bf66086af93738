//! The plans of clients, which choose their limits.

use super::Lone;
use serde_json::json;
use shoal_tests::setups::keys::show;

#[tokio::test(start_paused = true)]
async fn a_client_without_a_limited_plan_has_that_of_its_provider() {
    let limits = "[auth.trial]\ntype = \"api_key\"\nplan = \"free\"\n[limit.free]\n\
                  rate = \"2/min\"\nkey = \"client\"\nplan = \"free\"\n\
                  [limit.gold]\nrate = \"100/min\"\nkey = \"client\"\nplan = \"gold\"\n";
    let lone = Lone::new("limit = [\"free\", \"gold\"]\nauth = \"trial\"", limits).await;
    let (_, none) = lone.make(json!({ "client": "acme" })).await;

    let (_, gold) = lone
        .make(json!({ "client": "globex", "plan": "gold" }))
        .await;
    let (_, trial) = lone
        .make(json!({ "client": "bolt", "plan": "trial" }))
        .await;
    for (key, expected) in [
        (&none, [200, 200, 429]),
        (&trial, [200, 200, 429]),
        (&gold, [200, 200, 200]),
    ] {
        for status in expected {
            assert_eq!(
                show(lone.0.main(), "GET /", &format!("x-api-key: {key}\r\n"))
                    .await
                    .status,
                status
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_plan_that_no_limit_is_for_is_warned_of() {
    let limits = "[limit.gold]\nrate = \"100/min\"\nkey = \"client\"\nplan = \"gold\"\n";
    let lone = Lone::new("limit = [\"gold\", \"9/s per client\"]", limits).await;
    for (plan, warned) in [("gold", false), ("golden", true)] {
        let made = lone
            .order(
                "POST /v1/clients",
                "",
                json!({ "name": plan, "plan": plan }),
            )
            .await
            .json();
        assert_eq!(
            made["warning"]
                .as_str()
                .is_some_and(|warning| warning.contains("`golden`")),
            warned,
            "{made}"
        );
    }
}
