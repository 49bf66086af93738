//! Many members with gossip only: convergence times and traffic.
//!
//! All members start within three seconds and dial the same one. After a quiet phase the cluster is
//! restarted three times, one member after the other in each region, the last time without
//! goodbyes. Then all representatives of a region die at once and come back, a region is cut off
//! and returns, and new members join, each through a member of another region that is no
//! representative. Each phase is measured until every running member sees exactly the running
//! members alive, with their current generations. The table of these measurements is the trace.

use crate::{
    gossip_network::{GossipNetwork, GossipNetworkOptions},
    history::History,
    invariants::Violation,
    rng::SeededRng,
    shim,
    trace::Trace,
    world::{HostNames, SimWorld},
};
use cluster::{
    gossip::{
        Gossip, GossipEndReason, GossipIdentity, GossipRejections, GossipSender, GossipTraffic,
        Membership,
    },
    lock,
    member::{MemberInfo, MemberState},
    topology,
    visibility::VisibilityMatrix,
};
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

/// Most bytes that a node may send per second, on average over a phase.
const BYTES_PER_SECOND: u64 = 30_000;

/// Longest time until all members have noticed a change.
const CONVERGED_WITHIN: Duration = Duration::from_secs(10);

/// After this time the phase has failed.
const PATIENCE: Duration = Duration::from_secs(60);

/// Least length of a phase, and the length of the phase without changes.
const QUIET: Duration = Duration::from_secs(20);

/// Time between the goodbye and the end of a process, and from there to the start of the next one.
const GOODBYE: Duration = Duration::from_secs(1);
const DOWN: Duration = Duration::from_millis(500);

/// Time between two restarts in a region. It is shorter in large regions, so that all members are
/// restarted within [`RESTARTED_WITHIN`].
const STRIDE: Duration = Duration::from_secs(1);
const RESTARTED_WITHIN: Duration = Duration::from_secs(90);

const POLL_EVERY: Duration = Duration::from_millis(250);

/// Delay until a member knows of a new or lost link.
const LINKS_EVERY: Duration = Duration::from_millis(500);

/// The size of the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterSize {
    pub(crate) nodes: u16,
    pub(crate) regions: u8,
}

impl ClusterSize {
    /// Whether the run takes minutes of real time.
    pub(crate) fn is_large(self) -> bool {
        self.nodes > 4 * DEFAULT_SIZE.nodes
    }
}

pub(crate) const DEFAULT_SIZE: ClusterSize = ClusterSize {
    nodes: 24,
    regions: 3,
};

/// Runs the scenario on its own clock. Returns a summary and the broken invariants.
pub(super) fn run(
    seed: u64,
    size: ClusterSize,
    trace: &Trace,
    history: &History,
) -> (String, Vec<Violation>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = runtime.expect("a runtime without sockets can always be built");
    let mut cluster = GossipCluster::new(seed, size, trace.clone());
    runtime.block_on(cluster.run());

    let mut violations = std::mem::take(&mut cluster.violations);
    if let Some(panic) = history.record().panics.first() {
        violations.push(Violation::new(9, "nothing panics", panic.clone()));
    }

    let summary = format!(
        "{} nodes in {} regions, {} restarts of gossip by itself",
        size.nodes,
        size.regions,
        cluster.ended.total()
    );

    (summary, violations)
}

struct GossipCluster {
    size: ClusterSize,
    trace: Trace,
    world: Arc<SimWorld>,
    net: GossipNetwork,
    rng: SeededRng,
    slots: Vec<MemberSlot>,
    /// The member that all others dial at the beginning.
    seed: Option<SocketAddr>,
    starting: bool,
    started: Option<Instant>,
    links_announced_at: Option<Instant>,
    ended: GossipEndCounts,
    refused: GossipRejections,
    violations: Vec<Violation>,
}

/// The name of a member, and its current process.
struct MemberSlot {
    sender: GossipSender,
    zone: Arc<str>,
    process: Option<GossipProcess>,
    /// Traffic of earlier processes with this name.
    before: GossipTraffic,
}

struct GossipProcess {
    generation: u64,
    gossip: Arc<Gossip>,
    task: JoinHandle<()>,
}

/// How often gossip ended and was started again, by reason.
#[derive(Clone, Default)]
struct GossipEndCounts(Arc<std::sync::Mutex<BTreeMap<String, u64>>>);

impl GossipEndCounts {
    fn count(&self, ended: &GossipEndReason) {
        let kind = match ended {
            GossipEndReason::Stopped(why) => format!("stopped: {why}"),
            GossipEndReason::Forged => "forged".to_owned(),
            GossipEndReason::Superseded { alive, .. } => format!("superseded, alive {alive}"),
            GossipEndReason::Forgotten { .. } => "forgotten".to_owned(),
        };

        *lock(&self.0).entry(kind).or_default() += 1;
    }

    fn all(&self) -> BTreeMap<String, u64> {
        lock(&self.0).clone()
    }

    fn total(&self) -> u64 {
        self.all().values().sum()
    }
}

impl GossipCluster {
    fn new(seed: u64, size: ClusterSize, trace: Trace) -> Self {
        let options = GossipNetworkOptions {
            lost_one_in: 50,
            near: 200..=2_000,
            far: 30_000..=60_000,
        };

        let slot = |number: u16| {
            let region = number % u16::from(size.regions);
            let place = number / u16::from(size.regions);
            let [_, region] = region.to_be_bytes();
            let [high, low] = place.to_be_bytes();
            let address = SocketAddr::from(([10, region, high, low], 7400));
            let sender = GossipSender {
                node: format!("r{region}-node-{place:03}").into(),
                region: format!("r{region}").into(),
                address,
            };

            MemberSlot {
                sender,
                zone: format!("z{}", place % 3).into(),
                process: None,
                before: GossipTraffic::default(),
            }
        };

        Self {
            size,
            world: Arc::new(SimWorld::new(
                "node",
                seed,
                usize::MAX,
                HostNames::new(),
                trace.clone(),
            )),
            net: GossipNetwork::new(seed, options),
            rng: SeededRng::named(seed, "membership"),
            slots: (0..size.nodes + u16::from(size.regions))
                .map(slot)
                .collect(),
            seed: None,
            starting: true,
            started: None,
            links_announced_at: None,
            trace,
            ended: GossipEndCounts::default(),
            refused: GossipRejections::default(),
            violations: Vec::new(),
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "this is the clock of the simulation"
    )]
    async fn run(&mut self) {
        self.started = Some(Instant::now());
        let net = self.net.clone();
        let delivery = tokio::spawn(async move { net.deliver_all().await });
        self.write_line(&format!(
            "{:<28} {:>9} {:>10} {:>10} {:>10} {:>11}",
            "phase", "lasted s", "mean B/s", "p99 B/s", "most B/s", "converged s"
        ));

        let phase = self.begin_phase();
        let mut order: Vec<usize> = (0..usize::from(self.size.nodes)).collect();
        shuffle(&mut self.rng, &mut order);
        for number in order {
            self.start(number);
            self.advance(Duration::from_secs(3) / u32::from(self.size.nodes))
                .await;
        }

        (self.seed, self.starting) = (None, false);
        self.end("all start", phase, CONVERGED_WITHIN, &[]).await;

        let phase = self.begin_phase();
        self.advance(QUIET).await;
        self.end("nothing happens", phase, POLL_EVERY, &[]).await;

        for (round, with_goodbye) in [(1, true), (2, true), (3, false)] {
            let phase = self.begin_phase();
            self.restart_all(with_goodbye).await;
            let what = format!(
                "rolling restart {round}{}",
                if with_goodbye { "" } else { ", no goodbye" }
            );
            self.end(&what, phase, CONVERGED_WITHIN, &[]).await;
        }

        for region in 0..self.size.regions.min(2) {
            let phase = self.begin_phase();
            let dead = self.representatives(region);
            dead.iter().for_each(|number| self.kill(*number));
            self.end(
                &format!("representatives of r{region} die"),
                phase,
                CONVERGED_WITHIN,
                &[],
            )
            .await;

            let phase = self.begin_phase();
            dead.iter().for_each(|number| self.start(*number));
            self.end("they come back", phase, CONVERGED_WITHIN, &[])
                .await;
        }

        if self.size.regions > 1 {
            let phase = self.begin_phase();
            let regions: Vec<Arc<str>> = (0..self.size.regions)
                .map(|region| format!("r{region}").into())
                .collect();
            regions[1..]
                .iter()
                .for_each(|other| self.net.cut(&regions[0], other));
            self.end("r0 is cut off", phase, CONVERGED_WITHIN, &regions[..1])
                .await;
            self.advance(Duration::from_secs(20)).await;

            let phase = self.begin_phase();
            self.net.heal();
            self.end("r0 is back", phase, CONVERGED_WITHIN, &[]).await;
        }

        let phase = self.begin_phase();
        self.start_new_members();
        self.end("new ones join", phase, CONVERGED_WITHIN, &[])
            .await;

        self.advance(Duration::from_secs(10)).await;
        self.check_views();
        self.slots
            .iter()
            .filter_map(|slot| slot.process.as_ref())
            .for_each(|process| self.refused += process.gossip.rejections());

        let refused = self.refused;
        self.write_line(&format!(
            "refused {refused:?}, without a link {}, ended {:?}",
            self.net.without_link(),
            self.ended.all()
        ));

        if refused.unreadable + refused.oversized + refused.forged + refused.crowded_out > 0 {
            self.violations.push(Violation::new(
                103,
                "among honest members nothing is refused",
                format!("{refused:?}"),
            ));
        }

        if self.ended.total() > 0 {
            self.violations.push(Violation::new(
                104,
                "gossip does not end by itself",
                format!("{:?}", self.ended.all()),
            ));
        }

        delivery.abort();
    }

    fn write_line(&self, line: &str) {
        self.trace.line("members", line);
    }

    /// Lets simulated time pass.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the clock of the simulation"
    )]
    async fn advance(&mut self, time: Duration) {
        sleep(time).await;
        let since = *self.links_announced_at.get_or_insert_with(Instant::now);
        if since.elapsed() >= LINKS_EVERY {
            self.links_announced_at = Some(Instant::now());
            self.net.announce_links();
        }

        let started = self.started.expect("`run` has set the start");
        shim::advance_to(Instant::now().duration_since(started));
    }

    fn start(&mut self, number: usize) {
        // At the beginning all dial the same member, later a random running one.
        let living: Vec<SocketAddr> = self
            .slots
            .iter()
            .filter(|slot| slot.process.is_some())
            .map(|slot| slot.sender.address)
            .collect();
        let remembered = self.rng.draw() as usize % living.len().max(1);
        let seed = self.seed.or_else(|| living.get(remembered).copied());
        self.seed = self
            .seed
            .or(Some(self.slots[number].sender.address))
            .filter(|_| self.starting);

        let slot = &mut self.slots[number];
        let GossipSender {
            node,
            region,
            address,
        } = slot.sender.clone();

        let generation =
            u64::try_from(shim::wall().as_millis()).expect("the simulated date fits into 64 bits");
        let member_info = MemberInfo {
            region,
            zone: Arc::clone(&slot.zone),
            address,
            protocol: (1, 2),
            build: "0.1.0".into(),
            state: MemberState::Joining,
            configuration: "5d41402abc4b2a76".into(),
            load: 0,
            forget_after: cluster::member::REMEMBERED_FOR,
            is_diskless: false,
            health: BTreeMap::new(),
        };

        let me = GossipIdentity {
            cluster: "sim".into(),
            node,
            generation,
        };
        let gossip = Arc::new(Gossip::new(
            Arc::clone(&self.world) as _,
            self.net.transport(slot.sender.clone()),
            me,
            member_info.clone(),
        ));
        self.net.add_member(&slot.sender, Arc::clone(&gossip), seed);

        let runs = Arc::clone(&gossip);
        let endings = self.ended.clone();
        let task = tokio::spawn(async move {
            loop {
                let ended = runs.run().await;
                endings.count(&ended);
                if let GossipEndReason::Superseded { generation, .. }
                | GossipEndReason::Forgotten { generation } = ended
                {
                    runs.raise_generation(generation + 1);
                }

                sleep(Duration::from_millis(100)).await;
            }
        });

        let serves = Arc::clone(&gossip);
        tokio::spawn(async move {
            sleep(Duration::from_millis(500)).await;
            serves.publish(MemberInfo {
                state: MemberState::Serving,
                ..member_info
            });
        });

        slot.process = Some(GossipProcess {
            generation,
            gossip,
            task,
        });
    }

    fn kill(&mut self, number: usize) {
        let slot = &mut self.slots[number];
        self.net.remove_member(slot.sender.address);
        if let Some(process) = slot.process.take() {
            process.task.abort();
            let traffic = process.gossip.traffic();
            slot.before.sent_bytes += traffic.sent_bytes;
            slot.before.sent_messages += traffic.sent_messages;
            slot.before.dropped += traffic.dropped;
            self.refused += process.gossip.rejections();
        }
    }

    /// Restarts one member after the other in each region, in all regions at the same time.
    async fn restart_all(&mut self, with_goodbye: bool) {
        enum Act {
            Goodbye,
            Kill,
            Start,
        }

        let in_a_region = u32::from(self.size.nodes).div_ceil(u32::from(self.size.regions));
        let stride = STRIDE.min(RESTARTED_WITHIN / in_a_region);
        let mut acts: Vec<(Duration, usize, Act)> = Vec::new();
        for number in 0..usize::from(self.size.nodes) {
            let place =
                u32::try_from(number / usize::from(self.size.regions)).expect("few members");
            let at = stride * place + self.rng.millis(0..=300);
            let killed = at
                + if with_goodbye {
                    GOODBYE
                } else {
                    Duration::ZERO
                };

            if with_goodbye {
                acts.push((at, number, Act::Goodbye));
            }

            acts.push((killed, number, Act::Kill));
            acts.push((killed + DOWN, number, Act::Start));
        }

        acts.sort_by_key(|(at, number, _)| (*at, *number));
        let mut now = Duration::ZERO;
        for (at, number, act) in acts {
            self.advance(at - now).await;
            now = at;
            match act {
                Act::Goodbye => self.slots[number]
                    .process
                    .as_ref()
                    .expect("only this function stops members")
                    .gossip
                    .leave(),
                Act::Kill => self.kill(number),
                Act::Start => self.start(number),
            }
        }
    }

    /// Starts a new member in each region that knows a single member of another region.
    fn start_new_members(&mut self) {
        for region in 0..self.size.regions {
            let beyond = (region + 1) % self.size.regions;
            let representatives = self.representatives(beyond);
            let of_beyond =
                |number: &usize| *self.slots[*number].sender.region == format!("r{beyond}");
            let known = (0..usize::from(self.size.nodes))
                .rev()
                .filter(of_beyond)
                .find(|number| !representatives.contains(number));
            let known = known.map(|number| self.slots[number].sender.address);
            self.seed = known;
            self.start(usize::from(self.size.nodes) + usize::from(region));
        }
    }

    /// The representatives of a region, as its first running member sees them.
    fn representatives(&self, region: u8) -> Vec<usize> {
        let region = format!("r{region}");
        let slot = self
            .slots
            .iter()
            .find(|slot| *slot.sender.region == *region && slot.process.is_some());
        let view = slot
            .and_then(|slot| slot.process.as_ref())
            .expect("a member of the region is running")
            .gossip
            .view();
        let names = topology::representatives(&view, &region);

        // Leaves out one member if all represent the region, so that one is left to observe it.
        let living = self
            .slots
            .iter()
            .filter(|slot| *slot.sender.region == *region && slot.process.is_some())
            .count();

        let numbers = names
            .iter()
            .filter_map(|name| self.slots.iter().position(|slot| slot.sender.node == *name));
        numbers.take(living - 1).collect()
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "this is the clock of the simulation"
    )]
    fn begin_phase(&self) -> (Instant, Vec<u64>) {
        (
            Instant::now(),
            self.slots.iter().map(MemberSlot::sent).collect(),
        )
    }

    /// Waits until all members have the correct view, and writes the line of the phase.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the clock of the simulation"
    )]
    async fn end(
        &mut self,
        what: &str,
        (began, sent): (Instant, Vec<u64>),
        within: Duration,
        apart: &[Arc<str>],
    ) {
        let happened = Instant::now();
        let mut wrong_view = self.wrong_view(apart);
        while wrong_view.is_some() && happened.elapsed() < PATIENCE {
            self.advance(POLL_EVERY).await;
            wrong_view = self.wrong_view(apart);
        }

        let converged = happened.elapsed();

        // Rates over a short time are not meaningful.
        if began.elapsed() < QUIET {
            self.advance(QUIET - began.elapsed()).await;
        }

        let lasted = began.elapsed();
        let rate = |(slot, before): (&MemberSlot, &u64)| {
            ((slot.sent() - before) as f64 / lasted.as_secs_f64()) as u64
        };

        let started = self
            .slots
            .iter()
            .zip(&sent)
            .filter(|(slot, _)| slot.process.is_some() || slot.sent() > 0);
        let mut rates: Vec<u64> = started.map(rate).collect();
        rates.sort_unstable();

        let mean = rates.iter().sum::<u64>() / rates.len() as u64;
        let p99 = rates[(rates.len() - 1) * 99 / 100];
        let most = rates[rates.len() - 1];
        let lasted = lasted.as_secs_f64();
        let took = converged.as_secs_f64();
        self.write_line(&format!(
            "{what:<28} {lasted:>9.1} {mean:>10} {p99:>10} {most:>10} {took:>11.2}"
        ));
        if let Some(wrong_view) = &wrong_view {
            self.write_line(&format!("still, {wrong_view}"));
        }

        if let Some(wrong_view) =
            wrong_view.or_else(|| (converged > within).then(|| format!("it took {took:.2} s")))
        {
            self.violations.push(Violation::new(
                101,
                "everybody soon sees who is there",
                format!("{what}: {wrong_view}"),
            ));
        }

        if most > BYTES_PER_SECOND {
            let evidence = format!("{what}: {most} B/s");
            self.violations.push(Violation::new(
                102,
                "a node sends at most 30 KB/s",
                evidence,
            ));
        }
    }

    /// Describes the first wrong view, if any. Regions in `apart` see only each other, and so do
    /// the remaining ones.
    fn wrong_view(&self, apart: &[Arc<str>]) -> Option<String> {
        let side = |slot: &MemberSlot| apart.contains(&slot.sender.region);
        for slot in &self.slots {
            let Some(process) = &slot.process else {
                continue;
            };

            let view = process.gossip.view();
            let mut expected = 0;
            for other in self.slots.iter().filter(|other| side(other) == side(slot)) {
                let Some(alive) = &other.process else {
                    continue;
                };

                expected += 1;
                let seen = view.members.get(&other.sender.node);
                let right = |member: &&cluster::member::Member| {
                    member.is_alive()
                        && member.generation == alive.generation
                        && member.info.state == MemberState::Serving
                };

                if seen.filter(right).is_none() {
                    return Some(format!(
                        "{} sees {} as {seen:?}",
                        slot.sender.node, other.sender.node
                    ));
                }
            }

            let alive = view.alive().count();
            if alive != expected {
                return Some(format!(
                    "{} sees {alive} members alive where there are {expected}",
                    slot.sender.node
                ));
            }
        }

        None
    }

    /// Checks that all visibility matrices agree at the end.
    fn check_views(&mut self) {
        let mut unsound = Vec::new();
        let mut longest = 0;
        for slot in &self.slots {
            let Some(process) = &slot.process else {
                continue;
            };
            let view = process.gossip.view();
            let matrix = VisibilityMatrix::from_view(&view);
            if !matrix.agrees() || matrix.rows.values().any(Option::is_none) {
                unsound.push(Arc::clone(&slot.sender.node));
            }

            longest = longest.max(
                view.rows
                    .values()
                    .map(|row| row.text().len())
                    .max()
                    .unwrap_or(0),
            );

            let regions = view
                .regions
                .values()
                .filter(|region| region.reachable && !region.representatives.is_empty())
                .count();
            if regions != usize::from(self.size.regions) {
                unsound.push(format!("{} ({regions} regions)", slot.sender.node).into());
            }
        }

        self.write_line(&format!("longest row {longest} B"));
        if !unsound.is_empty() {
            let evidence = format!(
                "{} of {} draw another picture, {} first",
                unsound.len(),
                self.size.nodes,
                unsound[0]
            );
            self.violations.push(Violation::new(
                105,
                "in the end every matrix says that all see all",
                evidence,
            ));
        }
    }
}

impl MemberSlot {
    fn sent(&self) -> u64 {
        self.before.sent_bytes
            + self
                .process
                .as_ref()
                .map_or(0, |process| process.gossip.traffic().sent_bytes)
    }
}

fn shuffle(rng: &mut SeededRng, order: &mut [usize]) {
    for last in (1..order.len()).rev() {
        let other = rng.between(0..=last as u64);
        order.swap(last, usize::try_from(other).expect("it is below a length"));
    }
}
