//! Endpoints with DNS names: which servers are asked, and that wrong or missing answers do not fail
//! requests.

use shoal_tests::setups::names::{only_at, reached, watched};

#[tokio::test]
async fn localhost_is_one_endpoint_on_whichever_address_a_program_listens() {
    for (address, family) in [
        ("127.0.0.1", "auto"),
        ("::1", "auto"),
        ("127.0.0.1", "both"),
        ("::1", "both"),
    ] {
        let origin = only_at(address).await;
        let keys = format!("discovery = {{ family = \"{family}\" }}\npool = {{ max_idle = 0 }}");
        let gateway = watched(
            "",
            &format!("http://localhost:{}", origin.address.port()),
            &keys,
        )
        .await;
        assert_eq!(reached(&gateway).await, (1, true), "{address} {family}");
    }
}
