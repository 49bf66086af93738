//! Admin API handlers for traffic mirroring: the outcomes of mirrored requests, and where their
//! responses differ from the original ones.

use crate::{
    analysis::member_answers::read_answers,
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use api::{
    List,
    mirrors::{ClusterMirrors, MirrorReport},
};
use membership::member_api::MemberAnswer;

impl AdminRequest<'_> {
    pub(crate) fn mirrors(self) -> AdminResult<List<MirrorReport>> {
        Ok(Reply::json(&List {
            items: reports(self.node, self.mirrored_route()?.as_deref()),
        }))
    }

    pub(crate) fn cluster_mirrors(self) -> AdminResult<ClusterMirrors> {
        let route = self.mirrored_route()?;
        if let Some(id) = &route
            && self.node.snapshot.load().routing_table().get(id).is_none()
        {
            return Err(AdminError::NoRoute { id: id.clone() });
        }

        let query = route
            .map(|id| format!("route={}", config::percent::encode(&id)))
            .unwrap_or_default();
        Ok(Reply::for_all_members("/v1/mirrors", query, merge))
    }

    fn mirrored_route(&self) -> Result<Option<String>, AdminError> {
        let [route] = self.query.values(["route"])?;
        Ok(route)
    }
}

/// Returns the reports of one route's traffic mirrors, or of all mirrors. The differences between
/// mirrored and original responses are included only if `route` is given.
fn reports(node: &Node, route: Option<&str>) -> Vec<MirrorReport> {
    let snapshot = node.snapshot.load();
    let now = node.world.now();
    let routes = snapshot
        .routes
        .iter()
        .filter(|live| route.is_none_or(|id| live.route.id.as_str() == id));
    let mirrors = routes
        .flat_map(|live| &live.mirrors)
        .flat_map(|mirrors| mirrors.iter());
    MirrorReport::added_up(mirrors.map(|mirror| mirror.report(route.is_some(), now)))
}

fn merge(answers: Vec<MemberAnswer>) -> ClusterMirrors {
    let (replies, silent) = read_answers::<List<MirrorReport>>(answers);
    ClusterMirrors {
        items: MirrorReport::added_up(replies.into_iter().flat_map(|(_, reply)| reply.items)),
        silent,
    }
}
