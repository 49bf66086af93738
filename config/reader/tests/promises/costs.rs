//! Which limits count a cost that the response reports.

use super::gateway;
use config::Route;

const ROUTE: &str = r#"
listen.main.bind = "127.0.0.1:8080"
service.model.endpoints = ["http://127.0.0.1:3000"]
limit.team-a.concurrent = 5
limit.team-b.rate = "100/s"
limit.team-c.rate = "200/s"
limit.total.rate = "300/s"

[[route]]
id = "chat"
match = "POST /chat"
service = "model"
"#;

fn counting(route: &Route) -> Vec<&str> {
    route
        .reported_cost
        .as_ref()
        .expect("a reported cost")
        .limits
        .iter()
        .map(|name| name.as_str())
        .collect()
}

#[test]
fn a_pattern_among_the_limits_does_not_change_which_of_them_count_the_cost() {
    let cases: [(&str, &[&str]); 6] = [
        ("", &["team-b", "team-c", "chat#2", "total"]),
        ("cost.limit = 'total'", &["total"]),
        ("cost.limit = 'team-*'", &["team-b", "team-c"]),
        ("cost.limit = 'team-b'", &["team-b"]),
        ("cost.limit = 'team-c'", &["team-c"]),
        ("cost.limit = '9/s per client_ip'", &["chat#2"]),
    ];
    for (chosen, expected) in cases {
        let gateway = gateway(&format!(
            "{ROUTE}limit = ['team-*', '9/s per client_ip', 'team-b', 'total']\n\
             cost.header = 'x-cost'\n{chosen}"
        ));
        assert_eq!(
            counting(gateway.routes.get("chat").expect("the route")),
            expected,
            "{chosen}"
        );
    }
}

#[test]
fn an_operation_counts_the_cost_in_all_limits_of_a_pattern() {
    for (of_route, of_operation) in [("team-*", "total"), ("total", "team-*")] {
        let keys = format!(
            "limit = '{of_route}'\noperations_by = 'body:model'\n\
             operations.large.limit = '{of_operation}'"
        );
        let gateway = gateway(&format!("{ROUTE}cost.header = 'x-cost'\n{keys}"));
        let mut names = counting(
            &gateway
                .routes
                .get("chat")
                .expect("the route")
                .operation_routes()[0],
        );
        names.sort_unstable();
        assert_eq!(names, ["team-b", "team-c", "total"], "{keys}");
    }
}
