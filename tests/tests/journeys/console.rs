//! What a node serves for the console, without a browser.

use serde_json::{Value, json};
use shoal_tests::{
    Origin, get,
    setups::console::{admin, serving, shop},
    wait::eventually_some,
};

#[tokio::test(start_paused = true)]
async fn lists_are_searched_in_any_letter_case_and_a_revision_has_its_difference() {
    let origin = Origin::ok().await;
    let (gateway, _folder) = serving(&shop(&origin), "").await;
    for client in ["b-Shop", "other", "a-shop"] {
        admin(&gateway, "POST /v1/apikeys", json!({ "client": client })).await;
    }

    let listed = async |path: &str, member: &str| {
        let mut page = admin(&gateway, &format!("GET /v1/{path}"), json!({})).await;
        let names: Value = page["items"]
            .as_array()
            .expect("items")
            .iter()
            .map(|item| item[member].clone())
            .collect();
        (json!([names, page["count"]]), page["next"].take())
    };

    let (first, next) = listed("clients?search=SHOP&limit=1", "name").await;
    let (second, end) = listed(
        &format!(
            "clients?search=SHOP&limit=1&cursor={}",
            next.as_str().expect("a cursor")
        ),
        "name",
    )
    .await;

    assert_eq!(
        (first, second, end),
        (json!([["a-shop"], 2]), json!([["b-Shop"], 2]), Value::Null)
    );
    assert_eq!(
        listed("routes?search=%2FNEW", "id").await.0,
        json!([["news"], 1])
    );
    assert_eq!(listed("routes?service=down", "id").await.0, json!([[], 0]));
    assert_eq!(
        listed("services?search=U", "endpoints").await.0,
        json!([[1], 1])
    );

    let document = json!({
        "main": "document.toml",
        "files": { "document.toml": shop(&origin) + "# more\n" },
    });
    let revision = admin(&gateway, "PUT /v1/documents/main?now", document).await["revision"].take();
    let path = format!(
        "GET /v1/documents/main/revisions/{}/diff",
        revision.as_str().expect("a hash")
    );

    let diff = admin(&gateway, &path, json!({})).await["text_diff"].take();
    assert!(
        diff.as_str()
            .is_some_and(|diff| diff.ends_with(" auth = 'none'\n+# more\n")),
        "{diff}"
    );

    admin(&gateway, "GET /v1/overview", json!({})).await;
    assert_eq!(get(gateway.main(), "/news").await.status, 200);

    let counted =
        async || admin(&gateway, "GET /v1/overview", json!({})).await["traffic"]["items"].take();
    let rows = eventually_some("the request is counted", async || {
        Some(counted().await[0].take()).filter(Value::is_object)
    });
    assert_eq!(rows.await["responses"], json!([0, 1, 0, 0, 0]));
}
