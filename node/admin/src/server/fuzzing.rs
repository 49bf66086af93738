//! Entry points for fuzzing node enrolment, certificates, authentication results and admin requests
//! from peers. They use a cluster with fixed keys, so that findings can be reproduced.
//!
//! The keys are public and used for nothing else.

use super::peers::handle_peer_request;
use crate::{AdminState, exchange::reply::ReplyContext, node::Node};
use bytes::Bytes;
use cluster::{
    BoxFuture, World,
    join_token::{JoinGrant, JoinRole, JoinToken},
    keyring::{Keyring, SecretKey},
    peer_authenticator::PeerIdentity,
    peers::{EnrolReply, EnrolRequest, Refusal},
    store::{NodeStore, RegionAuthority},
};
use http::Response;
use membership::{
    authority::{AuthorityError, RootAuthority, SigningRequest},
    enrolment::{
        CertificateRequest, EnrolError, EnrolledCredentials, EnrolmentClient, EnrolmentGrant,
        EnrolmentServer,
    },
    member_api::AdminApiForMembers,
    tls::{self, CertificateNames, PeerAuthError},
};
use rcgen::KeyPair;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};
use telemetry::request_id::RequestId;
use tokio::io::{AsyncRead, AsyncWrite};

/// The bytes before the key in the PKCS #8 form of an Ed25519 key.
const ED25519: [u8; 16] = [
    0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
];

/// The bytes before the key in the PKCS #8 form of a P-256 key without its public half.
const P256: [u8; 36] = [
    0x30, 0x41, 2, 1, 0, 0x30, 0x13, 6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1, 6, 8, 0x2a, 0x86,
    0x48, 0xce, 0x3d, 3, 1, 7, 4, 0x27, 0x30, 0x25, 2, 1, 1, 4, 0x20, 0,
];

const LIFE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// A fixture for fuzzing node enrolment: the CA and both sides of the exchange, for a cluster
/// `shop` with one region `west`.
pub struct FuzzCluster {
    names: CertificateNames,
    wall: SystemTime,
    keyring: Keyring,
    root: Arc<str>,
    chain: Arc<str>,
    signer: RegionAuthority,
    server: EnrolmentServer,
    client: EnrolmentClient,
    renewal: EnrolRequest,
}

impl FuzzCluster {
    pub fn new(world: &dyn World) -> Result<Self, AuthorityError> {
        let (cluster, node): (Arc<str>, Arc<str>) = ("shop".into(), "a".into());
        let wall = world.wall_time();
        let root = RootAuthority::from_key(key(&ED25519, 1)?, &cluster, wall)?;
        let signer = root.authority_of(key(&ED25519, 2)?, &cluster, "west", LIFE, wall)?;
        let authority = membership::authority::CertificateSigner::open(&cluster, &signer)?;
        let keyring = Keyring::new([1, 2, 3].map(|bits| SecretKey::new([bits; 32])));
        let store = Arc::new(
            NodeStore::open(world.disk(), None)
                .map_err(|_| AuthorityError::Unreadable("the memory"))?,
        );

        // Without a disk the store returns an error, and keeps both in memory.
        let _ = store.keep_keyring(&keyring);
        let _ = store.save_region_authority(&signer);

        let grant = JoinGrant {
            number: 7,
            authority: root.hash(),
            region: "west".into(),
            role: JoinRole::Signer,
            expires: wall + LIFE,
        };
        let token = JoinToken::issue(grant, &keyring);
        let client = EnrolmentClient::with_signing_request(
            token,
            SigningRequest::from_key(key(&ED25519, 3)?, &node)?,
            &cluster,
            &node,
        );

        let old = SigningRequest::from_key(key(&P256, 4)?, &node)?;
        let chain = authority.sign(&old.der, &node, wall)?;
        let request = client.request().signing_request.clone();
        let renewal = EnrolRequest {
            node: node.to_string(),
            region: "west".to_string(),
            chain: chain.to_string(),
            signature: rcgen::SigningKey::sign(&old.key, &request)?.into(),
            signing_request: request.into(),
            ..EnrolRequest::default()
        };
        let names = CertificateNames::Cluster {
            cluster: cluster.clone(),
        };

        Ok(Self {
            names,
            wall,
            keyring,
            root: root.pem().clone(),
            chain,
            signer,
            server: EnrolmentServer::new(cluster, store),
            client,
            renewal,
        })
    }

    /// Returns two valid enrolment requests: one with a join token, and a renewal with a
    /// certificate.
    pub fn enrol_requests(&self) -> [EnrolRequest; 2] {
        [self.client.request().to_wire(2), self.renewal.clone()]
    }

    /// Handles a node's request to join the cluster (enrolment), and returns the reply with its
    /// certificate or the refusal.
    pub fn admit(&self, request: &EnrolRequest) -> Result<EnrolReply, Refusal> {
        let request = CertificateRequest::from_wire(request)?;
        let grant = self
            .server
            .enrol(&request, |_| false, self.wall)
            .map_err(|no| no.to_wire())?;
        Ok(grant.to_wire("shop", vec!["192.0.2.1:7900".to_string()]))
    }

    /// Parses an enrolment request and encodes it again, as for forwarding. `None` if it is
    /// invalid.
    pub fn reencoded(request: &EnrolRequest) -> Option<EnrolRequest> {
        CertificateRequest::from_wire(request)
            .ok()
            .map(|parsed| parsed.to_wire(request.hops_left))
    }

    /// Handles an enrolment reply as the joining node does, which has sent its request with a join
    /// token.
    pub fn accept(&self, reply: EnrolReply) -> Result<EnrolledCredentials, EnrolError> {
        self.client
            .accept(EnrolmentGrant::from_wire(reply, "west"), self.wall)
    }

    /// The certificate of a node and its chain to the root, in PEM.
    pub fn chain(&self) -> &str {
        &self.chain
    }

    /// Returns the node's certificate chain in DER, its own certificate first and the root last.
    pub fn certificates(&self) -> Vec<Vec<u8>> {
        CertificateDer::pem_slice_iter(self.chain.as_bytes())
            .filter_map(Result::ok)
            .map(|certificate| certificate.to_vec())
            .collect()
    }

    /// Returns the node that a chain names, if it leads to the root.
    pub fn identity_of_chain(&self, chain: &str) -> Result<PeerIdentity, PeerAuthError> {
        tls::verify_chain(chain, &self.root, &self.names, self.wall).map(|(identity, _)| identity)
    }

    /// Returns the peer identity in a certificate, read once as issued by the cluster's CA and once
    /// as by an external CA.
    pub fn identities_of_certificate(
        &self,
        certificate: &[u8],
    ) -> [Result<PeerIdentity, PeerAuthError>; 2] {
        [
            self.names.identity(certificate),
            CertificateNames::External.identity(certificate),
        ]
    }

    /// Whether this chain and key are a valid CA of the region.
    pub fn can_sign(&self, chain: &str, key: &str) -> bool {
        let signer = RegionAuthority {
            chain: chain.into(),
            key: config::Secret::new(key.to_string()),
            ..self.signer.clone()
        };
        membership::authority::CertificateSigner::open("shop", &signer).is_ok()
    }

    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }
}

fn key(prefix: &[u8], bits: u8) -> Result<KeyPair, AuthorityError> {
    let mut der = prefix.to_vec();
    der.resize(
        prefix.len() + if prefix.len() == P256.len() { 31 } else { 32 },
        bits,
    );
    Ok(KeyPair::try_from(der)?)
}

/// Reads a peer's verdict on whether it has authenticated this side of the connection.
pub async fn read_verdict(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    tls::read_verdict(stream).await
}

/// Tells a peer whether this side of the connection has authenticated it.
pub async fn send_verdict(
    stream: &mut (impl AsyncWrite + Unpin),
    verified: Result<(), PeerAuthError>,
) -> io::Result<()> {
    tls::send_verdict(stream, &verified).await
}

/// Returns the status of the response to another node's admin API request. `None` if the handler
/// asks all members in turn, which it must not do for a peer.
pub async fn peer_request_status(
    node: &Arc<Node>,
    state: &AdminState,
    path: &str,
    query: &str,
) -> Option<u16> {
    let own_api = Arc::new(WatchedApi::default());
    let context = ReplyContext {
        node: node.clone(),
        own_api: own_api.clone(),
        request_id: RequestId::new(node.world.wall_time(), [0, 0]),
    };

    let response = handle_peer_request(path, query, state, node.world.now(), "fuzzed");
    let status = response.complete(&context).await.status();
    (!own_api.was_asked.load(Relaxed)).then_some(status.as_u16())
}

/// Notices a handler that asks all members, because such a handler asks its own node first.
#[derive(Default)]
struct WatchedApi {
    was_asked: AtomicBool,
}

impl AdminApiForMembers for WatchedApi {
    fn handle(
        self: Arc<Self>,
        _: String,
        _: String,
        _: RequestId,
    ) -> BoxFuture<'static, Response<Bytes>> {
        self.was_asked.store(true, Relaxed);
        Box::pin(async { Response::default() })
    }
}
