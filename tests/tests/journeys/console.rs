//! An operator uses the page for browsers. `tests/console/browser.js` is the operator.

use serde_json::json;
use shoal_tests::{
    Gateway, ask,
    browser::{browse, start_demo},
    peers::{self, printed},
    tokens::{Issuer, SigningKey},
};

#[tokio::test]
async fn an_operator_cuts_the_regions_of_the_demo_apart_and_heals_them() {
    let Some((_demo, link)) = start_demo().await else { return };
    let Some(seen) = browse(&["demo", &link]).await else { return };
    assert_eq!(
        seen,
        "nothing to find for axe at first\nus 0 of 1 heard\nsearch refused it\nnothing to find for axe with the story of a request\n\
         nothing to find for axe signed out\naddress: without the code\n"
    );
}

#[tokio::test]
async fn an_operator_overloads_a_service_of_the_demo_and_sees_its_critical_route_served() {
    let Some((_demo, link)) = start_demo().await else { return };
    let Some(seen) = browse(&["spike", &link]).await else { return };
    assert_eq!(
        seen,
        "checkout is served, and browse mostly refused\nnothing to find for axe in a spike\nshop has recovered\naddress: without the code\n"
    );
}

#[tokio::test]
async fn what_callers_chose_stays_text() {
    const MARKUP: &str = "<script>marked=1</script><img/src=x/onerror=marked=1>";
    let key = SigningKey::new("a");
    let issuer = Issuer::start(&[&key]).await;
    let gateway = Gateway::start(&format!(
        "[admin]\nbind = \"127.0.0.1:0\"\n[auth.staff]\ntype = \"jwt\"\nissuer = \"{}\"\naudiences = \"shop\"\n[[route]]\nmatch = \"/**\"\nrespond = {{ status = 503 }}\n",
        issuer.url()
    ))
    .await;
    let token = key.sign(&issuer.claims(json!({ "azp": MARKUP })));
    let answer = ask(gateway.main(), format!("GET / HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n\r\n")).await;
    assert_eq!(answer.status, 503, "{}", answer.text());

    let (address, token) = (gateway.admin().to_string(), gateway.admin_token());
    let console = peers::shoal(&["console"], &[("SHOAL_ADMIN", &*address), ("SHOAL_TOKEN", &*token)], "").await;
    let Some(link) = console.as_ref().map(printed) else { return };
    let Some(seen) = browse(&["text", link.trim(), MARKUP]).await else { return };
    assert_eq!(seen, "<script src=\"console.js\" defer=\"\"></script>\nmarked: no\naddress: without the code\n");
}
