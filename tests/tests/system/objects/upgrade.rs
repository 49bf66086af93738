//! A rolling upgrade beside objects that the previous release serves and this one refuses.

use super::{INGRESSES, SECRETS, add_service, shop};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use shoal_tests::{
    Origin,
    ports::require_more_addresses,
    processes::{ProcessNode, Release, is_ready},
    wait::eventually,
};

const MAPS: &str = "/api/v1/namespaces/shop/configmaps";

fn ingress(name: &str) -> Value {
    let service = json!({ "name": "web", "port": { "number": 80 } });
    let path = json!({ "path": "/", "pathType": "Prefix", "backend": { "service": service } });
    json!({
        "metadata": { "name": name, "annotations": { "shoal/settings": name } },
        "spec": {
            "ingressClassName": "shoal",
            "rules": [{ "host": format!("{name}.test"), "http": { "paths": [path] } }],
        },
    })
}

fn secret(key: &str) -> Value {
    json!({ "metadata": { "name": "jwt" }, "data": { "key": STANDARD.encode(key) } })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_refuses_an_object_is_not_ready_beside_the_previous_release() {
    require_more_addresses();
    let (previous, current) = (Release::previous(), Release::current());
    let (api, text) = shop().await;
    let [origin] = Origin::siblings::<1>().await;
    add_service(&api, "web", &[&origin]).await;

    // Only this release refuses a short secret. Both refuse the settings that are missing.
    let provider = "[auth.staff]\ntype = 'jwt'\nsecret.file = 'secret:jwt/key'\n";
    let settings = json!({ "metadata": { "name": "orders" }, "data": { "shoal.toml": provider } });
    api.send("POST", MAPS, &settings).await;
    api.send("POST", SECRETS, &secret("short")).await;
    api.send("POST", INGRESSES, &ingress("orders")).await;
    api.send("POST", INGRESSES, &ingress("lost")).await;

    let own = &text
        [text.find("[kubernetes]").expect("the table")..text.find("ingress.").expect("the key")];
    let rest = format!("{own}ingress.listen = ['main']\n");
    let folder = tempfile::tempdir().expect("a folder");
    let [mut old, mut new] =
        [(51, "a"), (52, "b")].map(|(at, name)| ProcessNode::new(folder.path(), at, name, &rest));

    old.run(&previous, &["cluster", "init"]).await;
    old.start(&previous, None).await;
    let token = old.run(&previous, &["cluster", "token"]).await;
    new.launch(&current, Some(&token));

    eventually("the object as the only obstacle", async || {
        assert!(!is_ready(new.main()).await);
        new.ask(&current, &["members"]).await.0 == 0
            && new.order("GET /readyz", "").await.text()
                == "not ready\ncannot serve routes that members of an earlier release serve\n"
    })
    .await;

    let (_, said) = new.ask(&current, &["status"]).await;
    assert!(said.contains("shop/orders"), "{said}");

    let longer = secret(&"long".repeat(8));
    api.send("PATCH", &format!("{SECRETS}/jwt"), &longer).await;
    new.until_ready().await;
}
