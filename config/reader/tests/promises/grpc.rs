//! Tests the settings for JSON-to-gRPC transcoding. These tests compile no `.proto` file.

use crate::{BASE, Files, shorts};
use config::{EndpointProtocol, ProtoSource};
use std::path::PathBuf;

fn load(grpc: &str, more: &str) -> config_reader::LoadResult {
    let main = format!(
        "[service.x]\ngrpc = {grpc}\nendpoints = [\"http://127.0.0.1:1\"]\n{more}\n[[route]]\n\
         match = \"/x\"\nservice = \"x\"\n{BASE}"
    );
    Files::new(&[
        ("etc/shoal.toml", &main),
        ("etc/orders.proto", ""),
        ("etc/set.binpb", ""),
    ])
    .load("etc/shoal.toml")
}

#[test]
fn the_methods_come_from_one_source_and_endpoints_get_http2() {
    let file = |name: &str| PathBuf::from("etc").join(name);
    let files = ProtoSource::Files {
        files: vec![file("orders.proto")],
        include: vec![file("proto")],
    };
    for (grpc, source) in [
        ("{ proto = \"orders.proto\", include = \"proto\" }", files),
        (
            "{ descriptor_set = \"set.binpb\" }",
            ProtoSource::DescriptorSet(file("set.binpb")),
        ),
        ("{ reflection = true }", ProtoSource::Reflection),
        ("{}", ProtoSource::Unknown),
    ] {
        let loaded = load(grpc, "");
        let gateway = loaded
            .gateway
            .unwrap_or_else(|| panic!("{:#?}", loaded.problems));
        let service = gateway
            .services
            .iter()
            .find(|service| service.name.as_str() == "x")
            .expect("x is a service");
        assert_eq!(service.protocol, EndpointProtocol::H2);
        assert_eq!(
            service.grpc.as_ref().map(|grpc| &grpc.source),
            Some(&source)
        );
    }
}

#[test]
fn contradictions_are_reported() {
    for (grpc, more, expected) in [
        (
            "{ proto = \"orders.proto\", reflection = true }",
            "",
            "2:8 E1118",
        ),
        ("{ proto = [] }", "", "2:18 E1119"),
        ("{ proto = \"none.proto\" }", "", "2:18 E3001"),
        (
            "{ descriptor_set = \"set.binpb\", include = \".\" }",
            "",
            "2:50 E1118",
        ),
        ("{ reflection = true, include = \".\" }", "", "2:39 E1118"),
        (
            "{ reflection = true, unknown_fields = \"drop\" }",
            "",
            "2:46 E1106",
        ),
        ("{ services = \"shop.Orders\" }", "", "2:21 E1118"),
        ("{ reflection = true, services = [] }", "", "2:40 E1119"),
        ("{ reflection = true }", "protocol = \"h1\"", "4:12 E2022"),
    ] {
        let found: Vec<String> = shorts(&load(grpc, more))
            .into_iter()
            .map(|problem| problem.replace("etc/shoal.toml:", ""))
            .collect();
        assert_eq!(found, [expected], "{grpc} {more}");
    }
}

#[test]
fn services_are_part_of_the_revision_only_where_they_are_listed() {
    let described = |grpc: &str| {
        let gateway = load(grpc, "").gateway.expect("it is good");
        serde_json::json!(
            gateway
                .services
                .iter()
                .find_map(|service| service.grpc.as_ref())
        )
    };

    assert_eq!(described("{ reflection = true }").get("services"), None);
    assert_eq!(
        described("{ reflection = true, services = \"shop.Orders\" }")["services"][0],
        "shop.Orders"
    );
}

#[test]
fn writing_the_default_max_body_changes_a_route_to_grpc_and_not_the_revision() {
    let gateway = |more: &str| {
        let route = format!("[[route]]\nmatch = \"/y\"\nservice = \"x\"\n{more}");
        load("{ reflection = true }", &route)
            .gateway
            .expect("it is good")
    };

    let (default, written) = (gateway(""), gateway("max_body = \"1MiB\""));
    assert_eq!(default.revision, written.revision);
    assert_eq!(
        config_reader::diff(&default, &written).to_string(),
        "routes ~1"
    );
}
