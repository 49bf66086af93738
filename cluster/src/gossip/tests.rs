use super::*;
use crate::{
    BoxFuture, BoxStream, Disk, Listener,
    dns::{DnsQuery, DnsResponse},
    member::MemberLiveness,
    visibility::VisibilityMatrix,
};
use std::{
    collections::BTreeSet,
    io,
    time::{Instant, SystemTime},
};
use tokio::{task::JoinHandle, time};

/// A test implementation of `World` that has a clock but no network or disk.
struct Still(AtomicU64);

impl World for Still {
    #[expect(clippy::disallowed_methods, reason = "a test turns this clock")]
    fn now(&self) -> Instant {
        time::Instant::now().into_std()
    }

    fn wall_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn random_u64(&self) -> u64 {
        self.0.fetch_add(1, Relaxed)
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        unreachable!("gossip opens nothing")
    }

    fn connect(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        unreachable!("gossip opens nothing")
    }

    fn lookup<'a>(&'a self, _: &'a [SocketAddr], _: &'a DnsQuery) -> BoxFuture<'a, DnsResponse> {
        unreachable!("gossip asks for no names")
    }

    fn offload(&self, _: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        unreachable!("gossip does not block")
    }

    fn disk(&self) -> Arc<dyn Disk> {
        unreachable!("gossip remembers nothing")
    }
}

/// A network in which members reach each other at once, unless the connection is cut.
#[derive(Default)]
struct Plane {
    members: Mutex<BTreeMap<SocketAddr, (GossipSender, Arc<Gossip>)>>,
    cut: Mutex<BTreeSet<(Arc<str>, Arc<str>)>>,
}

struct End {
    plane: Arc<Plane>,
    sender: GossipSender,
}

impl GossipTransport for End {
    fn send(&self, to: GossipDestination, ring: RingScope, bytes: Bytes) {
        let members = lock(&self.plane.members);
        let cut = lock(&self.plane.cut);
        let reaches = |(other, _): &&(GossipSender, Arc<Gossip>)| {
            !cut.contains(&(Arc::clone(&self.sender.node), Arc::clone(&other.node)))
        };

        let fits = |(other, _): &&(GossipSender, Arc<Gossip>)| {
            (other.region == self.sender.region) == (ring == RingScope::Region)
        };

        let receiver = match to {
            GossipDestination::Member(address) => members.get(&address).filter(reaches),
            GossipDestination::Anyone => members
                .values()
                .filter(|(other, _)| other.node != self.sender.node)
                .filter(fits)
                .find(reaches),
        };

        if members.contains_key(&self.sender.address)
            && let Some((_, gossip)) = receiver
        {
            gossip.receive(&self.sender, ring, bytes);
        }
    }
}

struct Node {
    sender: GossipSender,
    gossip: Arc<Gossip>,
    run: JoinHandle<GossipEndReason>,
    plane: Arc<Plane>,
}

fn sender(name: &str, port: u16) -> GossipSender {
    let region = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    GossipSender {
        node: name.into(),
        region: region.into(),
        address: ([10, 0, 0, 1], port).into(),
    }
}

/// Starts a node. The letters in its name are its region.
fn start(plane: &Arc<Plane>, name: &str, generation: u64) -> Node {
    let port = name.bytes().fold(7, |port: u16, byte| {
        port.wrapping_mul(31).wrapping_add(u16::from(byte))
    });
    start_at(plane, sender(name, port), generation)
}

fn start_at(plane: &Arc<Plane>, sender: GossipSender, generation: u64) -> Node {
    let info = MemberInfo {
        region: Arc::clone(&sender.region),
        zone: "z".into(),
        address: sender.address,
        protocol: (1, 1),
        build: "1".into(),
        state: MemberState::Serving,
        configuration: "c".into(),
        load: 0,
        forget_after: crate::member::REMEMBERED_FOR,
        is_diskless: false,
        health: BTreeMap::new(),
    };

    let me = GossipIdentity {
        cluster: "test".into(),
        node: Arc::clone(&sender.node),
        generation,
    };

    let end = End {
        plane: Arc::clone(plane),
        sender: sender.clone(),
    };
    let gossip = Arc::new(Gossip::new(
        Arc::new(Still(AtomicU64::new(0))),
        Arc::new(end),
        me,
        info,
    ));
    lock(&plane.members).insert(sender.address, (sender.clone(), Arc::clone(&gossip)));

    let mut node = Node {
        sender,
        run: tokio::spawn(pending()),
        gossip,
        plane: Arc::clone(plane),
    };
    node.run_again();
    node
}

impl Node {
    fn run_again(&mut self) {
        let gossip = Arc::clone(&self.gossip);
        self.run = tokio::spawn(async move { gossip.run().await });
    }

    fn kill(self) {
        lock(&self.plane.members).remove(&self.sender.address);
        self.run.abort();
    }

    /// Members of this node's view: `name+` is alive, `name-` is gone, `name!` has left.
    fn sees(&self) -> String {
        let view = self.gossip.view();
        let one = |member: &crate::member::Member| match member.liveness {
            MemberLiveness::Alive => format!("{}+", member.name),
            MemberLiveness::Gone { .. } => format!("{}-", member.name),
            MemberLiveness::Left => format!("{}!", member.name),
        };
        view.members.values().map(one).collect::<Vec<_>>().join(" ")
    }
}

/// Waits until all nodes have this view, for at most `seconds`. Returns how long it took.
#[expect(clippy::disallowed_methods, reason = "a test turns this clock")]
async fn until(nodes: &[&Node], expected: &str, seconds: u64) -> Duration {
    let began = time::Instant::now();
    while nodes.iter().any(|node| node.sees() != expected) {
        let all: Vec<String> = nodes
            .iter()
            .map(|node| format!("{}: {}", node.sender.node, node.sees()))
            .collect();
        assert!(
            began.elapsed() < Duration::from_secs(seconds),
            "after {seconds} s not all see {expected}:\n{}",
            all.join("\n")
        );

        sleep(Duration::from_millis(50)).await;
    }

    began.elapsed()
}

/// Starts five nodes in two regions, and waits until they see each other.
async fn five(plane: &Arc<Plane>) -> [Node; 5] {
    let nodes = ["eu1", "eu2", "eu3", "us1", "us2"].map(|name| start(plane, name, 1));
    until(&nodes.each_ref(), "eu1+ eu2+ eu3+ us1+ us2+", 10).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn five_nodes_in_two_regions_see_each_other_within_ten_seconds() {
    let plane = Arc::default();
    let nodes = five(&plane).await;
    sleep(Duration::from_secs(10)).await;

    for node in &nodes {
        let view = node.gossip.view();
        assert!(VisibilityMatrix::from_view(&view).agrees());
        assert!(
            VisibilityMatrix::from_view(&view)
                .rows
                .values()
                .all(Option::is_some),
            "all rows are published"
        );

        let other = if &*view.region == "eu" { "us" } else { "eu" };
        assert!(view.regions[other].reachable_regions.contains(&view.region));
        assert_eq!(
            node.gossip.rejections(),
            GossipRejections {
                left_out: node.gossip.rejections().left_out,
                ..GossipRejections::default()
            }
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_dies_is_gone_for_all_well_within_ten_seconds_and_comes_back() {
    let plane = Arc::default();
    let [eu1, eu2, eu3, us1, us2] = five(&plane).await;
    sleep(Duration::from_secs(20)).await;
    eu2.kill();

    let took = until(&[&eu1, &eu3, &us1, &us2], "eu1+ eu2- eu3+ us1+ us2+", 8).await;
    assert!(
        took > Duration::from_secs(1),
        "one lost message is not a death: {took:?}"
    );

    us2.kill();
    until(&[&eu1, &eu3, &us1], "eu1+ eu2- eu3+ us1+ us2-", 8).await;
    let [eu2, us2] = ["eu2", "us2"].map(|name| start(&plane, name, 2));
    until(
        &[&eu1, &eu2, &eu3, &us1, &us2],
        "eu1+ eu2+ eu3+ us1+ us2+",
        8,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn all_members_learn_within_seconds_that_a_node_leaves() {
    let plane = Arc::default();
    let [eu1, eu2, eu3, us1, us2] = five(&plane).await;
    eu2.gossip.leave();
    until(&[&eu1, &eu3], "eu1+ eu2! eu3+ us1+ us2+", 2).await;
    until(&[&us1, &us2], "eu1+ eu2! eu3+ us1+ us2+", 3).await;
    eu2.kill();
    sleep(Duration::from_secs(60)).await;
    until(&[&eu1, &eu3, &us1, &us2], "eu1+ eu3+ us1+ us2+", 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_learns_at_once_that_a_linked_peer_leaves() {
    let plane = Arc::default();
    let [eu1, ..] = five(&plane).await;
    eu1.gossip.peer_left(&"eu2".into(), 1);
    eu1.gossip.peer_left(&"us1".into(), 1);
    eu1.gossip.peer_left(&"us2".into(), 0);
    until(&[&eu1], "eu1+ eu2! eu3+ us1! us2+", 1).await;
}

#[tokio::test(start_paused = true)]
async fn partitioned_regions_are_gone_to_each_other_and_reconnect() {
    let plane: Arc<Plane> = Arc::default();
    let [eu1, eu2, eu3, us1, us2] = five(&plane).await;
    for eu in [&eu1, &eu2, &eu3] {
        for us in [&us1, &us2] {
            let pair = (Arc::clone(&eu.sender.node), Arc::clone(&us.sender.node));
            lock(&plane.cut).extend([(Arc::clone(&pair.1), Arc::clone(&pair.0)), pair]);
        }
    }

    until(&[&eu1, &eu2, &eu3], "eu1+ eu2+ eu3+ us1- us2-", 8).await;
    until(&[&us1, &us2], "eu1- eu2- eu3- us1+ us2+", 8).await;

    // Longer than chitchat keeps dead members.
    sleep(Duration::from_secs(6 * 60)).await;
    until(&[&eu1, &eu2, &eu3], "eu1+ eu2+ eu3+ us1- us2-", 1).await;
    lock(&plane.cut).clear();
    until(
        &[&eu1, &eu2, &eu3, &us1, &us2],
        "eu1+ eu2+ eu3+ us1+ us2+",
        10,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_others_reach_stays_alive_without_a_direct_connection() {
    let plane: Arc<Plane> = Arc::default();
    let nodes = five(&plane).await;
    lock(&plane.cut).extend([
        ("eu1".into(), "eu2".into()),
        ("eu2".into(), "eu1".into()),
        ("eu3".into(), "us1".into()),
    ]);

    nodes[0].gossip.set_linked_peers(
        [("eu3", "eu"), ("us1", "us"), ("us2", "us")]
            .map(|(name, region)| (name.into(), region.into()))
            .into(),
    );
    sleep(Duration::from_secs(60)).await;
    until(&nodes.each_ref(), "eu1+ eu2+ eu3+ us1+ us2+", 1).await;

    // The matrix shows that `eu1` considers `eu2` alive but has no link to it.
    let matrix = VisibilityMatrix::from_view(&nodes[2].gossip.view());
    let row = matrix.rows["eu1"].as_ref().expect("it has told its row");
    assert_eq!(
        row[..],
        [
            crate::visibility::Visibility::Linked,
            crate::visibility::Visibility::AliveWithoutLink,
            crate::visibility::Visibility::Linked
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn a_member_forgotten_on_one_node_is_forgotten_on_all() {
    let plane = Arc::default();
    let [eu1, eu2, eu3, us1, us2] = five(&plane).await;
    eu2.kill();
    until(&[&eu1, &eu3, &us1, &us2], "eu1+ eu2- eu3+ us1+ us2+", 8).await;
    assert!(us2.gossip.forget(&ForgetScope::Member("eu2".into())));

    until(&[&eu1, &eu3, &us1, &us2], "eu1+ eu3+ us1+ us2+", 5).await;
    sleep(Duration::from_secs(120)).await;
    let eu2 = start(&plane, "eu2", 2);
    until(
        &[&eu1, &eu2, &eu3, &us1, &us2],
        "eu1+ eu2+ eu3+ us1+ us2+",
        8,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_whole_region_can_be_forgotten() {
    let plane = Arc::default();
    let [eu1, eu2, eu3, us1, us2] = five(&plane).await;
    us1.kill();
    us2.kill();
    until(&[&eu1, &eu2, &eu3], "eu1+ eu2+ eu3+ us1- us2-", 8).await;
    assert!(eu1.gossip.forget(&ForgetScope::Region("us".into())));
    until(&[&eu1, &eu2, &eu3], "eu1+ eu2+ eu3+", 5).await;
}

/// Makes each of these nodes publish a `forget_after` of one minute: peers remove it that long
/// after it stops responding.
async fn forget_after_a_minute(nodes: &[Node]) {
    for node in nodes {
        let info = node.gossip.view().members[&node.sender.node]
            .info
            .as_ref()
            .clone();
        node.gossip.publish(MemberInfo {
            forget_after: Duration::from_secs(60),
            ..info
        });
    }

    sleep(Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn all_regions_forget_a_dead_member_when_it_has_asked_for_it() {
    let plane = Arc::default();
    let nodes = five(&plane).await;
    forget_after_a_minute(&nodes).await;

    let [eu1, eu2, eu3, us1, us2] = nodes;
    eu2.kill();
    until(&[&eu1, &eu3, &us1, &us2], "eu1+ eu2- eu3+ us1+ us2+", 8).await;
    sleep(Duration::from_secs(50)).await;
    until(&[&eu1, &eu3, &us1, &us2], "eu1+ eu2- eu3+ us1+ us2+", 0).await;
    until(&[&eu1, &eu3, &us1, &us2], "eu1+ eu3+ us1+ us2+", 20).await;

    for _ in 0..200 {
        until(&[&eu1, &eu3, &us1, &us2], "eu1+ eu3+ us1+ us2+", 0).await;
        sleep(Duration::from_secs(1)).await;
    }

    let eu2 = start(&plane, "eu2", 2);
    until(
        &[&eu1, &eu2, &eu3, &us1, &us2],
        "eu1+ eu2+ eu3+ us1+ us2+",
        8,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_region_that_is_cut_off_and_a_last_member_are_remembered_all_the_same() {
    let plane: Arc<Plane> = Arc::default();
    let nodes = five(&plane).await;
    forget_after_a_minute(&nodes).await;

    let [eu1, eu2, eu3, us1, us2] = nodes;
    for eu in [&eu1, &eu2, &eu3] {
        for us in [&us1, &us2] {
            let pair = (Arc::clone(&eu.sender.node), Arc::clone(&us.sender.node));
            lock(&plane.cut).extend([(Arc::clone(&pair.1), Arc::clone(&pair.0)), pair]);
        }
    }

    sleep(Duration::from_secs(3 * 60)).await;
    until(&[&eu1, &eu2, &eu3], "eu1+ eu2+ eu3+ us1- us2-", 1).await;
    until(&[&us1, &us2], "eu1- eu2- eu3- us1+ us2+", 1).await;
    lock(&plane.cut).clear();
    until(
        &[&eu1, &eu2, &eu3, &us1, &us2],
        "eu1+ eu2+ eu3+ us1+ us2+",
        10,
    )
    .await;

    us2.kill();
    sleep(Duration::from_secs(3 * 60)).await;
    until(&[&eu1, &eu2, &eu3, &us1], "eu1+ eu2+ eu3+ us1+ us2-", 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_live_node_that_is_forgotten_comes_back_with_a_new_generation() {
    let plane = Arc::default();
    let [eu1, mut eu2, eu3, us1, us2] = five(&plane).await;
    assert!(eu1.gossip.forget(&ForgetScope::Member("eu2".into())));

    let ended = (&mut eu2.run).await.expect("it does not panic");
    assert_eq!(ended, GossipEndReason::Forgotten { generation: 1 });

    eu2.gossip.raise_generation(2);
    eu2.run_again();
    until(
        &[&eu1, &eu2, &eu3, &us1, &us2],
        "eu1+ eu2+ eu3+ us1+ us2+",
        8,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn of_two_processes_with_one_name_the_older_stops() {
    let plane = Arc::default();
    let [eu1, mut eu2, eu3, us1, us2] = five(&plane).await;
    let newer = start_at(&plane, sender("eu2", 1), 5);
    let ended = (&mut eu2.run).await.expect("it does not panic");
    assert_eq!(
        ended,
        GossipEndReason::Superseded {
            generation: 5,
            alive: true
        }
    );

    until(
        &[&eu1, &eu3, &us1, &us2, &newer],
        "eu1+ eu2+ eu3+ us1+ us2+",
        8,
    )
    .await;
    assert_eq!(eu1.gossip.view().members["eu2"].generation, 5);
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_clock_was_set_back_learns_its_last_generation() {
    let plane = Arc::default();
    let [eu1, eu2, ..] = five(&plane).await;
    eu2.kill();
    until(&[&eu1], "eu1+ eu2- eu3+ us1+ us2+", 8).await;

    let mut eu2 = start(&plane, "eu2", 0);
    let ended = (&mut eu2.run).await.expect("it does not panic");
    assert_eq!(
        ended,
        GossipEndReason::Superseded {
            generation: 1,
            alive: false
        }
    );

    eu2.gossip.raise_generation(2);
    eu2.run_again();
    until(&[&eu1, &eu2], "eu1+ eu2+ eu3+ us1+ us2+", 8).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_recovers_from_forged_claims_with_a_new_incarnation() {
    let plane = Arc::default();
    let [eu1, mut eu2, eu3, us1, us2] = five(&plane).await;

    // A member claims a later heartbeat of eu2 than there ever was. Other members would ignore the
    // true heartbeats from now on.
    let id = IncarnationId {
        name: "eu2".into(),
        incarnation: 1 << ENTRY_COUNT_BITS,
        address: eu2.sender.address,
    };
    let lie = chitchat_format::DigestEntry {
        id,
        heartbeat: 1 << 40,
        collected: 0,
        version: 1 << 40,
    };
    let message = packing::PackedMessage {
        kind: chitchat_format::MessageKind::Syn,
        ring_hash: packing::ring_hash("test/eu"),
        full: vec![lie],
        short: Vec::new(),
        delta: &[],
    };

    for node in [&eu1, &eu2, &eu3] {
        node.gossip
            .receive(&eu3.sender, RingScope::Region, message.bytes().into());
    }

    assert_eq!(
        (&mut eu2.run).await.expect("it does not panic"),
        GossipEndReason::Forged
    );

    eu2.run_again();
    sleep(Duration::from_secs(1)).await;
    until(&[&eu2], "eu1+ eu2+ eu3+ us1+ us2+", 0).await;
    sleep(Duration::from_secs(10)).await;
    until(
        &[&eu1, &eu2, &eu3, &us1, &us2],
        "eu1+ eu2+ eu3+ us1+ us2+",
        1,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn members_of_other_regions_are_ignored_in_the_region_ring() {
    let plane = Arc::default();
    let [eu1, _, _, us1, _] = five(&plane).await;
    let before = eu1.gossip.traffic().wrong_region;
    eu1.gossip.receive(
        &us1.sender,
        RingScope::Region,
        Bytes::from_static(b"anything"),
    );

    assert_eq!(eu1.gossip.traffic().wrong_region, before + 1);
    assert_eq!(
        eu1.gossip.rejections().unreadable,
        0,
        "it has not even been looked at"
    );
}

#[tokio::test(start_paused = true)]
async fn no_bytes_of_a_peer_end_the_gossip() {
    let plane = Arc::default();
    let nodes = five(&plane).await;
    let mut number = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        number ^= number << 13;
        number ^= number >> 7;
        number ^= number << 17;
        number
    };

    for round in 0..3_000 {
        let length = next() as usize % 90;
        let mut bytes: Vec<u8> = (0..length).map(|_| next() as u8).collect();
        if round % 2 == 0 {
            let head = [
                &[1, (next() % 3) as u8][..],
                &packing::ring_hash("test/eu").to_le_bytes(),
                &[0, 0],
            ]
            .concat();
            bytes.splice(..0, head);
        }

        nodes[0]
            .gossip
            .receive(&nodes[1].sender, RingScope::Region, bytes.into());
        if round % 100 == 0 {
            sleep(Duration::from_millis(10)).await;
        }
    }

    sleep(Duration::from_secs(5)).await;
    assert!(!nodes[0].run.is_finished());
    assert!(nodes[0].gossip.rejections().unreadable > 0);
    until(&nodes.each_ref(), "eu1+ eu2+ eu3+ us1+ us2+", 1).await;
}

/// A transport that panics.
struct Broken;

impl GossipTransport for Broken {
    fn send(&self, _: GossipDestination, _: RingScope, _: Bytes) {
        panic!("the wire panics");
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_inside_the_gossip_ends_it_and_it_can_be_run_again() {
    let info = five(&Arc::default()).await[0].gossip.view().members["eu1"]
        .info
        .as_ref()
        .clone();

    let me = GossipIdentity {
        cluster: "test".into(),
        node: "eu1".into(),
        generation: 1,
    };
    let gossip = Gossip::new(
        Arc::new(Still(AtomicU64::new(0))),
        Arc::new(Broken),
        me,
        info,
    );

    for _ in 0..2 {
        assert!(
            matches!(gossip.run().await, GossipEndReason::Stopped(why) if why.contains("panicked"))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_is_dropped_and_counted() {
    let plane = Arc::default();
    let [eu1, eu2, ..] = five(&plane).await;
    for _ in 0..1_000 {
        eu1.gossip
            .receive(&eu2.sender, RingScope::Region, Bytes::from_static(b"x"));
    }

    assert!(eu1.gossip.traffic().dropped > 700);
    sleep(Duration::from_secs(10)).await;
    until(&[&eu1], "eu1+ eu2+ eu3+ us1+ us2+", 1).await;
}

#[tokio::test(start_paused = true)]
async fn the_health_summary_of_a_region_reaches_the_other_region() {
    let plane = Arc::default();
    let nodes = five(&plane).await;
    for (node, usable) in nodes[..3].iter().zip([2, 2, 0]) {
        let info = node.gossip.view().members[&node.sender.node]
            .info
            .as_ref()
            .clone();

        let health = BTreeMap::from([(
            Arc::from("shop"),
            crate::health::ServiceHealth { usable, total: 2 },
        )]);
        node.gossip.publish(MemberInfo { health, ..info });
    }

    sleep(Duration::from_secs(10)).await;
    for node in &nodes {
        let view = node.gossip.view();
        assert_eq!(
            view.regions["eu"].health["shop"].usable, 2,
            "{}",
            node.sender.node
        );
    }

    let view = nodes[3].gossip.view();
    assert_eq!(crate::health::failover_regions(&view, "shop").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn every_member_learns_whether_any_has_a_disk() {
    let plane = Arc::default();
    let nodes = five(&plane).await;
    let publish = |node: &Node, is_diskless| {
        let info = MemberInfo::clone(&node.gossip.view().members[&node.sender.node].info);
        node.gossip.publish(MemberInfo {
            is_diskless,
            ..info
        });
    };

    for with_disk in [None, Some(2), None, Some(4)] {
        for (at, node) in nodes.iter().enumerate() {
            publish(node, with_disk != Some(at));
        }

        sleep(Duration::from_secs(10)).await;
        let verdicts = nodes.each_ref().map(|it| it.gossip.view().is_diskless());
        assert_eq!(verdicts, [with_disk.is_none(); 5], "{with_disk:?}");
    }
}
