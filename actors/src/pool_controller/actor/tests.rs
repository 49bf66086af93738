use super::*;
use crate::{pool_controller::OBSERVE_INTERVAL, service::epoch};
use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

/// A pool whose state the test sets. It records what is done to it.
#[derive(Default)]
struct ScriptedPool(Mutex<PoolScript>);

#[derive(Default)]
struct PoolScript {
    seen: PoolObservation,
    warm: usize,
    /// Idle connections that the next `reap` closes.
    old: usize,
    retired_at: Option<Instant>,
    done: Vec<&'static str>,
}

impl ScriptedPool {
    fn script(&self) -> MutexGuard<'_, PoolScript> {
        self.0.lock().expect("no test panics in here")
    }

    fn did(&self, what: &'static str) {
        self.script().done.push(what);
    }

    fn take_done(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.script().done)
    }
}

impl ConnectionPool for ScriptedPool {
    fn observe(&self) -> PoolObservation {
        self.script().seen
    }

    fn policy(&self) -> PoolPolicy {
        PoolPolicy {
            max_connections: 100,
            counts_streams: true,
            max_idle: 50,
            warm: self.script().warm,
            idle: Duration::from_secs(60),
            age_max: Duration::from_secs(600),
            drain: Duration::from_secs(30),
        }
    }

    fn retired_at(&self) -> Option<Instant> {
        self.script().retired_at
    }

    fn reap(&self, _: ReapCriteria) {
        let mut script = self.script();
        let old = std::mem::take(&mut script.old);
        script.seen.open -= old;
        script.seen.idle -= old;
        drop(script);
        self.did("reap");
    }

    fn open(&self) -> BoxFuture<'static, bool> {
        self.did("open");
        Box::pin(std::future::ready(true))
    }

    fn close_all(&self) {
        self.did("close all");
    }

    fn on_drained(&self) {
        self.did("gone");
    }
}

/// A pool actor with its scripted pool.
struct PoolActorFixture {
    actor: PoolActor,
    connections: Arc<ScriptedPool>,
}

impl PoolActorFixture {
    fn new(script: PoolScript, epoch: Instant) -> Self {
        let connections = Arc::new(ScriptedPool(Mutex::new(script)));
        Self {
            actor: PoolActor::new(connections.clone(), epoch),
            connections,
        }
    }

    /// Has the actor observe the pool at `now`, with room for `room` tasks. Returns what it did.
    fn observe_at(&mut self, now: Instant, room: usize) -> Vec<&'static str> {
        self.actor.handle(
            PoolCommand::ConnectionsChanged,
            &mut ActorContext::new(now, &|| 0, room),
        );
        self.connections.take_done()
    }
}

#[test]
fn warm_connections_are_opened_at_once() {
    let epoch = epoch();
    let mut fixture = PoolActorFixture::new(
        PoolScript {
            warm: 2,
            ..PoolScript::default()
        },
        epoch,
    );
    assert_eq!(fixture.actor.deadline(), Some(epoch));
    assert_eq!(fixture.observe_at(epoch, 8), ["open", "open"]);
}

#[test]
fn old_connections_are_replaced_at_once() {
    let epoch = epoch();
    let seen = PoolObservation {
        open: 2,
        idle: 2,
        streams: 1,
        ..PoolObservation::default()
    };
    let mut fixture = PoolActorFixture::new(
        PoolScript {
            warm: 2,
            seen,
            ..PoolScript::default()
        },
        epoch,
    );
    assert_eq!(fixture.observe_at(epoch, 8), ["reap"]);

    fixture.connections.script().old = 2;
    assert_eq!(
        fixture.observe_at(epoch + OBSERVE_INTERVAL, 8),
        ["reap", "open", "open"]
    );
    assert_eq!(
        fixture.observe_at(epoch + OBSERVE_INTERVAL, 8),
        Vec::<&str>::new(),
        "two are being opened"
    );
}

#[test]
fn connections_beyond_the_task_limit_are_opened_later() {
    let epoch = epoch();
    let mut fixture = PoolActorFixture::new(
        PoolScript {
            warm: 1,
            ..PoolScript::default()
        },
        epoch,
    );
    fixture.observe_at(epoch, 0);
    assert_eq!(fixture.actor.inspect(epoch)["open_failures"], 1);
    assert_eq!(
        fixture.observe_at(epoch + Duration::from_secs(60), 8),
        ["open"]
    );
}

#[test]
fn the_drain_time_of_a_removed_endpoint_survives_a_restart() {
    let retired_at = epoch();
    let mut fixture = PoolActorFixture::new(
        PoolScript {
            retired_at: Some(retired_at),
            seen: PoolObservation {
                open: 1,
                ..PoolObservation::default()
            },
            ..PoolScript::default()
        },
        retired_at,
    );
    assert!(
        fixture
            .observe_at(retired_at + OBSERVE_INTERVAL, 8)
            .contains(&"reap")
    );

    // The drain time does not start again when the actor is restarted.
    let connections = fixture.connections;
    let mut next = PoolActorFixture {
        actor: PoolActor::new(connections.clone(), retired_at + 29 * OBSERVE_INTERVAL),
        connections,
    };
    assert!(
        !next
            .observe_at(retired_at + 29 * OBSERVE_INTERVAL, 8)
            .contains(&"close all")
    );
    assert!(
        next.observe_at(retired_at + 30 * OBSERVE_INTERVAL, 8)
            .contains(&"close all")
    );

    next.connections.script().seen.open = 0;
    assert_eq!(
        next.observe_at(retired_at + 31 * OBSERVE_INTERVAL, 8),
        ["gone"]
    );
    assert_eq!(next.actor.deadline(), None);

    next.connections.script().retired_at = None;
    next.observe_at(retired_at + 32 * OBSERVE_INTERVAL, 8);
    assert_eq!(next.actor.inspect(retired_at)["phase"], "serving");
}

#[test]
fn dead_connections_are_not_counted_again_after_a_restart() {
    let seen = PoolObservation {
        open: 10,
        idle: 10,
        lost: 100,
        ..PoolObservation::default()
    };

    let epoch = epoch();
    let mut fixture = PoolActorFixture::new(
        PoolScript {
            seen,
            ..PoolScript::default()
        },
        epoch,
    );
    fixture.observe_at(epoch, 8);
    assert_eq!(fixture.actor.inspect(epoch)["lost"], 0);
}
