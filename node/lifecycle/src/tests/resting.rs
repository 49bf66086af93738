//! Tests that unused things take no memory: the background tasks of a service without requests, and
//! a replaced configuration revision.

use super::OfflineWorld;
use crate::{running_node::RunningNode, startup::start};
use actors::runtime::inspect::{ActorPath, ActorState, Drill, TreeEntry};
use config::GatewayConfig;
use data_plane::request::{self, connection::ConnectionContext};
use futures_util::FutureExt as _;
use std::{path::Path, sync::Arc, time::Duration};
use tokio::time::sleep;

const MOMENT: Duration = Duration::from_millis(10);
const LONG: Duration = Duration::from_secs(302);

fn configuration(world: &OfflineWorld, services: &[(&str, &str)]) -> GatewayConfig {
    let service = |(name, keys): &(&str, &str)| {
        format!("[service.{name}]\n{keys}\n[[route]]\nmatch = '/{name}'\nservice = '{name}'\n")
    };

    let text = format!(
        "listen.main.bind = '127.0.0.1:8080'\nadmin.enabled = false\n{}",
        services.iter().map(service).collect::<String>()
    );
    let loaded = config_reader::load_text(Path::new("shoal.toml"), &text, world);
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{:#?}", loaded.problems))
}

async fn node(world: &Arc<OfflineWorld>, services: &[(&str, &str)]) -> RunningNode {
    let running = start(world.clone(), configuration(world, services))
        .await
        .expect("a node");
    sleep(MOMENT).await;
    running
}

/// Returns the services whose actors have actually been started. Asserts that the actors of all
/// services are listed as running anyway.
fn with_actors(running: &RunningNode) -> Vec<String> {
    let supervision = &running.node.supervision;
    let listed = supervision
        .statuses()
        .into_iter()
        .filter(|status| status.kind == "service" && status.state == ActorState::Running);
    assert_eq!(listed.count(), running.node.snapshot.load().services.len());

    let real = supervision
        .tree()
        .statuses()
        .into_iter()
        .filter(|status| status.kind == "service");

    real.filter_map(|status| status.id.segments().nth(2).map(String::from))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_service_has_actors_from_its_first_connection_until_a_long_rest_and_that_is_no_restart() {
    let running = node(
        &OfflineWorld::new(),
        &[
            ("a", "endpoints = ['http://10.0.0.1:1']"),
            ("b", "endpoints = ['http://10.0.0.2:1']"),
        ],
    )
    .await;

    for _ in 0..2 {
        assert_eq!(with_actors(&running), [""; 0]);
        let upstream = running.node.snapshot.load().services[0]
            .endpoints
            .load()
            .upstreams[0]
            .clone();
        assert!(upstream.lease(&running.node.world, MOMENT).await.is_err());

        sleep(MOMENT).await;
        assert_eq!(with_actors(&running), ["a"]);
        assert_eq!(running.node.supervision.tree().restarts(), []);
        sleep(LONG).await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_failed_connection_gives_a_service_its_actors_however_many_others_have_theirs() {
    let names: Vec<String> = (0..205).map(|number| format!("s{number}")).collect();
    let services: Vec<_> = names
        .iter()
        .map(|name| (name.as_str(), "endpoints = ['http://10.0.0.1:1']"))
        .collect();
    let running = node(&OfflineWorld::new(), &services).await;
    for live in running.node.snapshot.load_full().services.iter() {
        let upstream = live.endpoints.load().upstreams[0].clone();
        assert!(upstream.lease(&running.node.world, MOMENT).await.is_err());
    }

    sleep(Duration::from_secs(3)).await;
    assert_eq!(with_actors(&running).len(), names.len());
}

#[tokio::test(start_paused = true)]
async fn a_request_that_waits_for_its_endpoint_does_not_keep_a_replaced_revision() {
    let world = OfflineWorld::new();
    let running = node(&world, &[("a", "endpoints = ['http://10.0.0.1:504']")]).await;
    let listener = super::listener(&running, "main");
    let caller = ConnectionContext::for_test(
        &running.node.requests,
        &listener,
        ([10, 0, 0, 2], 1).into(),
        None,
    );

    let (mut parts, ()) = http::Request::get("/a")
        .header("host", "a.test")
        .body(())
        .expect("a request")
        .into_parts();
    let mut request = request::serve_for_test(&caller, &mut parts);
    assert!(request.as_mut().now_or_never().is_none());

    let replaced = Arc::downgrade(&running.node.snapshot.load_full());
    running
        .apply(configuration(
            &world,
            &[("b", "endpoints = ['http://10.0.0.1:1']")],
        ))
        .await
        .expect("a revision that can be served");
    assert_eq!(replaced.strong_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn probes_lookups_warm_connections_and_the_history_of_a_failure_keep_their_actors() {
    let services = [
        ("failed", "endpoints = ['http://10.0.0.1:1']"),
        ("named", "endpoints = ['http://shop.test:1']"),
        (
            "probed",
            "endpoints = ['http://10.0.0.1:1']\nhealth = { path = '/' }",
        ),
        (
            "warm",
            "endpoints = ['http://10.0.0.1:1']\npool = { warm = 1 }",
        ),
    ];

    let world = OfflineWorld::new();
    let running = node(&world, &services).await;
    let found = running
        .node
        .supervision
        .find(&ActorPath::from_operator_input("services/failed/service"));
    let Some(TreeEntry::Present(slot)) = found else {
        panic!("an actor that rests is found")
    };
    assert_eq!(slot.drill(Drill::Kill), Ok(()));

    sleep(MOMENT).await;
    world.pass(Duration::from_secs(1));
    sleep(LONG).await;
    assert_eq!(slot.status().restarts, 1);
    assert_eq!(with_actors(&running), services.map(|(name, _)| name));
}
