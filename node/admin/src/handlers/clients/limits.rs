//! The admin API handler that lists the limits that count one client's requests.

use crate::{
    analysis::limits::allowance,
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use api::clients::{LimitOfClient, LimitsOfClient};
use config::{KeyPart, Limit, LimitMode};
use data_plane::request::values::limit_keys::key_text::key_part_name;
use records::clients;
use std::{collections::BTreeSet, sync::Arc};

const ROWS_MAX: usize = 20;

impl AdminRequest<'_> {
    pub(crate) fn client_limits(self, name: &str) -> AdminResult<LimitsOfClient> {
        self.query.expect_empty()?;
        let found = self
            .node
            .records
            .with_replica(|replica| clients::find_client(replica, name));
        found.ok_or_else(|| AdminError::NoClient { name: name.into() })?;
        Ok(Reply::json(&client_limits(self.node, name)))
    }
}

fn client_limits(node: &Node, name: &str) -> LimitsOfClient {
    let (snapshot, registry, wall) = (
        node.snapshot.load(),
        &node.records.keys,
        node.world.wall_time(),
    );
    let client = node
        .records
        .with_replica(|replica| clients::client_report(&clients::find_client(replica, name)?));
    let own_plan: Option<Arc<str>> = client.and_then(|client| client.plan);

    let of_providers: BTreeSet<Arc<str>> = snapshot
        .providers
        .iter()
        .filter_map(|live| live.provider.plan.clone())
        .collect();
    // A route without a limit for the client's plan counts the client under its default plan.
    let is_counted_as = |own: &str, limit: &Limit| {
        let mut routes = snapshot
            .gateway
            .routes
            .iter()
            .flat_map(|route| std::iter::once(route).chain(route.inner_routes()));
        routes.any(|route| {
            route.default_plan() == limit.plan.as_ref()
                && !route.has_limit_for(own)
                && route.limits.iter().any(|it| it.name == limit.name)
        })
    };
    let has_plan = |of_key: Option<&Arc<str>>, limit: &Limit| {
        limit
            .plan
            .as_ref()
            .is_none_or(|plan| match of_key.or(own_plan.as_ref()) {
                Some(own) => {
                    own == plan || of_providers.contains(plan) && is_counted_as(own, limit)
                }
                None => of_providers.contains(plan),
            })
    };

    let mut keys = registry.keys_of_client(name);
    keys.retain(|key| key.check_valid(wall).is_ok());
    keys.sort_by_key(|key| *key.id.bytes());
    let plans: BTreeSet<Option<&Arc<str>>> = keys
        .iter()
        .map(|key| key.terms.plan.as_ref())
        .chain(keys.is_empty().then_some(None))
        .collect();

    let row = |limit: &Limit, key: Option<String>| {
        let value = |part: &KeyPart| match part {
            KeyPart::Client => Some(name.to_string()),
            KeyPart::ApiKey => key.clone(),
            _ => None,
        };

        LimitOfClient {
            limit: limit.name.to_string(),
            allows: allowance(limit),
            plan: limit.plan.clone(),
            mode: if limit.mode == LimitMode::Shadow {
                "shadow"
            } else {
                "enforce"
            }
            .into(),
            counts_by: limit.key.iter().map(key_part_name).collect(),
            key: limit.key.iter().map(value).collect(),
        }
    };

    let mut rows = Vec::new();
    for limit in snapshot
        .limits()
        .map(|live| &live.limit)
        .filter(|limit| plans.iter().any(|plan| has_plan(*plan, limit)))
    {
        if limit.key.contains(&KeyPart::ApiKey) {
            let counted = keys
                .iter()
                .filter(|key| has_plan(key.terms.plan.as_ref(), limit));
            rows.extend(
                counted
                    .take(ROWS_MAX + 1)
                    .map(|key| row(limit, Some(key.id.to_string()))),
            );
        } else if limit.key.contains(&KeyPart::Client) || limit.plan.is_some() {
            rows.push(row(limit, None));
        }

        if rows.len() > ROWS_MAX {
            break;
        }
    }

    let more = rows.len() > ROWS_MAX;
    rows.truncate(ROWS_MAX);

    LimitsOfClient { items: rows, more }
}
