use super::*;
use crate::{
    authority::{CertificateSigner, RootAuthority, SigningRequest},
    test_cluster::{LIFE, TestCluster, TestWorld, connect_both, identity},
};
use ::cluster::store::RegionAuthority;
use config::Secret;
use rcgen::{CertificateParams, KeyPair, SanType};

fn refused(why: &str) -> PeerAuthError {
    PeerAuthError::Refused { why: why.into() }
}

/// Returns why both sides refuse the connection.
async fn refusals(
    caller: &dyn PeerAuthenticator,
    called: &dyn PeerAuthenticator,
) -> (PeerAuthError, PeerAuthError) {
    let (connected, accepted) = connect_both(caller, called).await;
    let reason = |error: io::Error| {
        PeerAuthError::from_io_error(&error)
            .unwrap_or_else(|| panic!("{error}"))
            .clone()
    };

    (
        reason(connected.err().expect("no trust")),
        reason(accepted.err().expect("no trust")),
    )
}

#[tokio::test]
async fn nodes_of_one_cluster_know_each_other_across_regions() {
    let shop = TestCluster::new(&TestWorld::new());
    let (a, b) = (
        shop.tls(&shop.credentials("west", "a.1")),
        shop.tls(&shop.credentials("east", "b")),
    );
    assert_eq!(a.identity(), identity("a.1", Some("west")));

    let (connected, accepted) = connect_both(&a, &b).await;
    let ((mut near, called), (mut far, caller)) =
        (connected.expect("trust"), accepted.expect("trust"));
    assert_eq!(
        (called, caller),
        (
            identity("b", Some("east")),
            Some(identity("a.1", Some("west")))
        )
    );

    near.write_all(b"hello").await.expect("an open connection");
    near.flush().await.expect("an open connection");
    let mut received = [0; 5];
    far.read_exact(&mut received)
        .await
        .expect("an open connection");
    assert_eq!(&received, b"hello");
}

#[tokio::test]
async fn a_node_with_a_join_token_connects_anonymously_to_members_of_its_cluster() {
    let world = TestWorld::new();
    let (shop, other) = (TestCluster::new(&world), TestCluster::new(&world));
    let member = shop.tls(&shop.credentials("west", "a"));
    let joining = |hash| JoinAuthenticator::new(world.clone(), shop.names(), hash);
    let (connected, accepted) = connect_both(&joining(shop.root.hash()), &member).await;
    assert_eq!(connected.expect("trust").1, identity("a", Some("west")));
    assert_eq!(accepted.expect("trust").1, None);

    let expected = (
        PeerAuthError::OtherAuthority,
        refused("our certificate was issued by a different CA"),
    );
    assert_eq!(
        refusals(&joining(other.root.hash()), &member).await,
        expected
    );

    let expected = PeerAuthError::NotEnrolled;
    let (_, accepted) = connect_both(&member, &joining(shop.root.hash())).await;
    assert_eq!(
        accepted
            .err()
            .as_ref()
            .and_then(PeerAuthError::from_io_error),
        Some(&expected)
    );
}

#[tokio::test]
async fn another_authority_is_refused_on_both_sides() {
    let world = TestWorld::new();
    let (shop, other) = (TestCluster::new(&world), TestCluster::new(&world));
    let (ours, theirs) = (
        shop.credentials("west", "a"),
        other.credentials("west", "b"),
    );
    let member = shop.tls(&ours);
    let stranger = shop.tls(&theirs);

    let expected = (
        PeerAuthError::OtherAuthority,
        refused("our certificate was issued by a different CA"),
    );
    assert_eq!(refusals(&member, &stranger).await, expected);

    // A node that accepts our authority is still refused by us.
    let trusting = shop.tls(&Credentials {
        roots: ours.roots.clone(),
        ..theirs
    });
    assert_eq!(refusals(&trusting, &member).await, (expected.1, expected.0));
}

#[tokio::test]
async fn an_expired_certificate_is_refused_on_both_sides() {
    let world = TestWorld::new();
    let shop = TestCluster::new(&world);
    let old = shop.tls(&shop.credentials("west", "a"));
    world.advance(LIFE.as_secs());

    let new = shop.tls(&shop.credentials("west", "b"));
    assert!(
        connect_both(&old, &new).await.1.is_ok(),
        "it is valid until its last second"
    );

    world.advance(1);
    assert_eq!(
        refusals(&old, &new).await,
        (
            refused("our certificate has expired or is not yet valid"),
            PeerAuthError::Expired
        )
    );
    assert_eq!(
        refusals(&new, &old).await,
        (
            PeerAuthError::Expired,
            refused("our certificate has expired or is not yet valid")
        )
    );
}

#[tokio::test]
async fn another_cluster_under_the_same_root_is_refused_on_both_sides() {
    let world = TestWorld::new();
    let shop = TestCluster::new(&world);
    let member = shop.tls(&shop.credentials("west", "a"));
    let signer = shop
        .root
        .create_region_authority("bank", "west", LIFE, world.wall_time())
        .expect("an authority");

    let theirs = CertificateSigner::open("bank", &signer)
        .and_then(|authority| authority.issue_first("b", world.wall_time()))
        .expect("a certificate");
    let stranger = TlsAuthenticator::new(
        world.clone(),
        CertificateNames::Cluster {
            cluster: "bank".into(),
        },
        &theirs,
    )
    .expect("good certificates");

    let (bank, shop) = (
        PeerAuthError::OtherCluster {
            theirs: "bank".into(),
        },
        PeerAuthError::OtherCluster {
            theirs: "shop".into(),
        },
    );
    let (caller, called) = refusals(&stranger, &member).await;
    assert_eq!(
        (caller, called),
        (
            refused("our certificate belongs to cluster `bank`"),
            bank.clone()
        )
    );

    let (caller, called) = refusals(&member, &stranger).await;
    assert_eq!(
        (caller, called),
        (refused("our certificate belongs to cluster `shop`"), shop)
    );
}

#[tokio::test]
async fn the_authority_of_one_region_cannot_sign_for_another() {
    let world = TestWorld::new();
    let shop = TestCluster::new(&world);
    let member = shop.tls(&shop.credentials("west", "a"));

    // An attacker with the key of the east uses it as that of the west.
    let stolen = RegionAuthority {
        region: "west".into(),
        ..shop.signer("east")
    };
    let forged = CertificateSigner::open("shop", &stolen)
        .and_then(|authority| authority.issue_first("b", world.wall_time()))
        .expect("a certificate");
    let (caller, called) = refusals(&shop.tls(&forged), &member).await;
    assert!(
        matches!(
            (&caller, &called),
            (PeerAuthError::Refused { .. }, PeerAuthError::Unusable(_))
        ),
        "{caller:?} {called:?}"
    );

    let (caller, called) = refusals(&member, &shop.tls(&forged)).await;
    assert!(
        matches!(
            (&caller, &called),
            (PeerAuthError::Unusable(_), PeerAuthError::Refused { .. })
        ),
        "{caller:?} {called:?}"
    );
}

#[tokio::test]
async fn a_renewed_certificate_is_used_for_new_links_and_old_links_end_with_the_old_one() {
    let world = TestWorld::new();
    let shop = TestCluster::new(&world);
    let (a, b) = (
        shop.tls(&shop.credentials("west", "a")),
        shop.tls(&shop.credentials("west", "b")),
    );
    let (connected, accepted) = connect_both(&a, &b).await;
    let ((mut near, _), (mut far, _)) = (connected.expect("trust"), accepted.expect("trust"));
    world.advance(LIFE.as_secs());

    for (tls, node) in [(&a, "a"), (&b, "b")] {
        let before = tls.validity();
        tls.replace(&shop.credentials("west", node))
            .expect("good certificates");
        assert!(tls.validity().not_after > before.not_after);
    }

    assert!(connect_both(&a, &b).await.0.is_ok());
    near.write_all(b"!").await.expect("the link stays open");
    near.flush().await.expect("the link stays open");
    assert_eq!(far.read_u8().await.expect("the link stays open"), b'!');

    world.advance(1);
    for stream in [&mut near, &mut far] {
        let (written, read) = (
            stream.write_all(b"!").await,
            stream.read_u8().await.map(drop),
        );
        for over in [written, read] {
            let error = over.expect_err("the certificates that it was made with have expired");
            assert_eq!(
                PeerAuthError::from_io_error(&error),
                Some(&PeerAuthError::Expired),
                "{error}"
            );
        }
    }

    assert!(connect_both(&a, &b).await.0.is_ok());
}

#[tokio::test]
async fn an_invalid_certificate_does_not_replace_the_current_one() {
    let world = TestWorld::new();
    let shop = TestCluster::new(&world);
    let (a, b) = (shop.credentials("west", "a"), shop.credentials("west", "b"));
    let tls = shop.tls(&a);
    let before = tls.validity();
    let outside = self_signed(&["spiffe://elsewhere/a"], &[]);
    for (credentials, expected) in [
        (
            Credentials {
                key: b.key.clone(),
                ..a.clone()
            },
            CredentialsError::KeyMismatch,
        ),
        (
            Credentials {
                chain: "".into(),
                ..a.clone()
            },
            CredentialsError::Unreadable("the certificate"),
        ),
        (
            Credentials {
                key: Secret::new("no key"),
                ..a.clone()
            },
            CredentialsError::Unreadable("the key"),
        ),
        (
            Credentials {
                roots: "".into(),
                ..a.clone()
            },
            CredentialsError::Unreadable("the CA"),
        ),
        (outside, CredentialsError::Name(PeerAuthError::Nameless)),
    ] {
        assert_eq!(tls.replace(&credentials), Err(expected));
    }

    world.advance(LIFE.as_secs() + 1);
    assert_eq!(tls.replace(&a), Err(CredentialsError::Expired));
    assert_eq!(tls.validity(), before);
}

/// A self-signed certificate with these names.
fn self_signed(uris: &[&str], dns: &[&str]) -> Credentials {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut params =
        CertificateParams::new(dns.iter().map(|name| name.to_string()).collect::<Vec<_>>())
            .expect("names");
    params.subject_alt_names.extend(
        uris.iter()
            .map(|uri| SanType::URI(uri.to_string().try_into().expect("ASCII"))),
    );

    let certificate = params.self_signed(&key).expect("a certificate");
    Credentials {
        chain: certificate.pem().into(),
        key: Secret::new(key.serialize_pem()),
        roots: certificate.pem().into(),
    }
}

#[test]
fn a_certificate_names_one_node_or_none() {
    let own = CertificateNames::Cluster {
        cluster: "shop".into(),
    };
    let other = |theirs: &str| {
        Err(PeerAuthError::OtherCluster {
            theirs: theirs.into(),
        })
    };

    let nameless = || Err(PeerAuthError::Nameless);
    for (names, uris, dns, expected) in [
        (
            &own,
            &["spiffe://shop/west/a"][..],
            &["a.west.shop"][..],
            Ok(identity("a", Some("west"))),
        ),
        (
            &own,
            &["spiffe://shop/west/a.b"],
            &["a.b.west.shop"],
            Ok(identity("a.b", Some("west"))),
        ),
        (&own, &["spiffe://shop/west/a"], &[], nameless()),
        (
            &own,
            &["spiffe://shop/east/a"],
            &["a.west.shop"],
            nameless(),
        ),
        (
            &own,
            &["spiffe://shop/west/a"],
            &["a.west.shop", "b.west.shop"],
            nameless(),
        ),
        (&own, &[], &["a.west.shop"], nameless()),
        (&own, &["spiffe://shop/west"], &["a.west.shop"], nameless()),
        (
            &own,
            &["spiffe://shop/west/a/b"],
            &["a.west.shop"],
            nameless(),
        ),
        (&own, &["spiffe://shop//a"], &["a..shop"], nameless()),
        (&own, &["https://shop/west/a"], &["a.west.shop"], nameless()),
        (
            &own,
            &["spiffe://bank/west/a"],
            &["a.west.bank"],
            other("bank"),
        ),
        (&own, &["spiffe://%0A/west/a"], &["a.west.bank"], other("?")),
        (
            &CertificateNames::External,
            &["spiffe://trust.example/ns/prod/sa/a"],
            &["b"],
            Ok(identity("a", None)),
        ),
        (
            &CertificateNames::External,
            &[],
            &["a", "b"],
            Ok(identity("a", None)),
        ),
        (&CertificateNames::External, &[], &[], nameless()),
        (
            &CertificateNames::External,
            &["spiffe://trust.example/"],
            &[],
            nameless(),
        ),
        (
            &CertificateNames::External,
            &["https://trust.example/a"],
            &[],
            nameless(),
        ),
    ] {
        let certificate = certificates(&self_signed(uris, dns).chain)
            .expect("a certificate")
            .remove(0);
        assert_eq!(
            names.identity(&certificate),
            expected,
            "{names:?} {uris:?} {dns:?}"
        );
    }
}

#[tokio::test]
async fn certificates_from_elsewhere_are_verified_by_their_own_authority() {
    let world = TestWorld::new();
    let authority = RootAuthority::create("elsewhere", world.wall_time()).expect("a root");
    let issuer = rcgen::Issuer::from_ca_cert_pem(
        authority.pem(),
        KeyPair::from_pem(authority.reveal_key().reveal()).expect("a key"),
    );
    let issuer = issuer.expect("an authority");
    let outside = |name: &str| {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let params = CertificateParams::new([name.to_string()]).expect("a name");
        let chain = params
            .signed_by(&key, &issuer)
            .expect("a certificate")
            .pem();
        let credentials = Credentials {
            chain: chain.into(),
            key: Secret::new(key.serialize_pem()),
            roots: authority.pem().clone(),
        };
        TlsAuthenticator::new(world.clone(), CertificateNames::External, &credentials)
            .expect("good certificates")
    };

    let (connected, accepted) = connect_both(&outside("a"), &outside("b")).await;
    assert_eq!(connected.expect("trust").1, identity("b", None));
    assert_eq!(accepted.expect("trust").1, Some(identity("a", None)));
}

#[tokio::test]
async fn other_programs_are_refused_and_silent_ones_time_out() {
    let shop = TestCluster::new(&TestWorld::new());
    let member = shop.tls(&shop.credentials("west", "a"));
    let (mut near, far) = tokio::io::duplex(64 * 1024);
    near.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        .await
        .expect("room");

    let error = member.accept(Box::new(far)).await.err().expect("no peer");
    assert_eq!(
        PeerAuthError::from_io_error(&error),
        Some(&PeerAuthError::NotAPeer)
    );

    tokio::time::pause();
    let (near, far) = tokio::io::duplex(64 * 1024);
    let error = member.accept(Box::new(far)).await.err().expect("silence");
    assert_eq!(
        (PeerAuthError::from_io_error(&error), error.kind()),
        (Some(&PeerAuthError::Slow), io::ErrorKind::TimedOut)
    );

    drop(near);
}

#[tokio::test]
async fn the_authentication_result_is_one_short_line() {
    for (sent, expected) in [
        ("ok\n", Ok(())),
        ("no way\n", Err(refused("way"))),
        ("no a\tb\u{1b}[1m\n", Err(refused("ab[1m"))),
        ("yes\n", Err(PeerAuthError::NotAPeer)),
        ("\n", Err(PeerAuthError::NotAPeer)),
        (&"x".repeat(VERDICT_MAX + 1), Err(PeerAuthError::NotAPeer)),
    ] {
        let mut bytes = sent.as_bytes();
        let received = read_verdict(&mut bytes).await.map_err(|error| {
            PeerAuthError::from_io_error(&error)
                .cloned()
                .unwrap_or_else(|| panic!("{error}"))
        });
        assert_eq!(received, expected, "{sent:?}");
    }
}

#[test]
fn an_authority_signs_only_requests_that_are_signed_by_their_own_key() {
    use crate::authority::AuthorityError;

    let world = TestWorld::new();
    let shop = TestCluster::new(&world);
    let authority =
        CertificateSigner::open("shop", &shop.signer("west")).expect("its own authority");
    let mut request = SigningRequest::create("a").expect("a key").der;
    assert!(authority.sign(&request, "a", world.wall_time()).is_ok());

    let last = request.len() - 1;
    request[last] ^= 1;
    assert_eq!(
        authority.sign(&request, "a", world.wall_time()),
        Err(AuthorityError::Request)
    );
    assert_eq!(
        authority.sign(b"hello", "a", world.wall_time()),
        Err(AuthorityError::Request)
    );

    let late = world.wall_time() + Duration::from_secs(11 * 365 * 24 * 60 * 60);
    assert_eq!(
        authority.sign(&request, "a", late),
        Err(AuthorityError::Expired)
    );

    let stolen = RegionAuthority {
        key: shop.signer("west").key,
        ..shop.signer("west")
    };
    assert_eq!(
        CertificateSigner::open("shop", &stolen).err(),
        Some(AuthorityError::KeyMismatch)
    );
    assert_eq!(
        RootAuthority::read(
            shop.root.pem(),
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .expect("a key")
                .serialize_pem()
        )
        .err(),
        Some(AuthorityError::KeyMismatch)
    );
}
