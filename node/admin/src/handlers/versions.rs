//! Admin API handlers that report which clients still call which version of an API.

use crate::{
    analysis::member_answers::read_answers,
    exchange::{
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use api::usage::{ClusterVersions, VersionCaller, VersionUsage, VersionedApi};
use config::ApiConfig;
use membership::member_api::MemberAnswer;
use serde_json::json;
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};
use usage::{CallerCalls, time_text};

impl AdminRequest<'_> {
    pub(crate) fn versions(self) -> AdminResult<Vec<VersionedApi>> {
        self.query.expect_empty()?;
        Ok(Reply::after(async |context| {
            Ok(Reply::json(&own_versions(&context.node).await))
        }))
    }

    pub(crate) fn cluster_versions(self) -> AdminResult<ClusterVersions> {
        self.query.expect_empty()?;
        Ok(Reply::after(async |context| {
            Ok(Reply::json(&cluster_versions(&context.node).await))
        }))
    }
}

/// Returns the API versions with the calls that this node has counted.
async fn own_versions(node: &Node) -> Vec<VersionedApi> {
    let apis = node.snapshot.load().gateway.apis.clone();
    let calls = if apis.is_empty() {
        Vec::new()
    } else {
        node.usage.versions(false).await.callers
    };
    versioned_apis(&apis, &calls)
}

/// Returns the API versions of all members, with their calls from the usage records.
async fn cluster_versions(node: &Node) -> ClusterVersions {
    let (snapshot, now) = (node.snapshot.load_full(), node.world.wall_time());
    let of_others = async {
        let Some(cluster) = &node.cluster_node else {
            return Vec::new();
        };
        [
            cluster.ask_all_members("/v1/versions", "").await,
            cluster.gone_members(node.world.now()),
        ]
        .concat()
    };

    let (report, mut answers) = tokio::join!(biased; node.usage.versions(true), of_others);
    let own = Ok(json!(versioned_apis(&snapshot.gateway.apis, &[])));
    answers.insert(
        0,
        MemberAnswer {
            member: snapshot.gateway.node.name.clone(),
            reply: own,
            waited: now..now,
        },
    );

    for answer in &mut answers {
        if let Some((_, why)) = report
            .silent
            .iter()
            .find(|(name, _)| *name == answer.member)
        {
            answer.reply = Err(why.clone());
        }
    }

    let mut merged = merge(answers);
    for VersionedApi { api, versions } in &mut merged.items {
        for version in versions {
            version.callers = callers(&report.callers, api, &version.name);
        }
    }

    merged
}

/// Returns the callers of an API version, the most frequent first.
fn callers(all: &[CallerCalls], api: &str, version: &str) -> Vec<VersionCaller> {
    let mut callers: Vec<_> = all
        .iter()
        .filter(|calls| calls.api == api && calls.version == version)
        .collect();
    callers.sort_by_key(|calls| Reverse(calls.calls));

    let shown = |it: &CallerCalls| VersionCaller {
        caller: it.caller.clone(),
        calls: it.calls,
        first: time_text(it.first),
        last: time_text(it.last),
    };

    callers.into_iter().map(shown).collect()
}

fn versioned_apis(apis: &[Arc<ApiConfig>], calls: &[CallerCalls]) -> Vec<VersionedApi> {
    let versioned = |api: &Arc<ApiConfig>| {
        let versions = api
            .versions
            .iter()
            .enumerate()
            .map(|(index, version)| VersionUsage {
                name: version.name.to_string(),
                service: version.service.to_string(),
                default: api.default == Some(index),
                deprecated: version.deprecated.map(|time| time.to_string()),
                sunset: version.sunset.map(|time| time.to_string()),
                ends: version.ends,
                successor: version.successor.as_deref().map(String::from),
                docs: version.docs.as_deref().map(String::from),
                callers: callers(calls, &api.name, &version.name),
            });
        VersionedApi {
            api: api.name.to_string(),
            versions: versions.collect(),
        }
    };

    apis.iter().map(versioned).collect()
}

/// Lists each API version that a member reports, once.
fn merge(answers: Vec<MemberAnswer>) -> ClusterVersions {
    let (replies, silent) = read_answers::<Vec<VersionedApi>>(answers);
    let mut apis = BTreeMap::<String, Vec<VersionUsage>>::new();
    for VersionedApi { api, versions } in replies.into_iter().flat_map(|(_, reply)| reply) {
        let known_versions = apis.entry(api).or_default();
        for version in versions {
            if known_versions
                .iter()
                .all(|known| known.name != version.name)
            {
                known_versions.push(version);
            }
        }
    }

    ClusterVersions {
        items: apis
            .into_iter()
            .map(|(api, versions)| VersionedApi { api, versions })
            .collect(),
        silent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    fn orders(versions: &[&str]) -> Vec<VersionedApi> {
        let version = |name: &&str| VersionUsage {
            name: name.to_string(),
            ..VersionUsage::default()
        };
        vec![VersionedApi {
            api: "orders".into(),
            versions: versions.iter().map(version).collect(),
        }]
    }

    #[test]
    fn a_version_is_listed_once_whichever_members_have_it() {
        let answer = |member: &str, page| MemberAnswer {
            member: member.into(),
            reply: page,
            waited: UNIX_EPOCH..UNIX_EPOCH,
        };

        let merged = merge(vec![
            answer("a", Ok(json!(orders(&["v1"])))),
            answer("b", Ok(json!(orders(&["v1", "v2"])))),
            answer("d", Err("it does not respond in time".into())),
        ]);
        assert_eq!(merged.items, orders(&["v1", "v2"]));
        assert_eq!(
            json!(merged.silent),
            json!([{ "name": "d", "why": "it does not respond in time" }])
        );
    }
}
