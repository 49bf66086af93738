use super::*;

fn unchanged(route: &str, weight: u64) -> JudgedRequest {
    JudgedRequest {
        weight,
        routes: vec![(route.into(), NewStatuses::default())],
        ..JudgedRequest::default()
    }
}

fn refused(route: &str, weight: u64, client: &str, detail: &str) -> JudgedRequest {
    let new_statuses = NewStatuses {
        listed: [403].into(),
        is_any: false,
        foretold: [403].into(),
    };
    let example = ExampleRequest {
        method: "GET".into(),
        host: "shop.test".into(),
        path: "/orders".into(),
        client: Some(client.into()),
        route_before: Some(route.into()),
        route_after: Some(route.into()),
        endpoint_paths: None,
    };
    let routes = vec![(route.into(), new_statuses.clone())];

    JudgedRequest {
        weight,
        age_s: 130,
        example,
        findings: vec![(FindingKind::Refused, detail.into())],
        habits: Vec::new(),
        new_statuses,
        routes,
    }
}

fn report<const N: usize>(requests: [JudgedRequest; N]) -> ImpactReport {
    ImpactReport::from_requests(requests.into_iter())
}

#[test]
fn reports_of_nodes_add_up_by_real_traffic_and_estimates_are_marked() {
    let mut merged = report([
        refused("orders", 128, "acme", "403"),
        unchanged("orders", 128),
    ]);
    merged.merge(report([
        refused("orders", 128, "acme", "403"),
        unchanged("orders", 128),
        unchanged("items", 32_256),
    ]));

    let expected = "Based on a sample of 5 out of about 33,000 requests in the last 3 minutes.\n\
                    about 260 of about 33,000 recent requests would now be rejected (403), all \
                    from client acme; 2 in the sample\n    GET shop.test/orders  client acme  \
                    route orders\n";
    assert_eq!(merged.text(), expected);

    let share = |route, statuses| merged.foretold_share(route, &statuses);
    assert_eq!(
        [share(Some("orders"), 401..=403), share(None, 401..=403)],
        [0.5, 256.0 / 32_768.0]
    );
    assert_eq!(
        [
            share(Some("orders"), 500..=599),
            share(Some("items"), 401..=403),
            share(Some("new"), 401..=403)
        ],
        [0.0; 3]
    );
}

#[test]
fn a_report_without_requests_says_so_and_foretells_nothing() {
    assert_eq!(
        ImpactReport::default().text(),
        "No recent requests were recorded, so the impact cannot be estimated.\n"
    );
    assert_eq!(
        ImpactReport::default().foretold_share(None, &(100..=599)),
        0.0
    );
}

#[test]
fn a_report_stays_small_and_loses_no_request() {
    let long = "x".repeat(2_000);
    let many = |from: u64| {
        let one = |number| {
            refused(
                &format!("route-{number}"),
                1,
                &format!("{number}{long}"),
                &format!("{number}{long}"),
            )
        };

        ImpactReport::from_requests((from..from + 2_000).map(one))
    };

    let mut merged = many(0);
    merged.merge(many(2_000));
    assert!(serde_json::to_string(&merged).expect("JSON").len() < 100_000);
    assert_eq!(
        merged
            .findings
            .iter()
            .map(|finding| finding.requests.sampled)
            .sum::<u64>(),
        4_000
    );
}

#[test]
fn a_report_of_another_release_is_read_and_its_text_stays_text() {
    let json = r#"{ "later": 1, "requests": { "sampled": 1, "estimated": 1 }, "findings": [
        { "kind": "later", "detail": "a\u001b[2Jb", "clients": ["c\nd\u202e"], "examples": [{ "path": "/\u009b\r" }] }] }"#;
    let text = serde_json::from_str::<ImpactReport>(json)
        .expect("a report")
        .text();
    assert!(
        text.contains("does not recognize (a?[2Jb), all from client c?d?\n")
            && text.contains("/??"),
        "{text}"
    );
}
