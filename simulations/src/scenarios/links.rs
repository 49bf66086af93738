//! Links between peers on the simulated network, without the rest of a node.
//!
//! Three nodes dial each other at once. Each pair must end up with one link that carries gossip in
//! both directions, and the seed must determine everything.

use crate::{
    rng::SeededRng,
    shim,
    trace::Trace,
    world::{HostNames, SimWorld},
};
use bytes::Bytes;
use cluster::{
    BoxFuture, World,
    keyring::KeyringFingerprint,
    lock,
    peer_authenticator::{InsecureAuthenticator, PeerIdentity},
    peers::{
        AskReply, AskRequest, DialTarget, EnrolReply, EnrolRequest, Frame, LinkEndReason,
        LinkRefusal, LocalPeer, PeerHandler, PeerInfo, PeerOptions, Peers, Reason, Refusal, Ring,
    },
};
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

const NODES: [&str; 3] = ["a", "b", "c"];
const PORT: u16 = 7946;
const LATENCY_MAX: Duration = Duration::from_millis(40);

/// The events at a node, in order.
#[derive(Default)]
struct EventLog(Mutex<Vec<String>>);

impl EventLog {
    fn note(&self, event: String) {
        lock(&self.0).push(event);
    }
}

impl PeerHandler for EventLog {
    fn on_frame(&self, from: &PeerInfo, frame: Frame) {
        let Frame::Gossip { ring, bytes } = frame else {
            return;
        };
        self.note(format!(
            "{} says {} to the {ring:?}",
            from.node,
            String::from_utf8_lossy(&bytes)
        ));
    }

    fn on_link_up(&self, peer: &PeerInfo) {
        self.note(format!("{} linked", peer.node));
    }

    fn region_addresses(&self, _: &str) -> Vec<SocketAddr> {
        Vec::new()
    }

    fn on_link_down(&self, peer: &PeerInfo, why: &LinkEndReason) {
        self.note(format!("{} lost: {why}", peer.node));
    }

    fn on_overload(&self) {
        self.note("a connection was rejected because of overload".into());
    }

    fn on_link_refused(&self, refused: &LinkRefusal) {
        self.note(refused.to_string());
    }

    fn ask(&self, from: &PeerIdentity, ask: AskRequest) -> BoxFuture<'_, AskReply> {
        let body = format!("{} asked for {}", from.node, ask.path);
        Box::pin(async move {
            AskReply {
                status: 200,
                content_type: "text/plain".into(),
                body: body.into(),
            }
        })
    }

    fn enrol(
        &self,
        _: Option<&PeerIdentity>,
        _: EnrolRequest,
    ) -> BoxFuture<'_, Result<EnrolReply, Refusal>> {
        Box::pin(async {
            Err(Refusal {
                reason: Reason::Unable.into(),
                side: None,
                message: "this node issues no certificates".into(),
            })
        })
    }
}

/// Pairs of dialing and dialed node.
type DialedPairs = BTreeSet<(String, String)>;

struct LinkRun {
    trace: String,
    events: Vec<Vec<String>>,
    /// The links of each node, and their round-trip times.
    links: Vec<(DialedPairs, Vec<Duration>)>,
    answers: Vec<String>,
}

fn run(seed: u64, until: Duration) -> LinkRun {
    let trace = Trace::default();
    let mut rng = SeededRng::named(seed, "links");
    let mut builder = turmoil::Builder::new();
    builder
        .epoch(std::time::SystemTime::UNIX_EPOCH + shim::EPOCH)
        .simulation_duration(2 * until)
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(LATENCY_MAX)
        .tcp_capacity(1_024)
        .rng_seed(rng.draw());

    let mut sim = builder.build();
    let addresses: Vec<SocketAddr> = NODES
        .iter()
        .map(|name| SocketAddr::new(sim.lookup(*name), PORT))
        .collect();
    let targets: Vec<DialTarget> = NODES
        .iter()
        .zip(&addresses)
        .map(|(name, address)| DialTarget {
            name: (*name).into(),
            address: *address,
        })
        .collect();

    let mut nodes = Vec::new();
    for (name, address) in NODES.into_iter().zip(addresses) {
        let world = SimWorld::new(name, seed, usize::MAX, HostNames::new(), trace.clone());
        let events = Arc::new(EventLog::default());
        let me = LocalPeer {
            cluster: "shop".into(),
            node: name.into(),
            generation: 1,
            region: "eu".into(),
            zone: "".into(),
            address,
            keyring_fingerprint: KeyringFingerprint::new([7; 32]),
            accepted_fingerprints: Vec::new(),
            build: "0".into(),
        };

        let trust = Arc::new(InsecureAuthenticator::new(name, Some("eu".into())));
        let peers = Peers::new(
            Arc::new(world.clone()),
            trust,
            me,
            Arc::clone(&events) as Arc<dyn PeerHandler>,
            PeerOptions::default(),
        );
        peers.set_targets(targets.clone());

        let answers = Arc::new(Mutex::new(Vec::new()));
        nodes.push((peers.clone(), events, Arc::clone(&answers)));
        let all_targets = targets.clone();
        sim.host(name, move || {
            let peers = peers.clone();
            let world = world.clone();
            let all_targets = all_targets.clone();
            let answers = Arc::clone(&answers);
            async move {
                let listener = world.listen(SocketAddr::from(([0, 0, 0, 0], PORT))).await?;
                let talk = async {
                    sleep(Duration::from_secs(2)).await;
                    for target in all_targets
                        .iter()
                        .filter(|target| *target.name != *peers.me().node)
                    {
                        let bytes = Bytes::from(format!("hello {}", target.name));
                        assert!(
                            peers.send_to_address(
                                target.address,
                                Frame::Gossip {
                                    ring: Ring::Region,
                                    bytes
                                }
                            ),
                            "there is a link"
                        );

                        let ask = AskRequest {
                            to: target.name.to_string(),
                            path: "/v1/members".into(),
                            query: String::new(),
                            hops_left: 1,
                        };
                        let reply = peers.ask(&target.name, ask).await.expect("it answers");
                        lock(&answers).push(String::from_utf8_lossy(&reply.body).into_owned());
                    }

                    std::future::pending().await
                };

                tokio::select! {
                    biased;
                    () = peers.serve(listener) => {}
                    () = peers.run() => {}
                    () = talk => {}
                }

                Ok(())
            }
        });
    }

    while sim.elapsed() < until {
        sim.step().expect("nothing ends early");
        shim::advance_to(sim.elapsed());
    }

    let mut events = Vec::new();
    let mut links = Vec::new();
    let mut answers = Vec::new();
    for (node, (peers, inbox, asked)) in NODES.into_iter().zip(nodes) {
        events.push(lock(&inbox.0).clone());
        let views = peers.links();
        let dialed = views.iter().map(|link| {
            let pair = (node.to_owned(), link.peer.node.to_string());
            if link.dialed_by_us {
                pair
            } else {
                (pair.1, pair.0)
            }
        });

        let ways = views.iter().filter_map(|link| link.round_trip).collect();
        links.push((dialed.collect(), ways));
        answers.extend(lock(&asked).clone());
    }

    drop(sim);

    LinkRun {
        trace: trace.take(),
        events,
        links,
        answers,
    }
}

#[test]
fn nodes_that_dial_each_other_have_one_working_link_per_pair() {
    let run = crate::run_on_new_thread(7, || run(7, Duration::from_secs(5)));
    for ((node, events), (dialed, ways)) in NODES.into_iter().zip(&run.events).zip(&run.links) {
        let others: Vec<&str> = NODES.into_iter().filter(|other| *other != node).collect();
        for other in &others {
            assert!(
                events.contains(&format!("{other} says hello {node} to the Region")),
                "{node}: {events:?}"
            );
            assert_eq!(
                events
                    .iter()
                    .filter(|event| **event == format!("{other} linked"))
                    .count(),
                1,
                "{node}: {events:?}"
            );
        }

        assert!(
            !events
                .iter()
                .any(|event| event.contains("lost") || event.contains("refused")),
            "{node}: {events:?}"
        );

        // The node with the smaller name dials first.
        let pairs = others.iter().map(|other| {
            if *other < node {
                (other.to_string(), node.to_owned())
            } else {
                (node.to_owned(), other.to_string())
            }
        });
        assert_eq!(*dialed, pairs.collect::<BTreeSet<_>>());
        assert!(
            ways.len() == 2
                && ways
                    .iter()
                    .all(|way| *way >= Duration::from_millis(2) && *way <= 2 * LATENCY_MAX),
            "{ways:?}"
        );
    }

    assert_eq!(run.answers.len(), 6);
    assert_eq!(run.answers[0], "a asked for /v1/members");
}

#[test]
fn the_seed_determines_every_byte_between_peers() {
    let trace = |seed| {
        let whole = crate::run_on_new_thread(seed, move || run(seed, Duration::from_secs(3))).trace;

        // The order in which a stopped host drops its connections does not depend on the code under
        // test.
        whole
            .split("   3000.000")
            .next()
            .unwrap_or_default()
            .to_owned()
    };

    let one = trace(1);
    let again = trace(1);
    let other = trace(2);
    assert!(one.contains("accepted from"));
    assert_eq!(one, again);
    assert_ne!(one, other);
}
