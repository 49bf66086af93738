//! The `[cluster]` section and its mistakes.

use crate::{BASE, Files, gateway, shorts};
use config::{SeedAddress, is_dns_label, is_dns_name};

const NODE: &str =
    "[node]\nname = \"west-1\"\nregion = \"west\"\nzone = \"a\"\nstate_dir = \"/var/lib/shoal\"\n";

/// Loads `[cluster]` with these lines after a valid `[node]`. The first is line 7.
#[track_caller]
fn check(lines: &str, expected: &[&str]) {
    let files = [
        ("cert.pem", ""),
        ("key.pem", ""),
        ("ca.pem", ""),
        ("ring", "x"),
        ("token", "y"),
    ];

    let text = format!("{NODE}[cluster]\n{lines}\n{BASE}");
    let loaded = Files::new(&[&files[..], &[("shoal.toml", &text)]].concat()).load("shoal.toml");
    let found: Vec<String> = shorts(&loaded)
        .into_iter()
        .map(|problem| problem.replace("shoal.toml:", ""))
        .collect();
    assert_eq!(found, expected, "{lines}\n{:#?}", loaded.problems);
    assert_eq!(
        loaded.gateway.is_some(),
        expected.iter().all(|problem| problem.contains(" W"))
    );
}

#[test]
fn a_node_without_the_section_is_alone() {
    assert_eq!(gateway(BASE).cluster, None);
}

#[test]
fn all_forms_of_node_addresses_are_read() {
    let text = format!(
        "{NODE}[cluster]\nname = \"shop\"\nbind = \"0.0.0.0:7900\"\nadvertise = \"192.0.2.7\"\n\
         join = [\"192.0.2.8:7900\", \"[2001:db8::1]:7900\", \"one.shop.internal:1\", \
         \"dns:shop.svc:7900\", \"srv:_shoal._tcp.shop.svc\"]\n{BASE}"
    );
    let cluster = gateway(&text).cluster.expect("there is a section");
    assert_eq!(
        (&*cluster.name, cluster.bind.to_string().as_str()),
        ("shop", "0.0.0.0:7900")
    );
    assert_eq!(cluster.advertise.to_string(), "192.0.2.7:7900");
    assert!(!cluster.is_loopback_only());

    let host = |host: &str, port| SeedAddress::Host {
        host: host.into(),
        port,
    };

    let expected = [
        host("192.0.2.8", 7900),
        host("2001:db8::1", 7900),
        host("one.shop.internal", 1),
        SeedAddress::Dns {
            name: "shop.svc".into(),
            port: 7900,
        },
        SeedAddress::Srv {
            name: "_shoal._tcp.shop.svc".into(),
        },
    ];
    assert_eq!(cluster.join, expected);
    assert_eq!(cluster.join[1].to_string(), "[2001:db8::1]:7900");
}

#[test]
fn an_advertised_address_may_come_from_the_environment_with_its_port() {
    let text = format!(
        "{NODE}[cluster]\nname = \"shop\"\nbind = \"0.0.0.0:7900\"\n\
         advertise = {{ env = \"IP\" }}\n{BASE}"
    );

    for (ip, expected) in [
        ("192.0.2.7", "192.0.2.7:7900"),
        ("192.0.2.7:1", "192.0.2.7:1"),
        ("2001:db8::1", "[2001:db8::1]:7900"),
    ] {
        let loaded = Files::new(&[("shoal.toml", &text)])
            .env("IP", ip)
            .load("shoal.toml");
        let gateway = loaded
            .gateway
            .unwrap_or_else(|| panic!("{:?}", loaded.problems));
        assert_eq!(
            gateway
                .cluster
                .expect("there is a section")
                .advertise
                .to_string(),
            expected
        );
    }
}

#[test]
fn mistakes_in_the_cluster_section_are_reported() {
    let good = "name = \"shop\"\nbind = \"127.0.0.1:7900\"\n";
    check(good, &[]);
    check(
        "name = \"Shop!\"\nbind = \"127.0.0.1:7900\"\n",
        &["7:8 E1122"],
    );
    check("bind = \"127.0.0.1:7900\"\n", &["6:1 E1102"]);
    check("name = \"shop\"\n", &["6:1 E1102"]);
    check("name = \"shop\"\nbind = \"0.0.0.0:7900\"\n", &["8:8 E2052"]);
    check(
        "name = \"shop\"\nbind = \"0.0.0.0:7900\"\nadvertise = \"127.0.0.1\"\n",
        &["9:13 E2052"],
    );
    check(
        "name = \"shop\"\nbind = \"0.0.0.0:7900\"\nadvertise = \"west-1\"\n",
        &["9:13 E1108"],
    );
    check(
        "name = \"shop\"\nbind = \"127.0.0.1:8080\"\n",
        &["8:8 E2012"],
    );
    check(
        "name = \"shop\"\nbind = \"127.0.0.1:9901\"\n",
        &["8:8 E2012"],
    );

    for seed in [
        "west-1",
        "west-1:0",
        "west-1:+1",
        "2001:db8::1:7900",
        "dns:west",
        "srv:",
        "http://west:1",
    ] {
        check(&format!("{good}join = [\"{seed}\"]\n"), &["9:9 E1121"]);
    }

    check(&format!("{good}token = \"abc\"\n"), &["9:9 E3004"]);
    check(
        &format!("{good}secrets = {{ file = \"ring\" }}\n"),
        &["9:11 E1118"],
    );

    let tls = "tls = { cert = \"cert.pem\", key = \"key.pem\", ca = \"ca.pem\" }\n";
    check(&format!("{good}{tls}"), &["9:7 E1102"]);
    check(
        &format!("{good}{tls}secrets = {{ file = \"ring\" }}\n"),
        &[],
    );
    check(
        &format!("{good}{tls}secrets = {{ file = \"ring\" }}\ntoken = {{ file = \"token\" }}\n"),
        &["11:9 E2071"],
    );
    check(
        &format!("{good}tls = {{ cert = \"cert.pem\" }}\n"),
        &["9:7 E1102", "9:7 E1102", "9:7 E1102"],
    );
    check(&format!("{good}seeds = []\n"), &["9:1 E1103"]);
}

#[test]
fn a_node_is_remembered_for_a_minute_to_a_day() {
    for (after, expected) in [
        ("1m", vec![]),
        ("24h", vec![]),
        ("59s", vec!["9:16 E1105"]),
        ("25h", vec!["9:16 E1105"]),
    ] {
        check(
            &format!("name = \"shop\"\nbind = \"127.0.0.1:7900\"\nforget_after = \"{after}\"\n"),
            &expected,
        );
    }
}

#[test]
fn a_node_with_a_secret_is_named_by_its_host_and_is_in_the_region_of_the_secret() {
    let cluster = "[cluster]\nname = 'shop'\nbind = '0.0.0.0:7900'\nauthority = { env = 'S' }\n";
    let identity = |node: &str, host: &str| {
        let files = Files::new(&[("shoal.toml", &format!("{cluster}{node}{BASE}"))])
            .env("S", r#"{"region": "eu"}"#)
            .env("HOSTNAME", host);
        let loaded = files.load("shoal.toml");
        let Some(gateway) = &loaded.gateway else {
            return shorts(&loaded).concat();
        };

        // Commands that read only the node's identity have to agree with the node.
        let alone = config_reader::node_identity("shoal.toml".as_ref(), false, &files);
        let (alone, node) = (alone.expect("it has no errors"), &gateway.node);
        assert_eq!((&alone.name, &alone.region), (&node.name, &node.region));
        format!("{} in {}", node.name, node.region)
    };

    assert_eq!(identity("", "GW-1.example.com."), "gw-1.example.com in eu");
    assert_eq!(identity("[node]\nname = 'a'\n", "gw-1"), "a in eu");
    assert_eq!(identity("[node]\nregion = 'us'\n", "gw-1"), "gw-1 in us");
    for host in ["", "localhost", "localhost.localdomain", "my machine"] {
        assert_eq!(identity("", host), "shoal.toml:4:13 E2053", "{host}");
    }

    let lone = Files::new(&[("shoal.toml", BASE)]).env("HOSTNAME", "gw-1");
    let lone = lone.load("shoal.toml").gateway.expect("it has no errors");
    assert_eq!(&*lone.node.name, "node");
}

#[test]
fn a_node_of_a_cluster_needs_a_name() {
    let cluster = "[cluster]\nname = \"shop\"\nbind = \"127.0.0.1:7900\"\n";
    for (node, expected) in [
        ("", vec!["1:1 E2053"]),
        ("[node]\nstate_dir = \"/s\"\n", vec!["4:1 E2053"]),
        ("[node]\nname = \"node\"\nstate_dir = \"/s\"\n", vec![]),
        (
            "[node]\nname = \"West 1\"\nstate_dir = \"/s\"\n",
            vec!["5:8 E1122"],
        ),
        (
            "[node]\nname = \"west.1\"\nregion = \"West Europe\"\nzone = \"a/b\"\n",
            vec!["6:10 E1122", "7:8 E1122"],
        ),
    ] {
        let text = format!("{cluster}{node}{BASE}");
        let found = shorts(&Files::new(&[("shoal.toml", &text)]).load("shoal.toml"));
        let found: Vec<String> = found
            .into_iter()
            .map(|problem| problem.replace("shoal.toml:", ""))
            .collect();

        // Without [node], the problem is reported at the start of the file.
        let expected: Vec<String> = expected
            .into_iter()
            .map(|it| {
                if node.is_empty() {
                    it.replace("4:1", "1:1")
                } else {
                    it.into()
                }
            })
            .collect();
        assert_eq!(found, expected, "{node}");
    }
}

#[test]
fn a_configuration_has_one_cluster_section() {
    let main = format!(
        "include = [\"more.toml\"]\n{NODE}[cluster]\nname = \"shop\"\nbind = \"127.0.0.1:7900\"\n\
         {BASE}"
    );

    let more = "[cluster]\nname = \"shop\"\nbind = \"127.0.0.1:7901\"\n";
    assert_eq!(
        shorts(&Files::new(&[("shoal.toml", &main), ("more.toml", more)]).load("shoal.toml")),
        ["more.toml:1:1 E2011"]
    );
}

#[test]
fn dns_labels_have_one_spelling() {
    for (text, label, name) in [
        ("shop", true, true),
        ("west-1", true, true),
        ("1", true, true),
        ("west.1", false, true),
        ("West", false, false),
        ("-a", false, false),
        ("a-", false, false),
        ("a..b", false, false),
        ("a_b", false, false),
        ("", false, false),
        (&"a".repeat(63), true, true),
        (&"a".repeat(64), false, false),
        (&format!("{}.b", "a".repeat(62)), false, false),
    ] {
        assert_eq!(
            (is_dns_label(text), is_dns_name(text)),
            (label, name),
            "{text}"
        );
    }
}

#[test]
fn the_shared_revision_ignores_settings_of_the_node() {
    let of = |node: &str, listen: &str, routes: &str| {
        gateway(&format!(
            "[node]\nname = \"{node}\"\n[listen.main]\nbind = \"{listen}\"\n{routes}"
        ))
        .shared_revision()
    };

    let routes =
        "[[route]]\nmatch = \"/a\"\nrespond = { status = 204 }\nlimit = \"1/s per client_ip\"\n";
    let ours = of("one", "127.0.0.1:1", routes);
    assert_eq!(of("two", "127.0.0.1:2", routes), ours);
    assert_eq!(
        of("one", "127.0.0.1:1", &format!("# further down\n\n{routes}")),
        ours
    );

    assert_ne!(
        of("one", "127.0.0.1:1", &routes.replace("204", "200")),
        ours
    );
    assert_ne!(
        of("one", "127.0.0.1:1", &routes.replace("1/s", "2/s")),
        ours
    );
    assert_ne!(of("one", "127.0.0.1:1", &routes.replace("/a", "/b")), ours);
}
