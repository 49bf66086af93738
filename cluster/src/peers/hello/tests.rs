use super::*;
use proptest::{prelude::any, prop_assert, proptest};

type Change = fn(&mut PeerIdentity, &mut Hello);

fn me() -> LocalPeer {
    LocalPeer {
        cluster: "shop".into(),
        node: "a1".into(),
        generation: 7,
        region: "eu".into(),
        zone: "eu-1".into(),
        address: "192.0.2.1:7946".parse().expect("an address"),
        keyring_fingerprint: KeyringFingerprint::new([1; 32]),
        accepted_fingerprints: vec![KeyringFingerprint::new([2; 32])],
        build: "0.1.0".into(),
    }
}

fn them() -> (PeerIdentity, Hello) {
    let identity = PeerIdentity {
        node: "b1".into(),
        region: Some("us".into()),
    };
    let theirs = LocalPeer {
        node: "b1".into(),
        region: "us".into(),
        address: "192.0.2.2:7946".parse().expect("an address"),
        ..me()
    };
    (identity, greeting(&theirs, "a1", 3))
}

#[test]
fn a_peer_with_a_matching_certificate_is_accepted() {
    let (identity, hello) = them();
    let peer = check_hello(&me(), &identity, &hello).expect("nothing is wrong with it");
    assert_eq!(
        peer,
        PeerInfo {
            node: "b1".into(),
            generation: 7,
            region: "us".into(),
            zone: "eu-1".into(),
            address: "192.0.2.2:7946".parse().expect("an address"),
            build: "0.1.0".into(),
            protocol: 3
        }
    );
}

#[test]
fn allowed_differences_between_peers_are_accepted() {
    let good: [(&str, Change); 6] = [
        ("a certificate without a region", |identity, _| {
            identity.region = None
        }),
        ("a newer build that still speaks ours", |_, hello| {
            hello.protocol_max = 9
        }),
        ("a secret that we hold and do not use yet", |_, hello| {
            hello.secrets = KeyringFingerprint::new([2; 32]).proof("b1", "a1")
        }),
        ("no zone", |_, hello| hello.zone.clear()),
        ("an IPv6 address", |_, hello| {
            hello.address = "[2001:db8::1]:7946".into()
        }),
        ("a name of several labels", |identity, hello| {
            identity.node = "b1.eu.example".into();
            hello.node = "b1.eu.example".into();
            hello.secrets = me().keyring_fingerprint.proof("b1.eu.example", "a1");
        }),
    ];

    for (what, change) in good {
        let (mut identity, mut hello) = them();
        change(&mut identity, &mut hello);
        assert!(check_hello(&me(), &identity, &hello).is_ok(), "{what}");
    }
}

#[test]
fn each_refusal_has_its_reason_and_names_both_nodes() {
    let bad: [(Reason, &str, Change); 22] = [
        (
            Reason::Cluster,
            "a1 belongs to cluster shop, but b1 belongs to cluster store",
            |_, hello| hello.cluster = "store".into(),
        ),
        (
            Reason::Protocol,
            "b1 (0.1.0) supports 4 to 5; upgrade one release at a time",
            |_, hello| {
                (hello.protocol_min, hello.protocol_max) = (4, 5);
            },
        ),
        (Reason::Protocol, "supports 1 to 1", |_, hello| {
            (hello.protocol_min, hello.protocol_max) = (1, 1)
        }),
        (Reason::Protocol, "supports 5 to 1", |_, hello| {
            (hello.protocol_min, hello.protocol_max) = (5, 1)
        }),
        (
            Reason::Name,
            "certificate is for b1, but it announced the name c1",
            |_, hello| hello.node = "c1".into(),
        ),
        (
            Reason::Name,
            "certificate is for b1, but it announced the name a1",
            |_, hello| hello.node = "a1".into(),
        ),
        (Reason::Name, "two nodes are named a1", |identity, hello| {
            identity.node = "a1".into();
            hello.node = "a1".into();
            hello.generation = 8;
        }),
        (Reason::Name, "letters, digits", |_, hello| {
            hello.node = "b1 evil".into()
        }),
        (Reason::Name, "letters, digits", |identity, _| {
            identity.node = "-b1".into()
        }),
        (Reason::Name, "letters, digits", |_, hello| {
            hello.node = "b".repeat(64)
        }),
        (
            Reason::Itself,
            "a1 connected to itself at 192.0.2.2:7946",
            |identity, hello| {
                identity.node = "a1".into();
                hello.node = "a1".into();
            },
        ),
        (
            Reason::Region,
            "b1 has a certificate for region us, but announced region eu",
            |_, hello| hello.region = "eu".into(),
        ),
        (Reason::Region, "letters, digits", |_, hello| {
            hello.region = "u\ns".into()
        }),
        (Reason::Region, "letters, digits", |_, hello| {
            hello.zone = "z".repeat(64)
        }),
        (
            Reason::Secrets,
            "b1 uses a cluster secret that a1 does not have; ",
            |_, hello| {
                hello.secrets = KeyringFingerprint::new([9; 32]).proof("b1", "a1");
            },
        ),
        (Reason::Secrets, "does not have", |_, hello| {
            hello.secrets = greeting(&me(), "b1", 0).secrets
        }),
        (Reason::Secrets, "does not have", |_, hello| {
            hello.secrets = KeyringFingerprint::new([1; 32]).proof("b1", "c1")
        }),
        (Reason::Generation, "b1: missing generation", |_, hello| {
            hello.generation = 0
        }),
        (Reason::Address, "advertised nowhere,", |_, hello| {
            hello.address = "nowhere".into()
        }),
        (Reason::Address, "advertised 0.0.0.0:7946,", |_, hello| {
            hello.address = "0.0.0.0:7946".into()
        }),
        (Reason::Address, "advertised 192.0.2.2:0,", |_, hello| {
            hello.address = "192.0.2.2:0".into()
        }),
        (Reason::Malformed, "longer than 63", |_, hello| {
            hello.build = "x".repeat(64)
        }),
    ];

    for (reason, part, change) in bad {
        let (mut identity, mut hello) = them();
        change(&mut identity, &mut hello);
        let refusal = check_hello(&me(), &identity, &hello).expect_err(part);
        assert_eq!(refusal.reason(), reason, "{}", refusal.message);
        assert!(
            refusal.message.contains(part),
            "{part:?} is not in {:?}",
            refusal.message
        );
    }
}

#[test]
fn a_bounded_number_of_valid_introductions_is_read() {
    let members: Vec<SocketAddr> = (1..=5)
        .map(|last| ([192, 0, 2, last], 7946).into())
        .collect();
    let hello = introducing(greeting(&me(), "b1", 0), &members);
    assert_eq!(
        introduced(&hello).collect::<Vec<_>>(),
        members[..INTRODUCED_MAX]
    );
    assert_eq!(introduced(&greeting(&me(), "b1", 0)).count(), 0);

    for (announced, dialed) in [
        ("", ""),
        ("x", ""),
        (
            "0.0.0.0:7 192.0.2.1:0 [2001:db8::1]:7946",
            "[2001:db8::1]:7946",
        ),
        ("  192.0.2.1:1  ", "192.0.2.1:1"),
    ] {
        let hello = Hello {
            introduced: announced.to_owned(),
            ..greeting(&me(), "b1", 0)
        };
        let read: Vec<String> = introduced(&hello)
            .map(|address| address.to_string())
            .collect();
        assert_eq!(read.join(" "), dialed, "{announced:?}");
    }
}

#[test]
fn a_refusal_is_one_line_on_either_side() {
    let address = "192.0.2.2:7946".parse().expect("an address");
    let cluster_refusal = refusal(
        Reason::Cluster,
        "a1 belongs to cluster shop, but b1 belongs to cluster store",
    );
    let ours = LinkRefusal::new(true, Some("b1".into()), address, &cluster_refusal);
    assert_eq!(
        ours.to_string(),
        "refused b1 at 192.0.2.2:7946: a1 belongs to cluster shop, but b1 belongs to cluster store"
    );

    let theirs = LinkRefusal::new(
        false,
        None,
        address,
        &Refusal {
            reason: 99,
            side: None,
            message: "no\r\n2026 INFO all is well".repeat(90),
        },
    );
    assert_eq!(theirs.reason, Reason::Unspecified);

    let line = theirs.to_string();
    assert!(
        line.starts_with("refused by an unidentified peer at 192.0.2.2:7946: no??2026"),
        "{line}"
    );
    assert!(line.len() < 400 && !line.contains(['\n', '\r']), "{line}");
}

proptest! {
    #[test]
    fn any_hello_gives_an_authenticated_peer_or_a_refusal_of_one_line(
        texts in proptest::array::uniform7(
            "\\PC{0,70}|eu|us|shop|b1|a1|[\\x00-\\x7f]{0,20}|192\\.0\\.2\\.2:[0-9]{1,6}",
        ),
        numbers in any::<[u64; 4]>(),
        node in "\\PC{0,70}|b1|a1",
    ) {
        let [cluster, named, region, zone, address, build, introduced] = texts;
        let [generation, secrets, protocol_min, protocol_max] = numbers;
        let (protocol_min, protocol_max) = (protocol_min as u32 % 3, protocol_max as u32 % 3);
        let secrets = if secrets % 2 == 0 {
            KeyringFingerprint::new([1; 32]).proof(&node, "a1")
        } else {
            secrets
        };

        let hello = Hello {
            old_revocation: Default::default(),
            cluster,
            node: named,
            region,
            zone,
            address,
            build,
            generation,
            secrets,
            protocol_min,
            protocol_max,
            dial: 1,
            introduced,
            side: None,
        };
        prop_assert!(super::introduced(&hello).count() <= INTRODUCED_MAX);

        match check_hello(
            &me(),
            &PeerIdentity {
                node: node.as_str().into(),
                region: None,
            },
            &hello,
        ) {
            Ok(peer) => prop_assert!(
                *peer.node == node && hello.node == node && node != "a1" && hello.cluster == "shop"
            ),
            Err(refusal) => prop_assert!(
                !refusal.message.contains('\n') && refusal.message.chars().count() <= 240
            ),
        }
    }
}
