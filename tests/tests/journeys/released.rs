//! What a released version has stored opens whole: as a state directory, and as a backup.

mod format_4;
mod format_5;
mod names;

use shoal_tests::{
    Gateway,
    released::ReleasedData,
    setups::released::{call, check_format_1, check_format_2, check_tokens},
};

/// Shortly after each was written, in seconds since 1970.
const FORMAT_1_DAY: u64 = 1_798_070_400;
const FORMAT_2_DAY: u64 = 1_798_263_916;

/// How many requests a quota still admits.
async fn left(node: &Gateway, path: &str, field: &str) -> usize {
    let mut admitted = 0;
    while admitted <= 20
        && call(node.main(), &format!("GET {path}"), field)
            .await
            .status
            == 200
    {
        admitted += 1;
    }

    admitted
}

async fn check_quotas_and_audit(data: &ReleasedData, node: &Gateway, entries: usize) {
    assert_eq!(
        [
            left(node, "/metered", "x-partner: full").await,
            left(node, "/metered", "x-partner: some").await
        ],
        [0, 13]
    );
    assert_eq!(
        left(
            node,
            "/calls",
            &format!("x-api-key: {}", data.credential("SUCCESSOR"))
        )
        .await,
        6
    );

    let audit = call(
        node.admin(),
        "GET /v1/audit?limit=100",
        &format!("authorization: Bearer {}", node.admin_token()),
    )
    .await
    .json();
    assert!(
        audit["items"]
            .as_array()
            .is_some_and(|all| all.len() >= entries),
        "{audit}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_state_directory_of_format_1_opens_whole() {
    let data = ReleasedData::for_format(1);
    let node = data.start_at(FORMAT_1_DAY).await;
    check_format_1(&data, &node).await;
    check_quotas_and_audit(&data, &node, 17).await;
}

#[tokio::test(start_paused = true)]
async fn a_state_directory_of_format_2_opens_whole() {
    let data = ReleasedData::for_format(2);
    let node = data.start_at(FORMAT_2_DAY).await;
    check_format_2(&data, &node).await;
    check_quotas_and_audit(&data, &node, 34).await;
    assert_eq!(
        [
            left(&node, "/metered", "x-partner: others").await,
            left(&node, "/metered", "x-partner: reset").await
        ],
        [0, 18]
    );

    let issued = [
        ("TOKEN", "GET /orders/1", 200),
        ("TOKEN_ANA", "GET /books", 200),
        ("TOKEN_REVOKED", "GET /orders/1", 401),
    ];
    check_tokens(&data, node.main(), &issued).await;
    check_tokens(&data, node.admin(), &[("LOGIN", "GET /v1/members", 200)]).await;
}
