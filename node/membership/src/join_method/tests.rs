use super::*;
use crate::test_cluster::{LIFE, TestCluster, TestWorld, empty, keyring};
use ::cluster::join_token::{JoinGrant, JoinRole};
use std::{io, path::Path};

fn gateway(cluster: &str) -> config::GatewayConfig {
    let text = format!(
        "[node]\nname = \"a\"\nregion = \"west\"\nstate_dir = \"/s\"\n[cluster]\nname = \"shop\"\n\
         {cluster}\n\
         [listen.main]\nbind = \"127.0.0.1:8080\"\n[[route]]\nmatch = \"/\"\n\
         respond = {{ body = \"\" }}\n"
    );
    let loaded = config_reader::load_text(Path::new("shoal.toml"), &text, &StubConfigSource);
    loaded
        .gateway
        .unwrap_or_else(|| panic!("{:?}", loaded.problems))
}

/// Every file exists, with invalid content.
struct StubConfigSource;

impl config::ConfigSource for StubConfigSource {
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Ok(b"x".to_vec())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn env(&self, _: &str) -> Option<String> {
        None
    }
}

const LOCAL: &str = "bind = \"127.0.0.1:7900\"";

struct JoinMethodCase<'a> {
    cluster: &'a str,
    insecure_dev: bool,
    token: Option<Secret>,
    store: &'a NodeStore,
}

impl JoinMethodCase<'_> {
    fn decide(self, shop: &TestCluster) -> Result<JoinMethod, JoinMethodError> {
        let gateway = gateway(self.cluster);
        let cluster = gateway.cluster.as_ref().expect("there is a section");
        let world: Arc<dyn World> = shop.world.clone();
        let read = |_: &Path| Ok(b"x".to_vec());
        JoinMethod::choose(
            cluster,
            &gateway.node,
            self.insecure_dev,
            self.token.as_ref(),
            self.store,
            &read,
            &world,
        )
    }
}

fn token(shop: &TestCluster, region: &str) -> Secret {
    let grant = JoinGrant {
        number: 1,
        authority: shop.root.hash(),
        region: region.into(),
        role: JoinRole::Member,
        expires: shop.world.wall_time() + LIFE * 2,
    };
    JoinToken::issue(grant, &keyring(1)).reveal()
}

fn storing(shop: &TestCluster, region: &str, node: &str) -> Arc<NodeStore> {
    let store = empty();
    let _ = store.keep_credentials(&shop.credentials(region, node));
    let _ = store.keep_keyring(&keyring(1));
    store
}

#[test]
fn insecure_dev_works_on_loopback_only() {
    let shop = TestCluster::new(&TestWorld::new());
    let store = empty();
    let case = |cluster| JoinMethodCase {
        cluster,
        insecure_dev: true,
        token: None,
        store: &store,
    };

    let (first, second) = (case(LOCAL).decide(&shop), case(LOCAL).decide(&shop));
    let (Ok(JoinMethod::Insecure { keyring: first }), Ok(JoinMethod::Insecure { keyring: second })) =
        (first, second)
    else {
        panic!("loopback is allowed")
    };

    assert!(
        first.accepts(second.fingerprint()),
        "all nodes have the same keyring"
    );

    for exposed in [
        "bind = \"192.0.2.7:7900\"",
        "bind = \"0.0.0.0:7900\"\nadvertise = \"192.0.2.7\"",
        "bind = \"127.0.0.1:7900\"\nadvertise = \"192.0.2.7\"",
    ] {
        assert!(
            matches!(
                case(exposed).decide(&shop),
                Err(JoinMethodError::InsecureAddress { .. })
            ),
            "{exposed}"
        );
    }
}

#[test]
fn the_error_of_a_node_without_credentials_lists_the_options() {
    let shop = TestCluster::new(&TestWorld::new());
    let error = JoinMethodCase {
        cluster: LOCAL,
        insecure_dev: false,
        token: None,
        store: &empty(),
    }
    .decide(&shop)
    .err()
    .expect("nothing");
    assert_eq!(error, JoinMethodError::NoCredentials);

    for way in [
        "shoal cluster init",
        "--join-token",
        "tls",
        "--insecure-dev",
    ] {
        assert!(error.to_string().contains(way), "{error}");
    }
}

#[test]
fn a_valid_stored_certificate_comes_before_a_token() {
    let shop = TestCluster::new(&TestWorld::new());
    let token = token(&shop, "west");
    let with = |store: &NodeStore, token: Option<&Secret>| {
        JoinMethodCase {
            cluster: LOCAL,
            insecure_dev: false,
            token: token.cloned(),
            store,
        }
        .decide(&shop)
    };

    let good = storing(&shop, "west", "a");
    assert!(matches!(
        with(&good, Some(&token)),
        Ok(JoinMethod::Certificate { own: true, .. })
    ));
    assert!(matches!(
        with(&empty(), Some(&token)),
        Ok(JoinMethod::Token(_))
    ));

    for other in [storing(&shop, "west", "b"), storing(&shop, "east", "a")] {
        assert!(matches!(
            with(&other, None),
            Err(JoinMethodError::OtherNode { .. })
        ));
        assert!(matches!(
            with(&other, Some(&token)),
            Ok(JoinMethod::Token(_))
        ));
    }

    shop.world.advance(LIFE.as_secs() + 1);
    assert_eq!(
        with(&good, None).err(),
        Some(JoinMethodError::Credentials(CredentialsError::Expired))
    );
    assert!(matches!(
        with(&good, Some(&token)),
        Ok(JoinMethod::Token(_))
    ));
}

#[test]
fn a_node_that_can_sign_replaces_its_expired_or_premature_certificate() {
    let shop = TestCluster::new(&TestWorld::new());
    let (signer, wall) = (shop.signer("west"), shop.world.wall_time());
    let authority = CertificateSigner::open(&shop.name, &signer).expect("its own authority");
    shop.world.advance(LIFE.as_secs() + 1);

    for then in [wall, wall + LIFE * 2] {
        let store = empty();
        let _ = store.keep_keyring(&keyring(1));
        let _ = store.keep_credentials(&authority.issue_first("a", then).expect("a certificate"));
        let decide = || {
            JoinMethodCase {
                cluster: LOCAL,
                insecure_dev: false,
                token: None,
                store: &store,
            }
            .decide(&shop)
        };

        assert!(matches!(decide(), Err(JoinMethodError::Credentials(_))));
        let _ = store.save_region_authority(&signer);
        for _ in 0..2 {
            assert!(matches!(
                decide(),
                Ok(JoinMethod::Certificate { own: true, .. })
            ));
        }
    }
}

#[test]
fn a_token_for_another_cluster_stops_a_node_that_has_one() {
    let world = TestWorld::new();
    let own = TestCluster::new(&world);
    let other = TestCluster::new(&world);

    let case = JoinMethodCase {
        cluster: LOCAL,
        insecure_dev: false,
        token: Some(token(&other, "west")),
        store: &storing(&own, "west", "a"),
    };
    assert_eq!(case.decide(&own).err(), Some(JoinMethodError::OtherCluster));
}

#[test]
fn an_invalid_token_is_refused_at_the_start() {
    let shop = TestCluster::new(&TestWorld::new());
    let with = |token| {
        JoinMethodCase {
            cluster: LOCAL,
            insecure_dev: false,
            token: Some(token),
            store: &empty(),
        }
        .decide(&shop)
        .err()
    };

    assert_eq!(
        with(Secret::new("hello")),
        Some(JoinMethodError::Token(JoinTokenError::NotAToken))
    );

    let expected = JoinMethodError::OtherRegion {
        token: "east".into(),
        configured: "west".into(),
    };
    assert_eq!(with(token(&shop, "east")), Some(expected));
}

#[test]
fn an_invalid_keyring_file_is_an_error() {
    let shop = TestCluster::new(&TestWorld::new());
    let cluster = format!(
        "{LOCAL}\ntls = {{ cert = \"c\", key = \"k\", ca = \"a\" }}\nsecrets = {{ file = \"s\" }}"
    );
    let error = JoinMethodCase {
        cluster: &cluster,
        insecure_dev: false,
        token: None,
        store: &empty(),
    }
    .decide(&shop)
    .err();

    assert_eq!(
        error,
        Some(JoinMethodError::Keyring(KeyringError::Malformed(
            "the input is not in the keyring JSON format"
        )))
    );
}

#[test]
fn a_node_whose_clock_is_behind_keeps_its_certificate() {
    let shop = TestCluster::new(&TestWorld::new());
    let today = shop.world.wall_time() + LIFE;
    let signer = shop
        .root
        .create_region_authority(&shop.name, "west", LIFE, today)
        .expect("an authority");

    let authority = CertificateSigner::open(&shop.name, &signer).expect("its own authority");
    let (store, credentials) = (
        empty(),
        authority.issue_first("a", today).expect("a certificate"),
    );
    let _ = (
        store.keep_keyring(&keyring(1)),
        store.keep_credentials(&credentials),
        store.save_region_authority(&signer),
    );

    let decided = JoinMethodCase {
        cluster: LOCAL,
        insecure_dev: false,
        token: None,
        store: &store,
    }
    .decide(&shop);
    assert_eq!(
        decided.err(),
        Some(JoinMethodError::Authority(AuthorityError::NotYetValid))
    );
    assert_eq!(store.credentials(), Some(credentials));
}

#[test]
fn a_node_with_the_secret_of_its_region_signs_its_own_certificate() {
    let shop = TestCluster::new(&TestWorld::new());
    let world: Arc<dyn World> = shop.world.clone();
    let gateway = gateway(LOCAL);
    let authority = |region: &str| {
        shop.store(region)
            .region_authority(region)
            .expect("its own authority")
    };

    let choose = |secret: Secret, store: &NodeStore| {
        let cluster = ClusterConfig {
            authority: Some(secret),
            ..gateway.cluster.clone().expect("there is a section")
        };
        JoinMethod::choose(
            &cluster,
            &gateway.node,
            false,
            None,
            store,
            &|_| Ok(Vec::new()),
            &world,
        )
    };

    let store = empty();
    let west = RegionSecret {
        authority: authority("west"),
        keyring: keyring(1),
    }
    .reveal();
    assert!(matches!(
        choose(west, &store),
        Ok(JoinMethod::Certificate { own: true, .. })
    ));
    assert!(
        store.region_authority("west").is_some(),
        "it can let other nodes join"
    );

    let east = RegionSecret {
        authority: authority("east"),
        keyring: keyring(1),
    }
    .reveal();

    for (secret, expected) in [
        (east, "secret is for region `east`"),
        (Secret::new("hello"), "invalid region secret"),
    ] {
        let error = choose(secret, &empty())
            .err()
            .expect("it cannot be used")
            .to_string();
        assert!(
            error.starts_with("[cluster] authority: ") && error.contains(expected),
            "{error}"
        );
    }
}
