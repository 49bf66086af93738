//! Three years in which the clocks skip two months at a time. Each period has short-lived keys, a
//! revocation, and one event.

mod commands;

use crate::{
    scenarios::{
        churn::{
            balancer::Balancer, files::NODES, joining::MEMBER_ZONE, plan::Place, run::ChurnRun,
        },
        client::listed,
        cluster::STATE,
    },
    shim,
};
use cluster::{
    World as _,
    store::{NodeStore, RecordStore},
};
use hyper::Method;
use serde_json::{Value, json};
use std::{
    cell::RefCell,
    path::Path,
    rc::Rc,
    time::{Duration, UNIX_EPOCH},
};
use turmoil::Result;

const PERIOD: Duration = Duration::from_secs(61 * 24 * 60 * 60);

/// The least time that is simulated of a period. Nodes read their wall clocks every ten seconds.
const PLAYED: Duration = Duration::from_secs(12);

const SHORT_LIVED: usize = 60;

/// The keys of eight periods, because expired ones are kept for 400 days, and those of three more
/// for all else. Three years bring eighteen periods.
const RECORDS_MAX: usize = 11 * SHORT_LIVED;

const IMPORTED: &str = "a key of another gateway";
const IMPORTED_SHA256: &str = "d2c8253a8a3ef380bcef285ed63188c9e24db2e9054f84dc1908e1b2cc6414bf";

#[derive(Clone, Copy, Debug)]
enum Event {
    Rotation(&'static str),
    ReplacedSigner,
    /// A node is away for a period, and misses a rotation.
    Absence,
    LockOut,
}

/// The keys whose state all nodes have had time to learn.
#[derive(Default)]
struct Keys {
    valid: Vec<String>,
    revoked: Vec<String>,
}

struct Years<'a> {
    run: &'a mut ChurnRun,
    keys: Rc<RefCell<Keys>>,
    /// A key that is used only during rotations.
    idle: String,
    /// The node that a disturbance has switched off.
    killed: Option<usize>,
}

pub(super) fn play(run: &mut ChurnRun) -> Result {
    let spare = run.start(Place {
        region: run.plan.regions.len() - 1,
        zone: 0,
    })?;
    run.until_ready(&[spare])?;
    run.command(
        0,
        Method::POST,
        "/v1/apikeys/import",
        json!({ "source": "old", "keys": [{ "sha256": IMPORTED_SHA256, "client": "old" }] }),
    )?;

    let (idle, busy, mut leaked) = (
        run.create_key(0)?.secret,
        run.create_key(0)?.secret,
        run.create_key(0)?,
    );
    run.inspect_records()?;

    let keys = Rc::new(RefCell::new(Keys {
        valid: vec![IMPORTED.into(), busy],
        revoked: Vec::new(),
    }));
    run.spawn(call(Rc::clone(&run.balancer), Rc::clone(&keys)));

    let mut years = Years {
        run,
        keys,
        idle,
        killed: None,
    };
    years.retire(spare)?;

    for year in 0..3 {
        let mut events: Vec<_> = ["pepper", "hash", "token"].map(Event::Rotation).into();

        // Without a lock-out so far, the spare can still sign itself a certificate.
        events.extend([
            Event::ReplacedSigner,
            Event::Absence,
            if year == 2 || years.run.rng.one_in(3) {
                Event::LockOut
            } else {
                Event::ReplacedSigner
            },
        ]);

        while !events.is_empty() {
            let event = events.swap_remove(years.run.rng.below(events.len()));
            let away = matches!(event, Event::Absence).then(|| years.run.any_node());
            away.inspect(|node| years.run.switch_off(*node));
            years.run.skip(PERIOD);

            // Links end with the certificates that they were opened with.
            years.run.wait(PLAYED)?;
            years.run.until_members_agree()?;

            let node = years.run.any_node();
            years.run.revoke_key(node, &leaked)?;
            let revoked = std::mem::replace(&mut leaked, years.run.create_key(node)?).secret;
            years.add_short_lived_keys(node)?;
            years.run.wait(Duration::from_secs(2))?;
            years.keys.borrow_mut().revoked.push(revoked);
            years.play(event, away, &leaked.secret)?;
            years.check_store()?;
        }

        if year == 1 {
            years.run.sim.bounce(NODES[spare]);
            years.check_stays_outside(spare)?;
        }
    }

    years.run.inspect_records()?;
    years.run.inspect_healing()
}

/// Sends a valid and a revoked key to the ready nodes in turn.
async fn call(balancer: Rc<Balancer>, keys: Rc<RefCell<Keys>>) {
    for turn in 0..usize::MAX {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let ready = balancer.ready();
        let Some(node) = ready.get(turn % ready.len().max(1)) else {
            continue;
        };

        let pick = |keys: &[String]| {
            keys.get(turn / ready.len() % keys.len().max(1))
                .cloned()
                .unwrap_or_default()
        };

        let (valid, revoked) = (pick(&keys.borrow().valid), pick(&keys.borrow().revoked));
        let answer = balancer
            .get(*node, "/key", Some(("x-api-key", &valid)))
            .await
            .answer;
        balancer.ledger.borrow_mut().answers.push(answer);

        let answer = balancer
            .get(*node, "/key", Some(("x-api-key", &revoked)))
            .await
            .answer;
        balancer
            .ledger
            .borrow_mut()
            .revoked
            .push((Duration::ZERO, answer));
    }
}

impl Years<'_> {
    fn play(&mut self, event: Event, away: Option<usize>, newest: &str) -> Result {
        self.run.trace.line("operator", format_args!("{event:?}"));
        let node = self.run.any_node();
        let place = self.run.hosts[node].place;

        match event {
            Event::Rotation(secret) => self.rotate(secret, newest),
            Event::Absence => {
                let secret = *self.run.rng.pick(&["pepper", "hash", "token"]);
                self.rotate_without(away.ok_or("no node is away")?, secret, newest)
            }
            Event::ReplacedSigner => {
                self.add(place)?;
                self.retire(node)
            }
            Event::LockOut => {
                self.lock_out(node)?;
                self.check_stays_outside(node)?;
                self.add(place)
            }
        }
    }

    fn add_short_lived_keys(&mut self, node: usize) -> Result {
        let expires = self.run.hosts[node]
            .world
            .wall_time()
            .duration_since(UNIX_EPOCH)?
            .as_millis() as u64
            + 10_000;

        let keys: Vec<_> = (0..SHORT_LIVED)
            .map(|_| {
                json!({
                    "sha256": self.run.random_digits(),
                    "client": "ci",
                    "expires": expires,
                })
            })
            .collect();

        let report = self.run.command(
            node,
            Method::POST,
            "/v1/apikeys/import",
            json!({ "source": "ci", "keys": keys }),
        )?;

        if report["keys"][0]["outcome"] == "created" {
            Ok(())
        } else {
            Err(format!("no short-lived keys: {report}").into())
        }
    }

    fn add(&mut self, place: Place) -> Result {
        let signer = self
            .run
            .running_in(|it| it.region == place.region && it.zone != MEMBER_ZONE)[0];
        let store = NodeStore::open_shared(self.run.disk_of(signer), Some(Path::new(STATE)))?;
        self.run.secrets.follow(&store, place.region)?;
        let node = self.run.start(place)?;
        self.disturb(&[node])?;
        self.recover()
    }

    fn retire(&mut self, node: usize) -> Result {
        self.run.switch_off(node);
        self.run.until_members_agree()?;
        for other in self.run.running.clone() {
            self.run.ask(
                other,
                Method::POST,
                "/v1/members/forget",
                json!({ "name": NODES[node] }),
            )?;
        }

        self.run.wait(Duration::from_secs(1))
    }

    /// Checks that a running node gets no link and is not ready, and that it brings no key back.
    /// Then ends it.
    fn check_stays_outside(&mut self, node: usize) -> Result {
        self.run.wait(PLAYED)?;
        let members = self
            .run
            .command(node, Method::GET, "/v1/members", Value::Null)?;
        let has_link = listed(&members)?
            .iter()
            .any(|member| !member["link"].is_null());

        let is_ready = self.run.ask(node, Method::GET, "/readyz", Value::Null)?.0 == 200;
        if has_link || is_ready {
            return Err(format!(
                "at {:?}, {} is linked: {has_link}, and ready: {is_ready}",
                shim::elapsed(),
                NODES[node]
            )
            .into());
        }

        self.run.switch_off(node);
        Ok(())
    }

    fn check_store(&mut self) -> Result {
        let (node, mut count) = (self.run.any_node(), 0);
        RecordStore::read_shared(self.run.disk_of(node), Path::new(STATE), |_| count += 1)?;
        self.run.trace.line(
            "operator",
            format_args!("{} stores {count} records", NODES[node]),
        );

        if count <= RECORDS_MAX {
            Ok(())
        } else {
            Err(format!(
                "{} stores {count} records at {:?}",
                NODES[node],
                shim::elapsed()
            )
            .into())
        }
    }
}
