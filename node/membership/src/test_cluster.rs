//! Fixtures for the tests of this folder: a clock that is set by hand, a cluster with its
//! authorities, and two ends of a connection.

use super::{
    authority::{CertificateSigner, RootAuthority},
    tls::{CertificateNames, TlsAuthenticator},
};
use ::cluster::{
    BoxFuture, BoxStream, Disk, Listener, World,
    dns::{DnsQuery, DnsResponse},
    keyring::{Keyring, SecretKey},
    peer_authenticator::{PeerAuthenticator, PeerIdentity},
    store::{Credentials, NodeStore, RegionAuthority},
};
use real_world::RealWorld;
use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// The date at which tests begin, 2026-01-01, in seconds since 1970.
const TODAY: u64 = 1_767_225_600;

pub(super) const LIFE: Duration = Duration::from_secs(600);

/// A `World` for tests that provides only a wall clock, which the test sets.
pub(super) struct TestWorld(AtomicU64);

impl TestWorld {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self(AtomicU64::new(TODAY)))
    }

    pub(super) fn advance(&self, seconds: u64) {
        self.0.fetch_add(seconds, SeqCst);
    }
}

impl World for TestWorld {
    fn now(&self) -> Instant {
        unreachable!("certificates use the wall clock")
    }

    fn wall_time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.0.load(SeqCst))
    }

    fn random_u64(&self) -> u64 {
        0
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        unreachable!("connections are in memory")
    }

    fn connect(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        unreachable!("connections are in memory")
    }

    fn lookup<'a>(&'a self, _: &'a [SocketAddr], _: &'a DnsQuery) -> BoxFuture<'a, DnsResponse> {
        unreachable!("tests use no names")
    }

    fn offload(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async { work() })
    }

    fn disk(&self) -> Arc<dyn Disk> {
        RealWorld::new().disk()
    }
}

/// A cluster as `shoal cluster init` makes it.
pub(super) struct TestCluster {
    pub(super) world: Arc<TestWorld>,
    pub(super) root: RootAuthority,
    pub(super) name: Arc<str>,
}

impl TestCluster {
    pub(super) fn new(world: &Arc<TestWorld>) -> Self {
        Self {
            world: world.clone(),
            root: RootAuthority::create("shop", world.wall_time()).expect("a root"),
            name: "shop".into(),
        }
    }

    pub(super) fn signer(&self, region: &str) -> RegionAuthority {
        self.root
            .create_region_authority(&self.name, region, LIFE, self.world.wall_time())
            .expect("an authority")
    }

    pub(super) fn credentials(&self, region: &str, node: &str) -> Credentials {
        let authority =
            CertificateSigner::open(&self.name, &self.signer(region)).expect("its own authority");
        authority
            .issue_first(node, self.world.wall_time())
            .expect("a certificate")
    }

    pub(super) fn tls(&self, credentials: &Credentials) -> TlsAuthenticator {
        TlsAuthenticator::new(self.world.clone(), self.names(), credentials)
            .expect("good certificates")
    }

    pub(super) fn names(&self) -> CertificateNames {
        CertificateNames::Cluster {
            cluster: self.name.clone(),
        }
    }

    /// Returns a node's state store with the keyring and the CA of `region`, so that the node can
    /// enrol others there.
    pub(super) fn store(&self, region: &str) -> Arc<NodeStore> {
        let store = empty();

        // Without a disk the store returns an error, and keeps both in memory.
        let _ = store.keep_keyring(&keyring(1));
        let _ = store.save_region_authority(&self.signer(region));
        store
    }
}

pub(super) fn empty() -> Arc<NodeStore> {
    Arc::new(
        NodeStore::open(RealWorld::new().disk(), None)
            .expect("there is no file that could be in use"),
    )
}

pub(super) fn keyring(seed: u8) -> Keyring {
    Keyring::new([seed, seed + 1, seed + 2].map(|seed| SecretKey::new([seed; 32])))
}

pub(super) fn identity(node: &str, region: Option<&str>) -> PeerIdentity {
    PeerIdentity {
        node: node.into(),
        region: region.map(Arc::from),
    }
}

type AcceptResult = io::Result<(BoxStream, Option<PeerIdentity>)>;
type ConnectResult = io::Result<(BoxStream, PeerIdentity)>;

/// Connects one authenticator to the other.
pub(super) async fn connect_both(
    caller: &dyn PeerAuthenticator,
    called: &dyn PeerAuthenticator,
) -> (ConnectResult, AcceptResult) {
    let (near, far) = tokio::io::duplex(64 * 1024);
    tokio::join!(caller.connect(Box::new(near)), called.accept(Box::new(far)))
}
