//! Admin API handlers for the response cache: its contents and statistics by route, and purges.

use crate::{
    analysis::member_answers::read_answers,
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use api::cache::PURGED_MAX;
use api::{
    SilentMember,
    cache::{
        CacheState, ClusterCacheReport, MemberCacheState, NodeCacheReport, PurgeOrder, PurgeReport,
        RouteCacheReport,
    },
};
use cache::{
    outcome::CacheResult,
    store::Item,
    tags::{self, Tag},
};
use cluster::{member::MemberLiveness, purges::Purge};
use config::{AdminRole, GatewayConfig, ListenerConfig, RegionTier, Route, RoutingRequest};
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, Method};
use membership::member_api::MemberAnswer;
use protocol::request_target;
use records::audit::AuditChanges;
use serde::{Deserialize, de::IgnoredAny};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use strum::VariantNames;
use telemetry::metrics::{CACHE_NOT_STORED, CACHE_REQUESTS};

/// How many members are asked at once to confirm a cache purge.
const ASKED_AT_ONCE: usize = 32;

/// A validated request to purge cached responses, which has yet to be carried out.
#[derive(Clone, Debug)]
pub(crate) struct PendingPurge {
    purges: Vec<Purge>,
}

/// The only field of a route's JSON description that a cache purge needs: whether the route has a
/// cache.
#[derive(Deserialize)]
struct DescribedRoute {
    cache: Option<IgnoredAny>,
}

impl AdminRequest<'_> {
    pub(crate) fn cache(self) -> AdminResult<NodeCacheReport> {
        self.query.expect_empty()?;
        Ok(Reply::json(&node_report(self.node)))
    }

    pub(crate) fn cluster_cache(self) -> AdminResult<ClusterCacheReport> {
        self.query.expect_empty()?;
        Ok(Reply::for_all_members("/v1/cache", String::new(), merge))
    }

    pub(crate) fn purge(self) -> AdminResult<PurgeReport> {
        self.query.expect_empty()?;
        let invalid = |detail: String| AdminError::InvalidBody { detail };
        let gateway = self.gateway();
        let cached = || {
            let of_lookups = gateway.lookups.iter().map(|lookup| &lookup.route);
            gateway
                .routes
                .iter()
                .chain(of_lookups)
                .filter(|route| route.has_cache())
        };

        let own = || cached().filter(|route| self.operator.may_operate(&route.place));
        let is_for_all = self.operator.has(AdminRole::Operator);
        if !is_for_all && own().next().is_none() {
            return Err(self.operator.lacks_operator_role());
        }

        let order: PurgeOrder = self.body()?;
        let count =
            order.tags.len() + order.urls.len() + order.routes.len() + usize::from(order.all);
        if !(1..=PURGED_MAX).contains(&count) {
            return Err(invalid(format!(
                "specify 1 to {PURGED_MAX} entries across `tags`, `urls` and `routes`, or set `all`"
            )));
        }

        let (all, documents): (Vec<Tag>, BTreeSet<Option<&str>>) = match is_for_all {
            true => (vec![Tag::ALL], [None].into()),
            false => own()
                .map(|route| (Tag::route(route.id.as_str()), route.place.document()))
                .unzip(),
        };

        let mut tags = if order.all { all } else { Vec::new() };
        for tag in &order.tags {
            if tag.is_empty() || tag.contains(',') {
                return Err(invalid(format!(
                    "invalid tag `{tag}`: must not be empty or contain commas; list each tag \
                     separately"
                )));
            }

            tags.extend(
                documents
                    .iter()
                    .map(|document| Tag::named(tag).within(None, *document)),
            );
        }

        for url in &order.urls {
            tags.extend(
                Tag::from_written_url(url)
                    .map_err(|help| invalid(format!("cannot purge `{url}`: {help}")))?,
            );

            if !is_for_all
                && !is_own_url(&gateway, url, &|route| {
                    self.operator.may_operate(&route.place)
                })
            {
                return Err(self.operator.lacks_operator_role());
            }
        }

        for id in &order.routes {
            // The route of a lookup, `lookup:NAME`, is in no routing table.
            if own().any(|route| route.id.as_str() == id) {
                tags.push(Tag::route(id));
                continue;
            }

            // A version of an API is written ROUTE@VERSION, and an operation ROUTE:OPERATION.
            let is_named = |route: &&Arc<Route>| {
                [id.as_str(), id.split(['@', ':']).next().unwrap_or_default()]
                    .contains(&route.id.as_str())
            };

            if !is_for_all && !own().any(|route| is_named(&route)) {
                return Err(self.operator.lacks_operator_role());
            }

            let snapshot = self.node.snapshot.load();
            let routes = snapshot.routing_table();
            let route = routes
                .get(id)
                .or_else(|| routes.get(id.split_once(['@', ':'])?.0));
            let route = route.ok_or_else(|| AdminError::NoRoute { id: id.clone() })?;
            let has_cache = DescribedRoute::deserialize(route.describe())
                .is_ok_and(|route| route.cache.is_some());
            if !has_cache && !cached().any(|route| is_named(&route)) {
                return Err(invalid(format!(
                    "caching is not enabled on route `{id}`; /v1/cache lists the routes with a \
                     cache"
                )));
            }

            tags.push(Tag::route(id));
        }

        let purges = tags.into_iter().map(|tag| tag.purge(order.soft)).collect();
        Ok(Reply::after(async move |context| {
            Ok(Reply::json(
                &PendingPurge { purges }.make(&context.node).await,
            ))
        })
        .audited(audit_changes(&order)))
    }
}

/// Whether a GET of the URL leads to one of the operator's own routes at each listener. A path
/// without a host stands for all hosts, so it must not match another owner's route for a specific
/// host.
fn is_own_url(gateway: &GatewayConfig, url: &str, is_own: &dyn Fn(&Route) -> bool) -> bool {
    let Some((host, path)) = url.split(['?', '#']).next().and_then(tags::split_url) else {
        return false;
    };
    let Ok(path) = request_target::normalise(path) else {
        return false;
    };

    let foreign = gateway
        .routes
        .iter()
        .filter(|route| route.has_cache() && !is_own(route));
    let foreign_hosts = foreign.filter_map(|route| route.matcher.host.example("0"));
    let hosts: BTreeSet<String> = host.map_or_else(
        || foreign_hosts.chain([String::new()]).collect(),
        |host| [host].into(),
    );

    let method = &Method::GET;
    let headers = &HeaderMap::new();
    let path = path.match_text();
    let is_free = |(host, listener): (&String, &Arc<ListenerConfig>)| {
        let request = RoutingRequest {
            listener: &listener.name,
            method,
            host,
            path,
            query: "",
            headers,
            https: true,
            explicit_listener_only: false,
        };
        gateway
            .routes
            .find(&request, &mut ())
            .is_none_or(|route| !route.has_cache() || is_own(route))
    };

    hosts
        .iter()
        .flat_map(|host| {
            gateway
                .listeners
                .iter()
                .map(move |listener| (host, listener))
        })
        .all(is_free)
}

/// Describes the purge for the audit log: the first few tags, URLs and routes, without queries,
/// which may hold secrets.
fn audit_changes(order: &PurgeOrder) -> AuditChanges {
    const NAMED: usize = 5;

    let kinds = [
        ("tag", &order.tags),
        ("url", &order.urls),
        ("route", &order.routes),
    ];
    let mut words: Vec<String> = order.all.then(|| "all".to_string()).into_iter().collect();
    for (kind, names) in kinds {
        let shown = |name: &String| {
            name.split('?')
                .next()
                .unwrap_or_default()
                .chars()
                .take(100)
                .collect::<String>()
        };

        words.extend(
            names
                .iter()
                .take(NAMED)
                .map(|name| format!("{kind} {}", shown(name))),
        );
        words.extend((names.len() > NAMED).then(|| format!("{} more", names.len() - NAMED)));
    }

    AuditChanges::summary(
        if order.soft {
            "purged softly"
        } else {
            "purged"
        },
        words.join(", "),
    )
}

impl PendingPurge {
    /// Purges this node's cache, and waits for the other members. Those that do not confirm purge
    /// once they are reachable again.
    pub(crate) async fn make(self, node: &Node) -> PurgeReport {
        let position = node.cache.purge(&self.purges);
        let mut confirmed = vec![node.snapshot.load().gateway.node.name.clone()];
        let mut unconfirmed = Vec::new();
        if let (Some(cluster), Some(position)) = (&node.cluster_node, position) {
            let view = cluster.operator_view();
            let others = view
                .members
                .values()
                .filter(|member| member.name != view.me && member.liveness != MemberLiveness::Left);

            let others: Vec<_> = others
                .map(|member| (member.name.clone(), member.is_alive()))
                .collect();
            let answers = stream::iter(others).map(|(name, is_alive)| async move {
                let answer = if is_alive {
                    cluster.confirm_purge(&name, position).await
                } else {
                    Err("member is unreachable".into())
                };
                (name, answer)
            });

            for (name, answer) in answers.buffered(ASKED_AT_ONCE).collect::<Vec<_>>().await {
                match answer {
                    Ok(()) => confirmed.push(name),
                    Err(why) => unconfirmed.push(SilentMember {
                        name: name.to_string(),
                        why: why.into(),
                    }),
                }
            }
        }

        confirmed.sort();
        PurgeReport {
            confirmed,
            unconfirmed,
        }
    }
}

fn node_report(node: &Node) -> NodeCacheReport {
    let snapshot = node.snapshot.load();
    let cache = &node.cache;
    let now = node.world.now();
    let mut routes = BTreeMap::new();
    for (live, own) in snapshot
        .served_routes()
        .chain(snapshot.routes_of_lookups())
        .filter_map(|live| Some((live, live.cache.as_ref()?)))
    {
        let requests = CacheResult::VARIANTS
            .iter()
            .map(|word| (word.to_string(), 0))
            .collect();
        let report = RouteCacheReport {
            route: live.route.id.to_string(),
            per: own.policy.per.to_string(),
            requests,
            ..Default::default()
        };
        routes.insert(own.tags[0], (own.since, report));
    }

    for (item, bytes) in cache.store.items() {
        let (route, began) = match item {
            Item::Response(response) => (
                response.tags[0],
                cache
                    .check(response, now)
                    .map(|usable| usable.response.began),
            ),
            Item::Compressed(_, route) | Item::LookedUp(_, route) => (route, None),
            Item::Varies(_) => continue,
        };

        if let Some((since, report)) = routes.get_mut(&route) {
            report.responses += u64::from(began.is_some_and(|began| began >= *since));
            report.bytes += bytes;
        }
    }

    for (family, is_result) in [(&CACHE_REQUESTS, true), (&CACHE_NOT_STORED, false)] {
        for (labels, count) in node.telemetry.metrics.counts(family) {
            if let Some((_, report)) = routes.get_mut(&Tag::route(&labels[0])) {
                if is_result {
                    &mut report.requests
                } else {
                    &mut report.not_stored
                }
                .insert(labels[1].to_string(), count);
            }
        }
    }

    let mut routes: Vec<RouteCacheReport> =
        routes.into_values().map(|(_, report)| report).collect();
    routes.sort_by(|a, b| a.route.cmp(&b.route));

    let tier = node
        .cluster_node
        .as_ref()
        .map_or(RegionTier::None, |_| snapshot.gateway.cache.region);
    let region: &str = tier.into();
    let state = CacheState {
        memory: cache.store.memory() as u64,
        used: cache.store.used() as u64,
        body_max: cache.store.body_max() as u64,
        region: region.into(),
        peers: node
            .cluster_node
            .as_ref()
            .and_then(|cluster| (tier == RegionTier::Peers).then(|| cluster.cache_peer_count())),
        redis_connected: (tier == RegionTier::Redis)
            .then(|| node.outbound.redis_responses.is_connected()),
        purge_collisions: cache.purge_collisions(),
    };

    NodeCacheReport { state, routes }
}

fn merge(answers: Vec<MemberAnswer>) -> ClusterCacheReport {
    let (replies, silent) = read_answers::<NodeCacheReport>(answers);
    let mut routes = BTreeMap::<String, RouteCacheReport>::new();
    let mut nodes = Vec::new();
    for (name, reply) in replies {
        for report in reply.routes {
            add_route(routes.entry(report.route.clone()).or_default(), report);
        }

        nodes.push(MemberCacheState {
            name,
            state: reply.state,
        });
    }

    ClusterCacheReport {
        routes: routes.into_values().collect(),
        nodes,
        silent,
    }
}

fn add_route(sum: &mut RouteCacheReport, report: RouteCacheReport) {
    sum.route = report.route;
    sum.per = report.per;
    sum.responses += report.responses;
    sum.bytes += report.bytes;

    for (sums, counts) in [
        (&mut sum.requests, report.requests),
        (&mut sum.not_stored, report.not_stored),
    ] {
        for (word, count) in counts {
            *sums.entry(word).or_default() += count;
        }
    }
}
