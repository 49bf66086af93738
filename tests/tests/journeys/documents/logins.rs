//! One team's routes do not change the login of another's host.

use super::{applied, rest::alone};
use serde_json::json;
use shoal_tests::{
    certificates::Authority, cluster::Cluster, scripted_issuer::ScriptedIssuer, visitor::Visitor,
};

fn route(pattern: &str, keys: &str) -> String {
    format!("[[route]]\nmatch = '{pattern}'\nrespond.body = '{pattern}'\n{keys}\n")
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_one_team_reads_costs_the_users_of_another_nothing() {
    let authority = Authority::new();
    let cluster = Cluster::new();
    let groups: Vec<_> = (0..600)
        .map(|number| format!("/company/departments/projects/{number:020}"))
        .collect();
    let issuer = ScriptedIssuer::start(json!({ "groups": groups, "medium": &groups[..150] })).await;
    let node = alone(&cluster).await;
    applied(&node, "main", &issuer.provider("")).await;
    applied(&node, "shop", &route("shop.test/cart", "")).await;

    let reading = |claim: &str| format!("require = 'size(claim.{claim}) > 0'");
    let elsewhere =
        route("orders.test/**", &reading("groups")) + &route("/reports", &reading("medium"));
    applied(&node, "orders", &elsewhere).await;

    let mut ann = Visitor::new("ann", node.main(), &authority);
    assert_eq!(issuer.sign_in(&mut ann, "/cart").await.status, 200);
    assert!(ann.cookies.values().map(String::len).sum::<usize>() < 1_000);
    assert_eq!(
        ann.get("/reports").await.status,
        200,
        "the route gets its claim by a refresh"
    );

    applied(
        &node,
        "orders",
        &(elsewhere + &route("shop.test/orders", &reading("groups"))),
    )
    .await;

    let mut ann = Visitor::new("ann", node.main(), &authority);
    assert_eq!(issuer.sign_in(&mut ann, "/cart").await.status, 200);
    assert_eq!(
        [
            ann.get("/orders").await.status,
            ann.get("/cart").await.status
        ],
        [503, 200]
    );
}

#[tokio::test(start_paused = true)]
async fn a_teams_route_for_any_host_takes_no_pages_from_the_host_of_another() {
    let authority = Authority::new();
    let cluster = Cluster::new();
    let issuer = ScriptedIssuer::start(json!({})).await;
    let node = alone(&cluster).await;
    applied(&node, "main", &issuer.provider("")).await;
    applied(&node, "blog", &route("blog.test/**", "auth = 'none'")).await;
    applied(&node, "orders", &route("/orders", "")).await;

    let mut ann = Visitor::new("ann", node.main(), &authority);
    assert_eq!(
        ann.get("http://blog.test/login/start").await.text(),
        "blog.test/**"
    );
    assert_eq!(issuer.sign_in(&mut ann, "/orders").await.status, 200);
}
