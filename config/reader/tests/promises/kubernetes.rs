//! Services whose endpoints are pods, and where the node finds the API server.

use crate::{BASE, Files, short};
use config::{ConfigProblem, GatewayConfig, KubernetesServicePort};
use config_reader::LoadResult;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const PODS: &str = "endpoints = [\"k8s://orders.shop:8080\"]";

fn text(service: &str) -> String {
    BASE.replace("endpoints = [\"http://127.0.0.1:3000\"]", service)
}

/// Loads a configuration in a simulated Kubernetes pod environment.
fn in_pod(text: &str) -> LoadResult {
    let (token, ca) = (format!("{ACCOUNT}/token"), format!("{ACCOUNT}/ca.crt"));
    let files = Files::new(&[
        ("shoal.toml", text),
        (&token, "a token"),
        (&ca, "a certificate"),
        ("account/token", "another"),
    ]);
    files
        .env("KUBERNETES_SERVICE_HOST", "10.96.0.1")
        .env("KUBERNETES_SERVICE_PORT", "6443")
        .load("shoal.toml")
}

pub(super) fn served(text: &str) -> GatewayConfig {
    let loaded = in_pod(text);
    let problems: Vec<String> = loaded.problems.iter().map(ConfigProblem::render).collect();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    loaded.gateway.expect("there is no problem")
}

#[test]
fn a_pod_finds_the_api_server_without_any_setting() {
    let gateway = served(&text(PODS));
    let api = gateway.kubernetes.expect("a service has pods");
    assert_eq!(
        (&*api.server, api.token.to_str()),
        (
            "https://10.96.0.1:6443",
            Some(format!("{ACCOUNT}/token").as_str())
        )
    );

    let account = |path: &std::path::PathBuf| path.starts_with(ACCOUNT);
    assert!(
        !gateway.files.iter().any(account),
        "the token is replaced every hour, which is no reason to reload"
    );
    assert!(served(BASE).kubernetes.is_none());
}

#[test]
fn settings_replace_what_a_pod_finds() {
    let table = "[kubernetes]\nserver = \"https://api.example:443\"\ntoken = \"account/token\"\n";
    let api = served(&format!("{table}{}", text(PODS)))
        .kubernetes
        .expect("a service has pods");
    assert_eq!(
        (&*api.server, api.token.to_str()),
        ("https://api.example:443", Some("account/token"))
    );
}

#[test]
fn pods_can_be_written_in_both_ways_and_beside_other_endpoints() {
    let service = |keys: &str| served(&text(keys)).services[0].clone();
    let mixed = service(
        "endpoints = [\"http://127.0.0.1:1\", { url = \"k8s://orders.shop:http\", weight = 3, \
         priority = 1 }]",
    );

    assert_eq!(
        (
            mixed.endpoints.len(),
            mixed.pods[0].weight,
            mixed.pods[0].priority,
            mixed.pods[0].tls
        ),
        (1, 3, 1, false)
    );
    assert_eq!(
        mixed.pods[0].port,
        KubernetesServicePort::Name("http".into())
    );

    let tls = service(
        "discovery = { kind = \"kubernetes\", name = \"orders.shop\", port = 8443, \
         scheme = \"https\" }",
    );
    assert_eq!(
        (tls.pods[0].service.to_string().as_str(), tls.pods[0].tls),
        ("orders.shop", true)
    );

    let named = service(
        "discovery = { kind = \"kubernetes\", name = \"orders.shop\", port = \"grpc\", \
         scheme = \"h2c\" }",
    );
    assert_eq!(
        named.pods[0].port,
        KubernetesServicePort::Name("grpc".into())
    );
}

#[test]
fn outside_of_kubernetes_the_pods_are_unknown_unless_secrets_are_left_out() {
    let text = text(PODS);
    let mut files = Files::new(&[("shoal.toml", &text)]);
    let loaded = files.load("shoal.toml");
    assert_eq!(
        loaded.problems.iter().map(short).collect::<Vec<_>>(),
        ["shoal.toml:5:10 E3002"]
    );

    assert!(
        loaded.problems[0]
            .render()
            .contains("KUBERNETES_SERVICE_HOST"),
        "{}",
        loaded.problems[0].render()
    );

    files.without_secrets = true;
    assert!(files.load("shoal.toml").gateway.is_some());
}

#[test]
fn mistakes_are_reported_at_their_place() {
    let check = |text: &str, expected: &[&str]| {
        let found: Vec<String> = in_pod(text)
            .problems
            .iter()
            .map(|problem| short(problem).replace("shoal.toml:", ""))
            .collect();
        assert_eq!(found, expected, "{text}");
    };

    check(&text("endpoints = [\"k8s://orders:80\"]"), &["6:21 E1109"]);
    check(
        &text("endpoints = [\"k8s://orders.shop:80\", \"k8s://orders.shop:80\"]"),
        &["6:38 E2011"],
    );
    check(
        &text("discovery = { kind = \"kubernetes\", name = \"orders\", port = 80 }"),
        &["6:43 E1203"],
    );
    check(
        &text("discovery = { kind = \"kubernetes\", name = \"orders.shop\" }"),
        &["6:13 E1102"],
    );
    check(
        &text("discovery = { name = \"orders.shop\", port = \"http\" }"),
        &["6:44 E1101"],
    );
    check(
        &text("discovery = { name = \"orders.shop\", port = 0 }"),
        &["6:44 E1105"],
    );

    check(
        &format!(
            "[kubernetes]\nserver = \"http://api.example\"\n{}",
            text(PODS)
        ),
        &["2:10 E1123"],
    );
    check(
        &format!("[kubernetes]\ntoken = \"missing\"\n{}", text(PODS)),
        &["2:9 E3001"],
    );
    check(&format!("[kubernetes]\n{BASE}"), &["1:1 W4004"]);
}
