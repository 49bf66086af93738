//! The cluster as the admin API shows it, and its admin commands.

use super::{
    ClusterNode,
    peer_call::{ANSWER_TIMEOUT, Delivery, request},
};
use crate::member_api::{
    ClusterBackend, ForgetRequest, MemberAnswer, MemberApiReply, MemberApiRequest, MemberLocation,
};
use api::{
    NoAnswer,
    members::{
        ClusterMember, MemberLink, MemberView, MemberViews, RegionEndpoints, RegionReport,
        SeenMembers, UnseenMember,
    },
};
use cluster::{
    gossip::Membership,
    member::{
        ClusterView, ForgetScope, Member, MemberInfo, MemberLiveness, MemberSource, RegionView,
    },
    offload,
    peers::LinkStatus,
    topology,
    visibility::{Visibility, VisibilityMatrix},
};
use config::SeedAddress;
use serde::Deserialize as _;
use serde_json::{Map, Value, json};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// The API path at which a node lists the cluster members that it sees.
pub(super) const SEES_PATH: &str = "/v1/sees";

/// How one member sees each member, by name.
type Sightings = BTreeMap<String, String>;

impl ClusterBackend for ClusterNode {
    fn members(&self, now: Instant) -> Vec<ClusterMember> {
        let view = self.operator_view();
        let links: BTreeMap<Arc<str>, LinkStatus> = self
            .peers
            .links()
            .into_iter()
            .map(|link| (link.peer.node.clone(), link))
            .collect();

        let ours = view.members.get(&view.me).map(|me| &*me.info);

        view.members
            .values()
            .map(|member| cluster_member(&view, member, links.get(&member.name), ours, now))
            .collect()
    }

    fn visible_members(&self, _now: Instant) -> SeenMembers {
        let view = self.operator_view();
        let generations = view
            .alive()
            .map(|member| (member.name.to_string(), member.generation))
            .collect();
        SeenMembers {
            by: view.me.to_string(),
            sees: own_sightings(&view),
            generations,
        }
    }

    fn locate(&self, member: &str) -> Option<MemberLocation> {
        let view = self.operator_view();
        view.members.contains_key(member).then(|| {
            if *view.me == *member {
                MemberLocation::Local
            } else {
                MemberLocation::Remote
            }
        })
    }

    fn join(&self, seed: SeedAddress) {
        self.seeds.add(seed);
    }

    fn forget(&self, request: &ForgetRequest) -> Vec<String> {
        let view = self.operator_view();
        let forget = match request {
            ForgetRequest::Member(name) => ForgetScope::Member(name.as_str().into()),
            ForgetRequest::Region(region) => ForgetScope::Region(region.as_str().into()),
        };

        let meant = |member: &Member| match &forget {
            ForgetScope::Member(name) => member.name == *name,
            ForgetScope::Region(region) => member.info.region == *region,
        };

        let had_missing_peers = self.forget_missing_peers(&forget);
        if !self.gossip.forget(&forget) && !had_missing_peers {
            return Vec::new();
        }
        self.record_age.forget_inherited_losses();

        let gone: Vec<Arc<str>> = view
            .members
            .values()
            .filter(|member| meant(member) && !member.is_alive())
            .map(|member| member.name.clone())
            .collect();
        let store = self.store.clone();
        let names = gone.clone();
        let world = self.world.clone();

        // If the store cannot be written, the members are forgotten until this node restarts.
        drop(tokio::spawn(async move {
            offload(&*world, move || {
                store.forget(|peer| names.contains(&peer.name))
            })
            .await
        }));

        gone.iter().map(ToString::to_string).collect()
    }
}

fn cluster_member(
    view: &ClusterView,
    member: &Member,
    link: Option<&LinkStatus>,
    ours: Option<&MemberInfo>,
    now: Instant,
) -> ClusterMember {
    let (seen, gone) = match member.liveness {
        MemberLiveness::Alive => ("alive", None),
        MemberLiveness::Gone { since } => ("gone", Some(now.saturating_duration_since(since))),
        MemberLiveness::Left => ("left", None),
    };

    let info = &member.info;
    let told_by = match &member.source {
        MemberSource::Direct => None,
        MemberSource::Representative(name) => Some(name.to_string()),
    };

    ClusterMember {
        name: member.name.to_string(),
        is_self: member.name == view.me,
        region: info.region.to_string(),
        zone: info.zone.to_string(),
        state: info.state.name().into(),
        seen: seen.into(),
        gone_for_ms: gone.map(millis),
        generation: member.generation,
        address: info.address.to_string(),
        build: info.build.to_string(),
        protocol: [info.protocol.0, info.protocol.1],
        configuration: info.configuration.to_string(),
        configuration_differs: ours.is_some_and(|ours| {
            let is_comparable = ours.build == info.build && !info.configuration.is_empty();
            is_comparable && ours.configuration != info.configuration
        }),
        load_percent: info.load,
        representative: topology::representatives(view, &info.region).contains(&member.name),
        told_by,
        link: link.map(member_link),
    }
}

fn member_link(link: &LinkStatus) -> MemberLink {
    MemberLink {
        dialed_by_us: link.dialed_by_us,
        age_ms: millis(link.age),
        silent_for_ms: millis(link.silence),
        round_trip_ms: link.round_trip.map(|span| span.as_secs_f64() * 1_000.0),
        clock_offset_ms: link.offset_micros.map(|micros| micros as f64 / 1_000.0),
        bytes_in: link.bytes_in,
        bytes_out: link.bytes_out,
        frames_in: link.frames_in,
        frames_out: link.frames_out,
    }
}

/// The members that this node sees, as `alive` or `gone`. Members that have left are omitted.
fn own_sightings(view: &ClusterView) -> Sightings {
    let others = view
        .members
        .values()
        .filter(|member| member.liveness != MemberLiveness::Left);

    others
        .map(|member| {
            (
                member.name.to_string(),
                if member.is_alive() { "alive" } else { "gone" }.to_string(),
            )
        })
        .collect()
}

/// Parses a member's response from [`SEES_PATH`]. `None` if it is malformed or empty, since a
/// member sees at least itself.
pub(super) fn read_seen_members(page: &Value) -> Option<SeenMembers> {
    SeenMembers::deserialize(page)
        .ok()
        .filter(|seen| !seen.sees.is_empty())
}

fn visibility_name(cell: Visibility) -> &'static str {
    match cell {
        Visibility::Linked | Visibility::AliveWithoutLink => "alive",
        Visibility::Gone => "gone",
        Visibility::Unknown => "unknown",
        Visibility::Unsure => "unsure",
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

impl ClusterNode {
    /// Returns which members see each other: each member's own view, or what it has published by
    /// gossip if it does not respond.
    pub async fn visibility_matrix(&self) -> MemberViews {
        let mut views: BTreeMap<Arc<str>, Result<Sightings, String>> = BTreeMap::new();
        for MemberAnswer {
            member,
            reply: page,
            ..
        } in self.ask_all_members(SEES_PATH, "").await
        {
            let row = page.map_err(String::from).and_then(|page| {
                read_seen_members(&page)
                    .ok_or_else(|| "the member returned an invalid cluster view".to_string())
            });
            views.insert(member, row.map(|seen| seen.sees));
        }

        let view = self.operator_view();
        views.insert(view.me.clone(), Ok(own_sightings(&view)));
        member_views(&view, views)
    }

    /// Requests a path of the admin API from the other live members at once.
    pub async fn ask_all_members(&self, path: &str, query: &str) -> Vec<MemberAnswer> {
        let members = self.other_live_members().into_iter();
        futures_util::future::join_all(members.map(|member| self.ask_member(member, path, query)))
            .await
    }

    /// Requests a path of the admin API from a member. An error of that API is JSON too, and counts
    /// as an answer.
    pub async fn ask_member(&self, member: Arc<str>, path: &str, query: &str) -> MemberAnswer {
        let by = Delivery::Relayed;
        let ask = request(&member, path.into(), query.into(), by);
        let asked = self.world.wall_time();

        let page = match self.send(&member, ask, by, Some(ANSWER_TIMEOUT)).await {
            Err(error) => Err(error.into()),
            Ok(reply) if reply.status == 404 => Err(NoAnswer::OlderRelease),
            Ok(reply) => serde_json::from_slice(&reply.body)
                .map_err(|error| format!("the member returned invalid JSON: {error}").into()),
        };

        MemberAnswer {
            member,
            reply: page,
            waited: asked..self.world.wall_time(),
        }
    }

    /// Returns an error answer for each member that is gone, and so cannot be asked.
    pub fn gone_members(&self, now: Instant) -> Vec<MemberAnswer> {
        let view = self.operator_view();
        let gone = view
            .members
            .values()
            .filter_map(|member| match member.liveness {
                MemberLiveness::Gone { since } => {
                    Some((member.name.clone(), now.saturating_duration_since(since)))
                }
                MemberLiveness::Alive | MemberLiveness::Left => None,
            });

        let wall = self.world.wall_time();
        let answer = |(member, span): (Arc<str>, Duration)| MemberAnswer {
            member,
            reply: Err(NoAnswer::Other(format!(
                "the member has been unreachable for {}s",
                span.as_secs()
            ))),
            waited: wall..wall,
        };

        gone.map(answer).collect()
    }

    /// Requests an admin API path from another cluster member, directly or through other members.
    pub async fn request_from_member(&self, asked: &MemberApiRequest) -> MemberApiReply {
        let (path, query) = (asked.path.clone(), asked.query.clone());
        let ask = request(&asked.member, path, query, Delivery::Relayed);

        match self.relay(None, ask).await {
            Ok(reply) => MemberApiReply::Response {
                status: u16::try_from(reply.status).unwrap_or_default(),
                content_type: reply.content_type,
                body: reply.body,
            },
            Err(why) => MemberApiReply::Unreachable {
                why: why.to_string(),
                gone: self.gone_for(&asked.member),
            },
        }
    }

    pub(super) fn links_json(&self, _now: Instant) -> Value {
        let links = self.peers.links();
        links
            .iter()
            .map(|link| (link.peer.node.to_string(), json!(member_link(link))))
            .collect::<Map<String, Value>>()
            .into()
    }

    /// Returns the peers that this node should be linked with and is not, and why.
    pub(super) fn failed_links_json(&self) -> Value {
        self.peers
            .failed_links()
            .iter()
            .map(|unlinked| {
                json!({
                    "name": unlinked.node,
                    "address": unlinked.address.to_string(),
                    "why": unlinked.why,
                })
            })
            .collect()
    }

    pub(super) fn gossip_json(&self) -> Value {
        let view = self.gossip.view();
        let traffic = self.gossip.traffic();
        json!({
            "members": view.members.len(),
            "alive": view.alive().count(),
            "regions": view.regions.keys().collect::<Vec<_>>(),
            "representatives": topology::representatives(&view, &view.region),
            "sent": { "messages": traffic.sent_messages, "bytes": traffic.sent_bytes },
            "received": { "messages": traffic.received_messages, "bytes": traffic.received_bytes },
            "postponed": traffic.postponed,
            "dropped": traffic.dropped,
        })
    }
}

/// Builds the matrix of which members see each other, with a row for each member that has not left.
fn member_views(
    view: &ClusterView,
    mut views: BTreeMap<Arc<str>, Result<Sightings, String>>,
) -> MemberViews {
    let matrix = VisibilityMatrix::from_view(view);
    let names: Vec<&Arc<str>> = view
        .members
        .values()
        .filter(|member| member.liveness != MemberLiveness::Left)
        .map(|member| &member.name)
        .collect();

    let mut rows = Vec::new();
    let mut disagree = Vec::new();
    for by in &names {
        let gossiped = || {
            let cells = matrix.rows.get(*by)?.as_ref()?;
            let named = matrix.names.iter().zip(cells);
            let sees: Sightings = named
                .map(|(name, cell)| (name.to_string(), visibility_name(*cell).to_string()))
                .collect();
            Some(sees)
        };

        let (sees, source, why) = match views.remove(*by) {
            Some(Ok(sees)) => (Some(sees), Some("itself"), None),
            Some(Err(why)) => (gossiped(), gossiped().map(|_| "gossip"), Some(why)),
            None => (gossiped(), gossiped().map(|_| "gossip"), None),
        };

        let alive = |name: &str| view.members.get(name).is_some_and(Member::is_alive);
        for not in names.iter().filter(|name| alive(by) && alive(name)) {
            if sees
                .as_ref()
                .is_some_and(|sees| sees.get(&***not).is_none_or(|seen| seen != "alive"))
            {
                disagree.push(UnseenMember {
                    by: by.to_string(),
                    not: not.to_string(),
                });
            }
        }

        rows.push(MemberView {
            by: by.to_string(),
            told_by: source.map(String::from),
            sees,
            why,
        });
    }

    MemberViews {
        by: view.me.to_string(),
        region: view.region.to_string(),
        members: names.iter().map(ToString::to_string).collect(),
        views: rows,
        disagree,
        regions: view
            .regions
            .iter()
            .map(|(name, region)| (name.to_string(), region_report(region)))
            .collect(),
    }
}

fn region_report(region: &RegionView) -> RegionReport {
    let health = region.health.iter();
    RegionReport {
        reachable: region.reachable,
        representatives: region
            .representatives
            .iter()
            .map(ToString::to_string)
            .collect(),
        sees: region
            .reachable_regions
            .iter()
            .map(ToString::to_string)
            .collect(),
        health: health
            .map(|(service, it)| {
                (
                    service.to_string(),
                    RegionEndpoints {
                        usable: it.usable,
                        total: it.total,
                    },
                )
            })
            .collect(),
    }
}
