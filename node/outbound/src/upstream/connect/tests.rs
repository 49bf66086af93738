//! Tests which addresses a service defined in a configuration document may connect to. The network
//! is mocked, so no sockets are opened.

use super::*;
use crate::upstream::Upstreams;
use actors::service::Breaker;
use cluster::{
    BoxFuture, Disk, Listener,
    dns::{DnsQuery, DnsRecord, DnsResponse},
};
use config::{ConfigSource, Document, DocumentContent, GatewayConfig};
use config_reader::Assembler;
use real_world::address_guard::ConnectingPart;
use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// A mock network that resolves every name to one address, and records connection attempts instead
/// of connecting.
struct NotingWorld {
    address: IpAddr,
    asked: Mutex<Vec<SocketAddr>>,
}

impl World for NotingWorld {
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn random_u64(&self) -> u64 {
        0
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        unreachable!("nothing listens")
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        self.asked
            .lock()
            .expect("no test panics with it")
            .push(address);
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }

    fn lookup<'a>(&'a self, _: &'a [SocketAddr], _: &'a DnsQuery) -> BoxFuture<'a, DnsResponse> {
        Box::pin(async {
            DnsResponse::Records {
                records: vec![DnsRecord::Address(self.address)],
                ttl: Duration::ZERO,
            }
        })
    }

    fn offload(&self, _: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        unreachable!("nothing blocks")
    }

    fn disk(&self) -> Arc<dyn Disk> {
        unreachable!("there are no files")
    }
}

struct OwnFile(String);

impl ConfigSource for OwnFile {
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Ok(self.0.clone().into_bytes())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn env(&self, _: &str) -> Option<String> {
        None
    }
}

const SERVICE: &str = "[service.orders]\nendpoints = [\"http://orders.example:9901\"]";

/// Builds a configuration that defines the test service in the document `orders`, with `allow` as
/// its `[[config.allow]]` entry.
fn with_document(allow: &str) -> GatewayConfig {
    let own = OwnFile(format!(
        "[node]\nstate_dir = \"/s\"\n[config]\nsource = \"cluster\"\n[[config.allow]]\n{allow}"
    ));
    let content = DocumentContent {
        main: "a.toml".into(),
        files: [("a.toml".into(), SERVICE.as_bytes().into())].into(),
    };
    let document = Document {
        name: "orders".into(),
        content: Arc::new(content),
    };

    Assembler::default()
        .assemble(Path::new("shoal.toml"), &own, &[document])
        .gateway
        .expect("no error")
}

/// Returns whether a connection is attempted if the service's host name resolves to `address`, in
/// three cases: the name is resolved while connecting, it was resolved in advance, or `address` is
/// the fallback address.
async fn attempts(gateway: GatewayConfig, address: &str) -> [bool; 3] {
    let (gateway, upstreams) = (Arc::new(gateway), Upstreams::default());
    let world = NotingWorld {
        address: address.parse().expect("an address"),
        asked: Mutex::default(),
    };
    let service = &gateway.services[0];
    let breaker = Arc::new(Breaker::new(&service.breaker, None));

    let (found, other) = (
        Some(SocketAddr::new(world.address, 9901)),
        Some(([192, 0, 2, 1], 9901).into()),
    );
    let made = [(None, None), (found, None), (other, found)].map(|(address, fallback_address)| {
        let located = LocatedEndpoint {
            endpoint: service.endpoints[0].clone(),
            address,
            fallback_address,
        };
        upstreams.find_or_create(service, &located, None, &breaker, world.now())
    });

    // Upstreams are made before their revision serves.
    upstreams.name_servers.guard.follow(&gateway);
    let mut attempts = [false; 3];
    for (attempt, upstream) in attempts.iter_mut().zip(made) {
        let _ = upstream
            .target
            .dial(
                &world,
                None,
                ConnectionPurpose::Requests,
                Duration::from_secs(5),
            )
            .await;

        *attempt = std::mem::take(&mut *world.asked.lock().expect("no test panics with it"))
            .iter()
            .any(|asked| Some(*asked) == found);
    }

    attempts
}

#[tokio::test]
async fn a_name_in_a_document_leads_only_to_addresses_that_it_may_reach() {
    for (allow, address, is_attempted) in [
        ("", "192.0.2.7", true),
        ("", "127.0.0.1", false),
        ("", "169.254.169.254", false),
        ("", "::ffff:169.254.169.254", false),
        ("addresses = \"169.254.20.10\"", "169.254.20.10", true),
        (
            "addresses = \"169.254.20.10\"\ndocuments = \"ord*\"",
            "169.254.20.10",
            true,
        ),
        (
            "addresses = \"169.254.20.10\"\ndocuments = \"carts\"",
            "169.254.20.10",
            false,
        ),
    ] {
        assert_eq!(
            attempts(with_document(allow), address).await,
            [is_attempted; 3],
            "{allow} {address}"
        );
    }
}

#[tokio::test]
async fn a_service_of_the_nodes_own_file_is_not_restricted() {
    let gateway = config_reader::load(Path::new("shoal.toml"), &OwnFile(SERVICE.into()))
        .gateway
        .expect("no error");
    assert_eq!(attempts(gateway, "169.254.20.10").await, [true; 3]);
}

#[test]
fn redis_and_parts_that_are_gone_are_restricted_and_the_node_is_not() {
    let servers = NameServers::default();
    servers.guard.follow(&Arc::new(with_document(
        "addresses = \"127.0.0.1\"\ndocuments = \"orders\"",
    )));

    let passes = |servers: &NameServers| servers.guard.check_host("localhost", 9901).is_ok();
    assert!(!passes(&servers.for_part(ConnectingPart::Redis)));
    assert!(!passes(&servers.for_part(ConnectingPart::Provider(
        config::ProviderName::new("gone")
    ))));
    assert!(passes(&servers) && passes(&servers.for_part(ConnectingPart::Redis).unguarded()));
}
