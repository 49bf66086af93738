use super::*;
use crate::test_cluster::{LIFE, TestCluster, TestWorld, connect_both, empty, identity, keyring};
use std::sync::Mutex;

fn token(shop: &TestCluster, region: &str, role: JoinRole) -> JoinToken {
    let expires = shop.world.wall_time() + Duration::from_secs(60);
    let grant = JoinGrant {
        number: 1,
        authority: shop.root.hash(),
        region: region.into(),
        role,
        expires,
    };
    JoinToken::issue(grant, &keyring(1))
}

fn client(shop: &TestCluster, node: &str, token: JoinToken) -> EnrolmentClient {
    EnrolmentClient::with_token(&shop.name, &node.into(), token).expect("a key")
}

fn no_live_member(_: &str) -> bool {
    false
}

#[tokio::test]
async fn a_node_with_a_token_becomes_a_member() {
    let shop = TestCluster::new(&TestWorld::new());
    let world: Arc<dyn World> = shop.world.clone();
    let server = EnrolmentServer::new(shop.name.clone(), shop.store("west"));
    let member = shop.tls(&shop.credentials("west", "a"));
    let client = client(&shop, "b", token(&shop, "west", JoinRole::Member));

    let (connected, accepted) = connect_both(&client.authenticator(&world), &member).await;
    assert_eq!(
        (connected.expect("trust").1, accepted.expect("trust").1),
        (identity("a", Some("west")), None)
    );

    let grant = server
        .enrol(client.request(), no_live_member, world.wall_time())
        .expect("a good token");
    assert_eq!(grant.signer, None);

    let enrolled = client
        .accept(grant, world.wall_time())
        .expect("what was asked for");
    assert!(enrolled.keyring == keyring(1));

    let (_, accepted) = connect_both(&shop.tls(&enrolled.credentials), &member).await;
    assert_eq!(
        accepted.expect("trust").1,
        Some(identity("b", Some("west")))
    );
}

#[test]
fn a_node_with_a_signer_token_can_enrol_others() {
    let shop = TestCluster::new(&TestWorld::new());
    let wall = shop.world.wall_time();
    let server = EnrolmentServer::new(shop.name.clone(), shop.store("west"));
    let first = client(&shop, "b", token(&shop, "west", JoinRole::Signer));
    let enrolled = first
        .accept(
            server
                .enrol(first.request(), no_live_member, wall)
                .expect("a good token"),
            wall,
        )
        .expect("what was asked for");

    let store = empty();
    let _ = enrolled.save(&store);
    let second = EnrolmentServer::new(shop.name.clone(), store);
    let token = second
        .create_join_token("west", JoinRole::Member, wall + LIFE, 7)
        .expect("a signer makes tokens");
    let other = client(&shop, "c", token);
    assert!(
        other
            .accept(
                second
                    .enrol(other.request(), no_live_member, wall)
                    .expect("a good token"),
                wall
            )
            .is_ok()
    );
}

#[test]
fn a_refusal_gives_the_reason() {
    let shop = TestCluster::new(&TestWorld::new());
    let wall = shop.world.wall_time();
    let server = EnrolmentServer::new(shop.name.clone(), shop.store("west"));
    let good = token(&shop, "west", JoinRole::Member);
    let with = |proof: JoinToken, region: &str, node: &str| {
        let request = client(&shop, "b", proof).request;
        CertificateRequest {
            region: region.into(),
            node: node.into(),
            ..request
        }
    };

    let taken = |node: &str| node == "taken";
    for (request, wall, expected) in [
        (
            with(good.clone(), "west", "b"),
            wall + Duration::from_secs(63),
            EnrolRefusal::Token(JoinTokenRefusal::Expired {
                ago: Duration::from_secs(3),
            }),
        ),
        (
            with(good.clone(), "east", "b"),
            wall,
            EnrolRefusal::NoSigner {
                region: "east".into(),
            },
        ),
        (
            with(token(&shop, "east", JoinRole::Member), "west", "b"),
            wall,
            EnrolRefusal::OtherRegion {
                token: "east".into(),
                node: "west".into(),
            },
        ),
        (
            with(good.clone(), "west", "taken"),
            wall,
            EnrolRefusal::NameTaken {
                node: "taken".into(),
            },
        ),
        (
            with(good.clone(), "west", "not a name"),
            wall,
            EnrolRefusal::Authority(AuthorityError::Request),
        ),
        (
            CertificateRequest {
                signing_request: b"hello".to_vec(),
                ..with(good.clone(), "west", "b")
            },
            wall,
            EnrolRefusal::Authority(AuthorityError::Request),
        ),
        (
            CertificateRequest {
                signing_request: vec![0; REQUEST_MAX + 1],
                ..with(good.clone(), "west", "b")
            },
            wall,
            EnrolRefusal::Authority(AuthorityError::Request),
        ),
    ] {
        assert_eq!(
            server.enrol(&request, taken, wall),
            Err(expected),
            "{request:?}"
        );
    }

    let other = TestCluster::new(&shop.world);
    let request = with(token(&other, "west", JoinRole::Member), "west", "b");
    assert_eq!(
        server.enrol(&request, no_live_member, wall),
        Err(EnrolRefusal::Token(JoinTokenRefusal::OtherAuthority))
    );

    let store = empty();
    let _ = store.save_region_authority(&shop.signer("west"));
    let without = EnrolmentServer::new(shop.name.clone(), store);
    assert_eq!(
        without.enrol(&with(good, "west", "b"), no_live_member, wall),
        Err(EnrolRefusal::NoKeyring)
    );
}

#[test]
fn a_certificate_can_be_renewed_only_with_its_own_key() {
    let shop = TestCluster::new(&TestWorld::new());
    let store = shop.store("west");
    let server = EnrolmentServer::new(shop.name.clone(), store.clone());
    let authority = CertificateSigner::open(
        "shop",
        &store.region_authority("west").expect("it was kept"),
    )
    .expect("its own authority");
    let own = authority
        .issue_first("b", shop.world.wall_time())
        .expect("a certificate");
    shop.world.advance(LIFE.as_secs() / 2);

    let wall = shop.world.wall_time();
    let renewing =
        EnrolmentClient::for_renewal(&shop.name, &own, wall).expect("a good certificate");

    // The name is in use, by the node that renews.
    let renewed = server
        .enrol(renewing.request(), |_| true, wall)
        .expect("its own key");
    assert_eq!(renewed.signer, None);

    let renewed = renewing.accept(renewed, wall).expect("what was asked for");
    assert_ne!(renewed.credentials.key, own.key);
    assert!(
        shop.tls(&renewed.credentials).validity().not_after > shop.tls(&own).validity().not_after
    );

    let request = renewing.request();
    let EnrolmentProof::Renewal { chain, signature } = &request.proof else {
        unreachable!("it renews")
    };
    let proof = |chain: &Arc<str>, signature: &[u8]| EnrolmentProof::Renewal {
        chain: chain.clone(),
        signature: signature.to_vec(),
    };

    let other = SigningRequest::create("b").expect("a key").der;
    let stranger = shop.credentials("west", "c");
    let foreign = TestCluster::new(&shop.world).credentials("west", "b");
    for (request, expected) in [
        (
            CertificateRequest {
                signing_request: other,
                ..request.clone()
            },
            EnrolRefusal::NotOwner,
        ),
        (
            CertificateRequest {
                node: "c".into(),
                ..request.clone()
            },
            EnrolRefusal::NotOwner,
        ),
        (
            CertificateRequest {
                proof: proof(&stranger.chain, signature),
                ..request.clone()
            },
            EnrolRefusal::NotOwner,
        ),
        (
            CertificateRequest {
                proof: proof(chain, b""),
                ..request.clone()
            },
            EnrolRefusal::NotOwner,
        ),
        (
            CertificateRequest {
                proof: proof(&"x".repeat(CHAIN_MAX + 1).into(), signature),
                ..request.clone()
            },
            EnrolRefusal::NotOwner,
        ),
        (
            CertificateRequest {
                proof: proof(&foreign.chain, signature),
                ..request.clone()
            },
            EnrolRefusal::Renewal(PeerAuthError::OtherAuthority),
        ),
        (
            CertificateRequest {
                proof: proof(&"".into(), signature),
                ..request.clone()
            },
            EnrolRefusal::Renewal(PeerAuthError::Nameless),
        ),
    ] {
        assert_eq!(
            server.enrol(&request, no_live_member, wall),
            Err(expected),
            "{request:?}"
        );
    }

    let late = wall + LIFE;
    assert_eq!(
        server.enrol(request, no_live_member, late),
        Err(EnrolRefusal::Renewal(PeerAuthError::Expired))
    );
    assert!(EnrolmentClient::for_renewal(&shop.name, &own, late).is_err());
}

#[test]
fn a_reply_that_does_not_match_the_request_is_refused() {
    let shop = TestCluster::new(&TestWorld::new());
    let wall = shop.world.wall_time();
    let server = EnrolmentServer::new(shop.name.clone(), shop.store("west"));
    let client = client(&shop, "b", token(&shop, "west", JoinRole::Member));
    let good = server
        .enrol(client.request(), no_live_member, wall)
        .expect("a good token");

    let elsewhere = TestCluster::new(&shop.world).credentials("west", "b").chain;
    for (grant, expected) in [
        (
            EnrolmentGrant {
                chain: shop.credentials("west", "c").chain,
                ..good.clone()
            },
            "invalid enrolment response: the certificate was issued for a different node",
        ),
        (
            EnrolmentGrant {
                chain: shop.credentials("east", "b").chain,
                ..good.clone()
            },
            "invalid enrolment response: the certificate was issued for a different node",
        ),
        (
            EnrolmentGrant {
                chain: shop.credentials("west", "b").chain,
                ..good.clone()
            },
            "invalid enrolment response: the certificate does not match this node's key",
        ),
        (
            EnrolmentGrant {
                chain: elsewhere,
                ..good.clone()
            },
            "peer certificate was issued by a different CA",
        ),
        (
            EnrolmentGrant {
                chain: "hello".into(),
                ..good.clone()
            },
            "invalid enrolment response: no certificate found",
        ),
        (
            EnrolmentGrant {
                keyring: Secret::new("hello"),
                ..good.clone()
            },
            "invalid enrolment response: invalid keyring: the input is not in the keyring JSON \
             format",
        ),
    ] {
        assert_eq!(
            client
                .accept(grant, wall)
                .err()
                .map(|error| error.to_string())
                .as_deref(),
            Some(expected)
        );
    }

    assert!(client.accept(good, wall).is_ok());
}

#[tokio::test(start_paused = true)]
async fn seeds_are_asked_until_one_answers() {
    let shop = TestCluster::new(&TestWorld::new());
    let server = EnrolmentServer::new(shop.name.clone(), shop.store("west"));
    let client = client(&shop, "b", token(&shop, "west", JoinRole::Member));
    let seeds: Vec<SocketAddr> = (1..=2)
        .map(|port| SocketAddr::from(([127, 0, 0, 1], port)))
        .collect();
    let hosts = ScriptedHosts {
        seeds: seeds.clone(),
        asked: Mutex::default(),
        reported: Mutex::default(),
        answer: |asked: usize, request: &CertificateRequest| match asked {
            1 => EnrolmentOutcome::Failed(io::ErrorKind::ConnectionRefused.into()),
            2 => EnrolmentOutcome::Refused {
                why: "no node here may sign".into(),
                last: false,
            },
            3 => EnrolmentOutcome::Failed(PeerAuthError::Expired.into()),
            _ => EnrolmentOutcome::Granted(Box::new(
                server
                    .enrol(request, no_live_member, shop.world.wall_time())
                    .expect("a good token"),
            )),
        },
    };
    assert!(client.run(&*shop.world, &hosts).await.is_ok());
    assert_eq!(*hosts.asked.lock().expect("no panic"), [1, 2, 1, 2]);

    let reported = [
        "1: connection refused",
        "2: no node here may sign",
        "1: peer certificate has expired",
    ];
    assert_eq!(*hosts.reported.lock().expect("no panic"), reported);

    let never = || EnrolmentOutcome::Refused {
        why: "the join token was not signed by this cluster".into(),
        last: true,
    };

    let hosts = ScriptedHosts {
        seeds: seeds.clone(),
        asked: Mutex::default(),
        reported: Mutex::default(),
        answer: |_, _: &CertificateRequest| never(),
    };
    let error = client
        .run(&*shop.world, &hosts)
        .await
        .expect_err("all members have refused");

    assert_eq!(
        error.to_string(),
        "127.0.0.1:1 rejected the join request: the join token was not signed by this cluster"
    );
    assert!(
        hosts.reported.lock().expect("no panic").is_empty(),
        "the error contains it"
    );

    let enrolled = || {
        EnrolmentOutcome::Granted(Box::new(
            server
                .enrol(client.request(), no_live_member, shop.world.wall_time())
                .expect("a good token"),
        ))
    };

    let behind =
        |asked: usize, _: &CertificateRequest| if asked == 1 { never() } else { enrolled() };
    let hosts = ScriptedHosts {
        seeds: seeds.clone(),
        asked: Mutex::default(),
        reported: Mutex::default(),
        answer: behind,
    };
    assert!(
        client.run(&*shop.world, &hosts).await.is_ok(),
        "a member with outdated keys does not stop the enrolment"
    );

    let away = |asked: usize, _: &CertificateRequest| {
        if asked % 2 == 1 {
            never()
        } else {
            EnrolmentOutcome::Failed(io::ErrorKind::TimedOut.into())
        }
    };

    let hosts = ScriptedHosts {
        seeds,
        asked: Mutex::default(),
        reported: Mutex::default(),
        answer: away,
    };
    assert!(
        client.run(&*shop.world, &hosts).await.is_err(),
        "a member that never responds is not waited for"
    );
    assert_eq!(
        hosts.asked.lock().expect("no panic").len(),
        2 * REFUSED_ROUNDS_MAX as usize
    );
}

/// Members whose response depends on how many requests they have got in all.
struct ScriptedHosts<A> {
    seeds: Vec<SocketAddr>,
    asked: Mutex<Vec<u16>>,
    reported: Mutex<Vec<String>>,
    answer: A,
}

impl<A: Fn(usize, &CertificateRequest) -> EnrolmentOutcome + Send + Sync> EnrolmentHosts
    for ScriptedHosts<A>
{
    fn seeds(&self) -> BoxFuture<'_, Vec<SocketAddr>> {
        Box::pin(async { self.seeds.clone() })
    }

    fn request<'a>(
        &'a self,
        seed: SocketAddr,
        request: &'a CertificateRequest,
    ) -> BoxFuture<'a, EnrolmentOutcome> {
        let mut asked = self.asked.lock().expect("no panic");
        asked.push(seed.port());
        let answer = (self.answer)(asked.len(), request);
        Box::pin(async { answer })
    }

    fn report_failure(&self, seed: SocketAddr, why: &str) {
        self.reported
            .lock()
            .expect("no panic")
            .push(format!("{}: {why}", seed.port()));
    }
}
