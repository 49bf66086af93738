//! The set-up of the tests in `cluster_limits`.

use crate::{
    Origin,
    cluster::{Cluster, Node, Seat, together},
    in_front_of,
};

pub const STATUS: &str = "/ratelimit/status?limit=few&key=127.0.0.1";

/// Three nodes in two regions that serve the same, with this limit.
pub async fn limited(limit: &str) -> (Cluster, [Seat; 3], [Node; 3], Origin) {
    let cluster = Cluster::new();
    let origin = Origin::ok().await;
    let rest = format!(
        "{}\n[limit.few]\n{limit}\n",
        in_front_of(&origin.url(), "limit = \"few\"")
    );
    let (seats, nodes) = together(cluster.three().map(|seat| seat.with(&rest))).await;
    (cluster, seats, nodes, origin)
}
