use super::*;
use crate::service::endpoint_state::tests::epoch;
use serde_json::json;
use std::time::Duration;

/// A slice from a short text: its name, its family, its ports, and its pods with their conditions.
/// A pod is `ready`, `ending`, `failing` (ends and does not serve any more), `starting`, or
/// `silent` about its conditions.
pub(crate) fn slice(name: &str, family: &str, ports: &str, pods: &str) -> EndpointSlice {
    EndpointSlice::read(&written(name, family, ports, pods)).expect("a slice with addresses")
}

fn written(name: &str, family: &str, ports: &str, pods: &str) -> Value {
    let port = |port: &str| {
        let (name, number) = port.split_once('=').expect("name=port");
        json!({ "name": name, "port": number.parse::<u16>().expect("a port"), "protocol": "TCP" })
    };

    let pod = |pod: &str| {
        let (address, condition) = pod.split_once('/').expect("address/condition");
        let conditions = match condition {
            "ready" => json!({ "ready": true, "serving": true, "terminating": false }),
            "ending" => json!({ "ready": false, "serving": true, "terminating": true }),
            "failing" => json!({ "ready": false, "serving": false, "terminating": true }),
            "starting" => json!({ "ready": false, "serving": false, "terminating": false }),
            "silent" => json!({}),
            other => panic!("no condition is called {other}"),
        };

        json!({ "addresses": [address], "conditions": conditions, "zone": "a" })
    };

    json!({
        "metadata": { "name": name },
        "addressType": family,
        "ports": ports.split_whitespace().map(port).collect::<Vec<_>>(),
        "endpoints": pods.split_whitespace().map(pod).collect::<Vec<_>>(),
    })
}

/// A Service with the ports 80 (`http`) and 9000 (`admin`).
pub(crate) fn service() -> Value {
    json!({
        "spec": {
            "ports": [
                { "name": "dns", "port": 80, "protocol": "UDP" },
                { "name": "http", "port": 80, "protocol": "TCP" },
                { "name": "admin", "port": 9000 },
            ],
        },
    })
}

pub(crate) fn pods(slices: impl IntoIterator<Item = EndpointSlice>) -> ServicePods {
    let mut pods = ServicePods::default();
    pods.set_service(Some(&service()));
    pods.set_slices(slices);
    pods
}

/// Formats the pods' addresses, with `-` before those of terminating pods, or the reason why there
/// are none.
fn shown(pods: &ServicePods, port: &KubernetesServicePort, family: AddressFamily) -> String {
    let shown = |pod: &FoundPod| format!("{}{}", if pod.is_ending { "-" } else { "" }, pod.address);
    match pods.find(port, family, &HashSet::new()) {
        Ok(found) => found.pods.iter().map(shown).collect::<Vec<_>>().join(" "),
        Err(why) => why.to_string(),
    }
}

const HTTP: KubernetesServicePort = KubernetesServicePort::Number(80);

#[test]
fn ready_pods_get_requests_and_those_that_end_only_if_there_is_no_other() {
    let check = |written: &str, expected: &str| {
        let pods = pods([slice("a", "IPv4", "http=8080", written)]);
        assert_eq!(
            shown(&pods, &HTTP, AddressFamily::Auto),
            expected,
            "{written}"
        );
    };

    check(
        "10.0.0.2/ready 10.0.0.1/ready",
        "10.0.0.1:8080 10.0.0.2:8080",
    );
    check("10.0.0.1/silent", "10.0.0.1:8080");
    check(
        "10.0.0.1/ending 10.0.0.2/ready",
        "-10.0.0.1:8080 10.0.0.2:8080",
    );
    check(
        "10.0.0.1/failing 10.0.0.2/starting 10.0.0.3/ready",
        "10.0.0.3:8080",
    );
    check(
        "10.0.0.1/failing 10.0.0.2/starting",
        "the Service has no ready pods",
    );
    check("", "the Service has no ready pods");
    check(
        "0.0.0.0/ready fd00::1/ready x/ready",
        "the Service has no ready pods",
    );
}

#[test]
fn slices_are_joined_and_a_pod_in_two_of_them_counts_once() {
    let one = || slice("a", "IPv4", "http=8080", "10.0.0.1/ready 10.0.0.2/ready");
    let joined = pods([
        one(),
        slice("b", "IPv4", "http=8081", "10.0.0.3/ready"),
        slice("c", "IPv4", "http=8080", "10.0.0.2/ending"),
    ]);
    assert_eq!(
        shown(&joined, &HTTP, AddressFamily::Auto),
        "10.0.0.1:8080 -10.0.0.2:8080 10.0.0.3:8081"
    );

    let mut changed = joined;
    changed.set_slice(slice("a", "IPv4", "http=8080", "10.0.0.9/ready"));
    changed.remove_slice("c");
    assert_eq!(
        shown(&changed, &HTTP, AddressFamily::Auto),
        "10.0.0.3:8081 10.0.0.9:8080"
    );

    changed.set_slices([]);
    assert_eq!(
        shown(&changed, &HTTP, AddressFamily::Auto),
        "the Service has no ready pods",
        "an empty list removes the endpoints"
    );
}

#[test]
fn one_ip_version_is_used_unless_both_are_wanted() {
    let both = pods([
        slice("a", "IPv6", "http=8080", "fd00::1/ready"),
        slice("b", "IPv4", "http=8080", "10.0.0.1/ready"),
    ]);
    let check = |family, expected: &str| assert_eq!(shown(&both, &HTTP, family), expected);
    check(AddressFamily::Auto, "10.0.0.1:8080");
    check(AddressFamily::Ipv4, "10.0.0.1:8080");
    check(AddressFamily::Ipv6, "[fd00::1]:8080");
    check(AddressFamily::Both, "10.0.0.1:8080 [fd00::1]:8080");

    let six = pods([
        slice("a", "IPv6", "http=8080", "fd00::1/ready"),
        slice("b", "IPv4", "http=8080", ""),
    ]);
    assert_eq!(shown(&six, &HTTP, AddressFamily::Auto), "[fd00::1]:8080");

    let names = EndpointSlice::read(&written("names", "FQDN", "http=8080", "pod.example/ready"));
    assert_eq!(names, Err(InvalidSlice::HostNames("names".into())));
}

#[test]
fn a_port_is_the_number_or_the_name_that_the_service_has_for_it() {
    let pods = pods([slice("a", "IPv4", "http=8080 admin=9", "10.0.0.1/ready")]);
    let named = |name: &str| KubernetesServicePort::Name(name.into());
    let check = |port: KubernetesServicePort, expected: &str| {
        assert_eq!(shown(&pods, &port, AddressFamily::Auto), expected)
    };

    check(KubernetesServicePort::Number(80), "10.0.0.1:8080");
    check(KubernetesServicePort::Number(9000), "10.0.0.1:9");
    check(named("admin"), "10.0.0.1:9");
    check(
        KubernetesServicePort::Number(8080),
        "the Service has no port 8080 (available ports: 80 (http), 9000 (admin))",
    );
    check(
        named("dns"),
        "the Service has no port dns (available ports: 80 (http), 9000 (admin))",
    );
}

#[test]
fn the_service_is_read_again_when_its_slices_have_other_ports() {
    let mut pods = pods([slice("a", "IPv4", "http=8080", "10.0.0.1/ready")]);
    assert!(!pods.is_service_outdated());
    pods.set_slice(slice("a", "IPv4", "http=8080 metrics=1", "10.0.0.1/ready"));
    assert!(pods.is_service_outdated());

    let mut gone = ServicePods::default();
    gone.set_service(None);
    assert!(!gone.is_service_outdated());
    assert_eq!(
        shown(&gone, &HTTP, AddressFamily::Auto),
        "Kubernetes Service not found"
    );
}

#[test]
fn trouble_changes_no_endpoint_and_keeps_its_beginning() {
    let mut pods = pods([slice("a", "IPv4", "http=8080", "10.0.0.1/ready")]);
    let begun = epoch();
    pods.set_error("refused", begun);
    pods.set_error("timed out", begun + Duration::from_secs(5));
    assert_eq!(pods.last_error(), Some(&(begun, "timed out".into())));
    assert_eq!(shown(&pods, &HTTP, AddressFamily::Auto), "10.0.0.1:8080");
}

#[test]
fn of_too_many_pods_those_in_use_stay() {
    let many = |third: u8| {
        (0..=255u8)
            .map(|last| format!("10.0.{third}.{last}/ready"))
            .collect::<Vec<_>>()
            .join(" ")
    };

    let pods = pods([
        slice("a", "IPv4", "http=80", &many(1)),
        slice("b", "IPv4", "http=80", &many(2)),
    ]);

    let last: SocketAddr = "10.0.2.255:80".parse().expect("an address");
    let found = pods
        .find(&HTTP, AddressFamily::Auto, &HashSet::from([last]))
        .expect("pods");
    assert_eq!(
        (
            found.pods.len(),
            found.all,
            found.pods.last().map(|pod| pod.address)
        ),
        (ADDRESSES_MAX, 512, Some(last))
    );
}
