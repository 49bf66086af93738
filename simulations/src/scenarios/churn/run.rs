//! The simulated hosts of a run, and how nodes start and end. Each operation advances the
//! simulation until it has finished.

use super::{
    balancer::Balancer,
    files::{ADMIN_TOKEN, NODES, node_file, seed_name},
    joining::ClusterSecrets,
    ledger::{Ledger, NO_RESPONSE, Start},
    network::Network,
    operator::Record,
    plan::{DnsFault, Joining, Place, Plan},
    promises::READY_WITHIN,
};
use crate::{
    rng::SeededRng,
    scenarios::cluster::{loopback, new_simulation, plan::Latencies},
    shim,
    trace::Trace,
    world::{HostNames, SimWorld},
};
use cluster::{Disk, World as _};
use futures_util::future::LocalBoxFuture;
use lifecycle::reload::ConfigFiles;
use node::{StartOptions, start_with_options};
use std::{
    cell::{Cell, RefMut},
    collections::HashMap,
    path::Path,
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Notify, mpsc},
    task::spawn_local,
};
use turmoil::{Result, Sim};

const FILE: &str = "/etc/shoal.toml";
const TICK: Duration = Duration::from_millis(25);

/// The latencies in one direction. A round trip between regions takes 150 ms.
pub(super) const LATENCIES: Latencies = Latencies {
    near: (Duration::from_millis(1), TICK),
    far: (TICK.saturating_mul(3), TICK.saturating_mul(3)),
};

/// The length of each of the first two steps of a drain, and the time that the manual gives all
/// steps together.
const DRAIN_STEP: Duration = Duration::from_millis(500);
const STOPPED_WITHIN: Duration = Duration::from_secs(15);

pub(super) struct ChurnRun {
    seed: u64,
    pub(super) plan: Plan,
    pub(super) rng: SeededRng,
    pub(super) trace: Trace,
    pub(super) sim: Sim<'static>,
    pub(super) network: Network,
    pub(super) secrets: ClusterSecrets,
    /// How far the wall clocks of all hosts are ahead.
    skipped: Duration,
    /// The hosts of all nodes that have ever been started.
    pub(super) hosts: Vec<Host>,
    /// The nodes that run, the oldest first.
    pub(super) running: Vec<usize>,
    pub(super) balancer: Rc<Balancer>,
    /// What nodes have confirmed to the operator.
    pub(super) records: Vec<Record>,
    /// Work for the host of the callers and the operator, which reaches all nodes during every
    /// fault.
    tasks: mpsc::UnboundedSender<LocalBoxFuture<'static, ()>>,
}

#[derive(Clone)]
pub(super) struct Host {
    pub(super) place: Place,
    pub(super) world: SimWorld,
    stop: Rc<Notify>,
}

impl Host {
    async fn run(self, joining: Joining) -> Result {
        let environment = Arc::new(HashMap::from([(
            "ADMIN_TOKEN".to_owned(),
            ADMIN_TOKEN.to_owned(),
        )]));
        let files = ConfigFiles {
            path: FILE.into(),
            environment: Arc::clone(&environment),
        };
        let loaded = files.load(&self.world);
        let gateway = loaded
            .gateway
            .ok_or_else(|| format!("the file of a node has mistakes: {:?}", loaded.problems))?;

        let options = StartOptions {
            insecure_dev: joining == Joining::InsecureDev,
            environment,
            ..StartOptions::default()
        };
        let running = start_with_options(Arc::new(self.world), gateway, options).await?;
        let (ask, asked) = mpsc::channel(1);
        running.set_reload_sender(ask);

        tokio::select! {
            biased;
            () = self.stop.notified() => {}
            () = files.watch(&running, asked, |_| ()) => {}
        }

        running.drain(DRAIN_STEP, DRAIN_STEP).await;
        Ok(())
    }
}

impl ChurnRun {
    pub(super) fn new(seed: u64, plan: Plan, trace: &Trace) -> Self {
        let mut rng = SeededRng::named(seed, "churn");
        let secrets = ClusterSecrets::create(&plan, &mut rng);
        let mut sim = new_simulation(seed, TICK, LATENCIES);
        let (tasks, mut queue) = mpsc::unbounded_channel();
        sim.client("caller", async move {
            while let Some(task) = queue.recv().await {
                spawn_local(task);
            }
            Ok(())
        });

        Self {
            seed,
            plan,
            rng,
            trace: trace.clone(),
            sim,
            network: Network::default(),
            secrets,
            skipped: Duration::ZERO,
            hosts: Vec::new(),
            running: Vec::new(),
            balancer: Balancer::new(trace),
            records: Vec::new(),
            tasks,
        }
    }

    pub(super) fn ledger(&self) -> RefMut<'_, Ledger> {
        self.balancer.ledger.borrow_mut()
    }

    fn step(&mut self) -> Result {
        let stepped = self.sim.step();
        shim::advance_to(self.sim.elapsed());
        stepped.map(drop)
    }

    /// Advances the simulation until the condition holds or the deadline has passed, and returns
    /// whether it holds.
    fn step_until(
        &mut self,
        deadline: Duration,
        holds: impl Fn(&mut Self) -> bool,
    ) -> Result<bool> {
        while !holds(self) && shim::elapsed() <= deadline {
            self.step()?;
        }
        Ok(holds(self))
    }

    pub(super) fn wait_until(&mut self, time: Duration) -> Result {
        self.step_until(time, |_| false).map(drop)
    }

    pub(super) fn wait(&mut self, time: Duration) -> Result {
        self.wait_until(shim::elapsed() + time)
    }

    /// Starts a task on the callers' host.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.tasks
            .send(Box::pin(task))
            .expect("the callers' host runs until the end");
    }

    /// Runs a task on the callers' host to its end.
    pub(super) fn finish<T: 'static>(
        &mut self,
        task: impl Future<Output = T> + 'static,
    ) -> Result<T> {
        let outcome = Rc::new(Cell::new(None));
        let slot = Rc::clone(&outcome);
        self.spawn(async move { slot.set(Some(task.await)) });
        loop {
            self.step()?;
            if let Some(outcome) = outcome.take() {
                return Ok(outcome);
            }
        }
    }

    pub(super) fn any_node(&mut self) -> usize {
        *self.rng.pick(&self.running)
    }

    pub(super) fn running_in(&self, is_wanted: impl Fn(Place) -> bool) -> Vec<usize> {
        self.running
            .iter()
            .copied()
            .filter(|node| is_wanted(self.hosts[*node].place))
            .collect()
    }

    pub(super) fn running_except(&self, nodes: &[usize]) -> Vec<usize> {
        self.running
            .iter()
            .copied()
            .filter(|node| !nodes.contains(node))
            .collect()
    }

    /// Starts a node with a new name, a new address and an empty disk, without waiting for it.
    pub(super) fn start(&mut self, place: Place) -> Result<usize> {
        let (node, joining) = (self.hosts.len(), self.plan.joining);
        self.trace.line(
            "operator",
            format_args!("{} starts at {} in {place:?}", NODES[node], loopback(node)),
        );

        let neighbours = NODES
            .into_iter()
            .enumerate()
            .map(|(other, name)| (loopback(other), self.sim.lookup(name)))
            .collect();

        // What a node reads and writes is not traced, because the seed does not determine the keys
        // of TLS.
        let world = SimWorld::new(
            NODES[node],
            self.seed,
            usize::MAX,
            HostNames::new(),
            Trace::off(),
        )
        .with_neighbours(neighbours);
        world.set_clock(self.skipped.as_micros() as i64);

        let file = node_file(
            &self.plan,
            node,
            place,
            &self.secrets.provide(&world, node, place)?,
        );
        world.disk().replace(Path::new(FILE), file.as_bytes())?;

        let host = Host {
            place,
            world,
            stop: Rc::default(),
        };
        self.hosts.push(host.clone());
        self.sim
            .host(NODES[node], move || host.clone().run(joining));
        self.connect_host(node);
        self.running.push(node);
        self.publish_names();
        self.spawn(Rc::clone(&self.balancer).probe(node));

        Ok(node)
    }

    /// Moves all wall clocks ahead.
    pub(super) fn skip(&mut self, time: Duration) {
        self.skipped += time;
        self.trace.line(
            "operator",
            format_args!("day {} begins", self.skipped.as_secs() / 86_400),
        );

        for host in &self.hosts {
            host.world.set_clock(self.skipped.as_micros() as i64);
        }
    }

    /// Cuts a node's power. It keeps what it has synced.
    pub(super) fn switch_off(&mut self, node: usize) {
        self.trace
            .line("network", format_args!("{} is switched off", NODES[node]));
        self.abandon(node);
        self.allow(
            &[node],
            NO_RESPONSE,
            shim::elapsed()..shim::elapsed() + Duration::from_secs(3),
        );

        // turmoil drops the node's tasks, which may still write.
        let left = self.hosts[node].world.surviving_files(Some(&mut self.rng));
        self.sim.crash(NODES[node]);
        self.hosts[node].world.restore_disk(left);
    }

    /// Returns a copy of a node's disk.
    pub(super) fn disk_of(&self, node: usize) -> Arc<dyn Disk> {
        let copy = SimWorld::new("copy", 0, usize::MAX, HostNames::new(), Trace::off());
        copy.restore_disk(self.hosts[node].world.surviving_files(None));
        copy.disk()
    }

    pub(super) fn switch_on(&mut self, node: usize) {
        self.trace
            .line("network", format_args!("{} is switched on", NODES[node]));
        self.sim.bounce(NODES[node]);
        self.running.push(node);
        self.publish_names();
        self.spawn(Rc::clone(&self.balancer).probe(node));
    }

    /// Takes a node out of the balancer and of DNS, and leaves it running.
    pub(super) fn abandon(&mut self, node: usize) {
        self.balancer.remove(node);
        self.running.retain(|other| *other != node);
        self.publish_names();
    }

    pub(super) fn publish_names(&self) {
        for (node, host) in self.hosts.iter().enumerate() {
            let listed = |region| match self.network.dns_fault {
                None => self.running_in(|place| place.region == region),
                Some(DnsFault::OnlyItself) => vec![node],
                Some(DnsFault::NoSuchName) => Vec::new(),
            };

            let mut names = HostNames::new();
            for region in 0..self.plan.regions.len() {
                let addresses: Vec<_> = listed(region).into_iter().map(loopback).collect();
                if !addresses.is_empty() {
                    names.insert(seed_name(region), addresses);
                }
            }
            host.world.rename(names);
        }
    }

    pub(super) fn is_ready_by(&mut self, node: usize, deadline: Duration) -> Result<bool> {
        self.step_until(deadline, |run| run.balancer.ready().contains(&node))
    }

    /// Waits for nodes that can reach the others. The run cannot go on if one does not become
    /// ready.
    pub(super) fn until_ready(&mut self, nodes: &[usize]) -> Result {
        let since = shim::elapsed();
        for node in nodes {
            let is_ready = self.is_ready_by(*node, since + 2 * READY_WITHIN)?;
            self.ledger().starts.push(Start {
                node: NODES[*node],
                unready_for: shim::elapsed() - since,
            });

            if !is_ready {
                return Err(format!("the run ends without {}", NODES[*node]).into());
            }
        }

        Ok(())
    }

    /// Takes a node out of the balancer and drains it. DNS lists it until it has ended.
    pub(super) fn stop(&mut self, node: usize) -> Result {
        self.trace
            .line("operator", format_args!("{} is told to stop", NODES[node]));
        self.balancer.remove(node);
        self.hosts[node].stop.notify_one();
        if !self.step_until(shim::elapsed() + STOPPED_WITHIN, |run| {
            !run.sim.is_host_running(NODES[node])
        })? {
            return Err(
                format!("{} has not stopped within {STOPPED_WITHIN:?}", NODES[node]).into(),
            );
        }

        self.running.retain(|other| *other != node);
        self.publish_names();

        Ok(())
    }

    /// Ends nodes for good. Either their processes are killed, which closes their connections, or
    /// their machines fall silent.
    pub(super) fn kill(&mut self, nodes: &[usize]) {
        self.running = self.running_except(nodes);
        let is_silent = self.rng.one_in(2);
        for node in nodes {
            self.trace.line(
                "network",
                format_args!(
                    "{} {}",
                    NODES[*node],
                    if is_silent {
                        "loses power"
                    } else {
                        "is killed"
                    }
                ),
            );

            if is_silent {
                for other in &self.running {
                    self.sim.partition(NODES[*node], NODES[*other]);
                }
            }

            self.balancer.remove(*node);
            self.sim.crash(NODES[*node]);
        }

        self.allow(nodes, NO_RESPONSE, shim::elapsed()..Duration::MAX);
        self.allow_for_loss(&self.running, nodes, Duration::MAX);
        self.publish_names();
    }
}
