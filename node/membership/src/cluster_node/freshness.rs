//! Publishes the age of this node's records, which requests compare with `stale_ok`. Asks peers for
//! the age of theirs, and stores it for the next run. `cluster::freshness` has the rule.

use super::{
    ClusterNode,
    peer_call::{Answer, Callee, Delivery, Json, PeerCall},
};
use arc_swap::ArcSwap;
use cluster::{
    freshness::{Freshness, Observation, PeerAnswer, PublishedAge, RecordAge},
    gossip::Membership as _,
    lock,
    member::{MemberState, REMEMBERED_FOR},
    offload,
    peers::AskRequest,
    replica::RecordRefusal,
};
use config::{AuthMethod, AuthProvider, GatewayConfig, format_duration};
use records::ReplicatedRecords;
use serde::{Deserialize, Serialize};
use std::{
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use telemetry::problems::{FoundProblems, ProblemKind};
use tokio::time::{sleep, timeout};

/// How long gossip may take to bring all members to a restarted node that has a link.
const MEMBERS_FOUND_WITHIN: Duration = Duration::from_secs(10);

/// How often a node whose records are in doubt asks a peer.
const ASK_INTERVAL: Duration = Duration::from_millis(500);

/// The age is stored every quarter of `stale_ok`, within these bounds. After a crash, the records
/// seem older by up to that interval.
const STORE_INTERVAL_MIN: Duration = Duration::from_secs(2);
const STORE_INTERVAL_MAX: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub(super) struct AgePage {
    age: RecordAge,
    /// The root hash of the records that have this age.
    root: u128,
    /// The name and the region of each member that the node reaches.
    live_members: Vec<(Arc<str>, Arc<str>)>,
}

pub(super) struct AgeQuery;

impl PeerCall for AgeQuery {
    const PATH: &'static str = "/record-age";
    const DELIVERY: Delivery = Delivery::Direct;

    type Reply = Json<AgePage>;

    fn query(&self) -> String {
        String::new()
    }

    fn parse(_: &AskRequest) -> Option<Self> {
        Some(Self)
    }

    async fn answer(self, at: Callee<'_>) -> Answer<Self> {
        let view = at.node.gossip.view();
        let serving = view
            .alive()
            .filter(|member| member.info.state == MemberState::Serving);

        Ok(Json(AgePage {
            age: at.node.record_age(),
            root: at.environment()?.records.root(),
            live_members: serving
                .map(|member| (member.name.clone(), member.info.region.clone()))
                .collect(),
        }))
    }
}

/// Returns the providers of API keys that set `stale_ok`, each with its value.
fn keys_with_stale_ok(gateway: &GatewayConfig) -> impl Iterator<Item = (&AuthProvider, Duration)> {
    gateway
        .providers
        .iter()
        .filter(|provider| provider.method == AuthMethod::ApiKey)
        .filter_map(|provider| Some((&**provider, provider.stale_ok?)))
}

#[derive(Default)]
pub(super) struct RecordAgeWatch {
    freshness: Mutex<Freshness>,
    /// What `freshness` has last said, for requests to read.
    published: ArcSwap<PublishedAge>,
}

impl RecordAgeWatch {
    pub(super) fn forget_inherited_losses(&self) {
        lock(&self.freshness).forget_inherited_losses();
    }
}

impl ClusterNode {
    /// Returns for how long the cluster has not confirmed this node's records. API keys that were
    /// revoked meanwhile may still be accepted here.
    pub fn region_silence(&self) -> Duration {
        self.record_age.published.load().at(self.world.now())
    }

    /// Takes the age of the records from the previous run. Call it before the node serves, once it
    /// knows whether it has the records.
    pub(super) fn restore_record_age(&self) {
        let stored = self.store.record_age(self.world.wall_time());
        let age = match stored {
            _ if self.first_sync.is_pending() => RecordAge::default(),
            Some(stored) if stored.is_cut_off() || self.earlier_peers.count() > 0 => stored,
            None if self.earlier_peers.count() > 0 => RecordAge {
                age: Some(Duration::ZERO),
                ..RecordAge::default()
            },
            _ => return,
        };

        *lock(&self.record_age.freshness) = Freshness::starting_with(age, self.world.now());
        self.update_freshness();
    }

    pub(super) fn update_freshness(&self) {
        let view = self.gossip.view();
        let (now, started) = (self.world.now(), self.earlier_peers.loaded_at());
        let was_never_linked = self.peers.counts().linked.load(Relaxed) == 0;
        let seen = Observation {
            view: &view,
            missed: self.missed_members(),
            started,
            is_meeting: self.is_linked.load(Relaxed) && now < started + MEMBERS_FOUND_WITHIN,
            has_forgotten: was_never_linked && now >= started + REMEMBERED_FOR,
            has_records: !self.first_sync.is_pending(),
            is_in_sync: self.is_in_sync(),
        };

        // Under the lock, so that an older result never replaces a newer one.
        let mut freshness = lock(&self.record_age.freshness);
        let published = freshness.update(&seen, self.world.now());
        self.record_age.published.store(Arc::new(published));
    }

    /// Takes this node's records for current: there are no others, or an operator says so. Returns
    /// whether they were in doubt.
    pub fn confirm_records(&self) -> bool {
        self.update_freshness();
        let was_in_doubt = self.awaits_confirmation();
        lock(&self.record_age.freshness).confirm();
        self.update_freshness();
        was_in_doubt
    }

    /// Whether the node may refuse API keys until a peer has confirmed its records.
    pub(super) fn awaits_confirmation(&self) -> bool {
        self.has_stale_ok_for_keys() && lock(&self.record_age.freshness).is_in_doubt()
    }

    /// Whether the node would not notice that it is cut off if it were restarted now.
    pub(super) fn awaits_saved_peers(&self) -> bool {
        self.has_stale_ok_for_keys()
            && self.has_room_for_new_peers(&self.gossip.view()) == Some(true)
    }

    fn has_stale_ok_for_keys(&self) -> bool {
        self.environment().is_some_and(|environment| {
            let snapshot = environment.snapshot.load();
            keys_with_stale_ok(&snapshot.gateway).next().is_some()
        })
    }

    fn record_age(&self) -> RecordAge {
        // The node may have been paused since the last update.
        self.update_freshness();
        lock(&self.record_age.freshness).record_age(self.world.now())
    }

    /// Asks peers for the age of their records whenever that of this node's is in doubt.
    pub(super) async fn seek_confirmation(&self, records: &Arc<ReplicatedRecords>) {
        let mut links = self.peers.changes();
        loop {
            links.borrow_and_update();
            if lock(&self.record_age.freshness).is_in_doubt()
                && !self.first_sync.is_pending()
                && let Some(peer) = self.random_linked_peer()
            {
                // The next round asks another peer.
                let _ = self.fetch_with_age(records, &peer).await;
            }

            let _ = timeout(ASK_INTERVAL, links.changed()).await;
        }
    }

    /// Fetches the records of a linked peer, and takes their age over. Returns why a record was
    /// refused, if one was.
    pub(super) async fn fetch_with_age(
        &self,
        records: &Arc<ReplicatedRecords>,
        peer: &Arc<str>,
    ) -> Result<Option<RecordRefusal>, String> {
        let asked = self.world.now();
        let reply = self.call(peer, &AgeQuery).await;
        let Json(page) = reply.map_err(|error| error.to_string())?;
        if page.root != records.root()
            && let Some(refusal) = self.fetch_missing(records, peer).await?.refusal
        {
            return Ok(Some(refusal));
        }

        self.update_freshness();
        let answer = PeerAnswer {
            peer,
            age: page.age,
            live_members: &page.live_members,
        };
        let view = self.gossip.view();
        lock(&self.record_age.freshness).take_answer(&answer, &view, asked);
        self.update_freshness();

        Ok(None)
    }

    /// Stores the age of the records regularly, and as soon as the node is cut off or no longer.
    pub(super) async fn keep_storing_record_age(&self) {
        let mut stored: Option<(Instant, RecordAge)> = None;
        loop {
            sleep(STORE_INTERVAL_MIN).await;
            let Some(stale_ok) = self.shortest_stale_ok() else {
                continue;
            };

            let interval = (stale_ok / 4).clamp(STORE_INTERVAL_MIN, STORE_INTERVAL_MAX);
            let (now, age) = (self.world.now(), self.record_age());
            if stored.is_some_and(|(at, before)| now < at + interval && before.losses == age.losses)
            {
                continue;
            }

            stored = Some((now, age));
            self.store.hold_record_age(age, self.world.wall_time());

            // A failed write is repeated with the next one.
            let store = self.store.clone();
            let _ = offload(&*self.world, move || store.flush()).await;
        }
    }

    /// Notes the age of the records for the last write of a node that stops.
    pub(super) fn hold_last_record_age(&self) {
        if self.shortest_stale_ok().is_some() {
            self.store
                .hold_record_age(self.record_age(), self.world.wall_time());
        }
    }

    fn shortest_stale_ok(&self) -> Option<Duration> {
        let snapshot = self.environment()?.snapshot.load();
        let gateway = &snapshot.gateway;
        let of_providers = gateway
            .providers
            .iter()
            .filter(|provider| provider.uses_records())
            .filter_map(|provider| provider.stale_ok);
        of_providers.chain(gateway.cache.stale_ok).min()
    }

    pub(super) fn report_stale_keys(&self, found: &mut FoundProblems) {
        // The advice would be wrong for a node that the cluster refuses, and which gets no
        // requests.
        let Some(environment) = self.environment().filter(|it| !it.status.is_refused()) else {
            return;
        };

        let freshness = lock(&self.record_age.freshness);
        let unreached = match freshness.unreached(self.world.now()) {
            Some(from) => from.to_string(),
            None => "the other members".into(),
        };
        let last_resort = if freshness.is_in_doubt() {
            "; if `shoal members` no longer lists them, run `shoal force-ready` on this node"
        } else {
            ""
        };
        drop(freshness);

        let snapshot = environment.snapshot.load();
        for (provider, stale_ok) in keys_with_stale_ok(&snapshot.gateway) {
            if self.region_silence() > stale_ok {
                let cause = format!(
                    "the node has been unable to reach {unreached} for longer than `[auth.{}] \
                     stale_ok` ({}); fix the network, or remove dead members with `shoal \
                     force-leave`{last_resort}",
                    provider.name,
                    format_duration(stale_ok)
                );
                found.add(ProblemKind::KeysStale, self.node_name(), cause);
            }
        }
    }
}
