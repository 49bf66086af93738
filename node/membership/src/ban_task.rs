//! Tells peers of bans and strikes (responses that count towards a ban), tells operators of new
//! bans, saves the bans, and removes what has expired.

use crate::cluster_node::ClusterNode;
use cluster::{
    World,
    bans::{BanSubject, subject_network, subject_text},
    log::{LogArea, LogLevel},
};
use config::format_duration;
use live::{
    bans::{Bans, FoundBan},
    current_snapshot::CurrentSnapshot,
};
use std::{net::IpAddr, path::PathBuf, sync::Arc, time::Duration};
use telemetry::{
    Telemetry,
    events::{Event, EventKind},
};
use tokio::time::sleep;

/// The minimum time between two messages about bans to a peer. Strikes (responses that count
/// towards a ban) are batched meanwhile.
const SEND_INTERVAL: Duration = Duration::from_millis(50);

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

pub struct BanTask {
    pub world: Arc<dyn World>,
    pub snapshot: Arc<CurrentSnapshot>,
    pub bans: Arc<Bans>,
    pub telemetry: Arc<Telemetry>,
    pub cluster_node: Option<Arc<ClusterNode>>,
    pub state_dir: Option<PathBuf>,
}

impl BanTask {
    pub async fn run(self) {
        match &self.state_dir {
            Some(directory) => {
                _ = tokio::join!(
                    biased; self.spread(),
                    self.bans.keep_saved(&*self.world, directory)
                )
            }
            None => self.spread().await,
        }
    }

    async fn spread(&self) {
        let mut report_at = self.world.now();
        let mut sweep_at = self.world.now();
        loop {
            let mut revisions = self.snapshot.changes();
            let now = self.world.now();
            let rules = self.snapshot.load().gateway.bans.clone();
            let is_behind = self
                .cluster_node
                .as_ref()
                .is_some_and(|cluster_node| cluster_node.send_bans(&self.bans, !rules.is_empty()));

            if now >= report_at {
                if let Some(cluster_node) = &self.cluster_node {
                    self.bans.set_members(cluster_node.member_addresses());
                }
                self.report_begun();
                report_at = now + REPORT_INTERVAL;
            }

            if now >= sweep_at {
                self.bans.keeper().sweep(&rules, now);
                self.bans.change(|_, table| table.sweep(now));
                sweep_at = now + SWEEP_INTERVAL;
            }

            sleep(SEND_INTERVAL).await;
            let is_idle = rules.is_empty() && !self.bans.is_used();
            tokio::select! {
                biased;
                () = async {}, if is_behind => {}
                () = self.bans.changed.notified() => {}
                Ok(()) = revisions.changed() => {}
                () = sleep(report_at.saturating_duration_since(self.world.now())), if !is_idle => {}
            }
        }
    }

    fn report_begun(&self) {
        let (first, count) = self.bans.change(|_, table| table.take_begun());
        let snapshot = self.snapshot.load();
        let event = |about: String, text: String| {
            self.telemetry.events.log(
                LogLevel::Info,
                LogArea::Bans,
                Event::new(
                    EventKind::Limit,
                    "banned",
                    about,
                    text,
                    self.world.wall_time(),
                ),
            );
        };

        for found in first
            .iter()
            .filter_map(|(key, ban)| snapshot.reporting.bans.judge(key, ban, self.world.now()))
        {
            event(subject_text(&found.subject), begun_text(&found));
        }

        if count > first.len() as u64 {
            event(
                "others".into(),
                format!("{} more callers were banned", count - first.len() as u64),
            );
        }
    }
}

fn begun_text(found: &FoundBan) -> String {
    let kind = if matches!(found.subject, BanSubject::Client(_)) {
        "client "
    } else {
        ""
    };

    let subject = format!("{kind}{}", subject_text(&found.subject).escape_debug());
    let Some(rule) = &found.rule else {
        return format!("{subject} was banned by an operator");
    };

    let is_private = subject_network(&found.subject).is_some_and(|network| match network.addr() {
        IpAddr::V4(address) => address.is_private() || address.is_loopback(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_unspecified(),
    });
    let hint = if is_private {
        "; if this private address is a proxy, the ban affects all callers behind it, so add it \
         to `trusted_proxies`"
    } else {
        ""
    };

    let verb = if rule.is_shadow() {
        "would have been"
    } else {
        "was"
    };
    format!(
        "{subject} {verb} banned for {} by rule `{}`{hint}",
        format_duration(rule.duration),
        rule.name
    )
}
