//! The chart's pods rotate their secrets and lock one of them out, under load.

use super::{Callers, PATIENCE, Place, QUICK};
use shoal_tests::{
    Origin, ask,
    peers::{printed, run, shoal_program},
    request,
    wait::look_for,
};
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

impl Place {
    async fn secret_text(&self, name: &str, key: &str) -> String {
        let template = format!("{{{{index .data {key:?} | base64decode}}}}");
        printed(
            &self
                .cluster
                .run(
                    "kubectl",
                    &["get", "secret", name, "-n", "shop", "--template", &template],
                    "",
                )
                .await,
        )
    }

    async fn shoal(&self, pod: IpAddr, line: &str) -> std::process::Output {
        let line = format!(
            "{line} --admin {pod}:9901 --token {}",
            self.secret_text("shoal-admin", "token").await
        );
        run(
            &shoal_program().display().to_string(),
            &line.split(' ').collect::<Vec<_>>(),
        )
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rotations_and_a_lock_out_outlive_all_pods_and_fail_no_request() {
    let (place, origin) = (Arc::new(Place::new().await), Origin::ok().await);
    let file = place.folder.path().join("shop.toml");
    let routes = "[[route]]\nmatch = '/hello'\nauth = 'none'\nservice = 'shop'\n[[route]]\n\
                  match = '/key'\nservice = 'shop'\n";
    std::fs::write(
        &file,
        format!(
            "[auth.keys]\ntype = 'api_key'\n[service.shop]\nendpoints = ['{}']\n{routes}",
            origin.url()
        ),
    )
    .expect("a file");

    let values = format!(
        "--set region=eu,persistence.enabled=false,{QUICK} --set-file config={}",
        file.display()
    );
    printed(
        &place
            .helm(&format!(
                "install shoal CHART --namespace shop --create-namespace {values}"
            ))
            .await,
    );

    let pods = place.until_ready("shop", 2).await;
    place.until_together(&[("shop", &pods)]).await;
    let [(kept_name, &kept), (locked, _)] = pods.iter().collect::<Vec<_>>()[..] else {
        unreachable!("there are two")
    };

    let key = format!(
        "x-api-key: {}",
        printed(&place.shoal(kept, "keys create acme").await).trim()
    );
    let with_key = async |pod| {
        assert_eq!(
            ask(SocketAddr::new(pod, 8080), request("GET /key", &[&key], ""))
                .await
                .status,
            200
        )
    };

    let callers = Callers::start(place.clone());

    for secret in ["pepper", "hash", "token"] {
        printed(
            &place
                .shoal(kept, &format!("cluster rotate {secret} --yes"))
                .await,
        );
        with_key(kept).await;
    }

    let root_key = place.folder.path().join("root.key");
    std::fs::write(&root_key, place.secret_text("shoal-root", "root.key").await).expect("a file");
    printed(
        &place
            .shoal(
                kept,
                &format!(
                    "cluster lock-out {locked} --yes --root-key {}",
                    root_key.display()
                ),
            )
            .await,
    );
    assert!(place.until_ready("shop", 1).await.contains_key(kept_name));

    let finished = look_for(PATIENCE, async || {
        place
            .shoal(kept, "cluster rotate pepper --yes")
            .await
            .status
            .success()
            .then_some(())
    });
    assert!(finished.await.is_some(), "{}", place.kubelet.logs());

    let active = async |pod| {
        place
            .order(
                "shop",
                pod,
                "POST /v1/cluster/rotate",
                r#"{"secret":"pepper"}"#,
            )
            .await["active"]
            .take()
    };

    let pepper = active(kept).await;
    let secret = place.secret_text("shoal-region-eu", "region").await;
    assert!(secret.contains(locked) && secret.contains(pepper.as_str().expect("an id")));

    for name in [locked, kept_name] {
        place
            .kubectl(&format!("delete pod {name} --namespace shop"), "")
            .await;
        for pod in place.until_ready("shop", 2).await.into_values() {
            with_key(pod).await;
            assert_eq!(active(pod).await, pepper);
        }
    }

    callers.go_on(20).await;
    assert_eq!(callers.end().await, [""; 0]);
}
