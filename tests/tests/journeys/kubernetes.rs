//! Services of Kubernetes, without an API server.

use shoal_tests::cluster::{Cluster, together};

#[tokio::test(start_paused = true)]
async fn nodes_form_a_cluster_whatever_the_labels_of_their_zones_say() {
    let cluster = Cluster::new();
    let zones = [
        ("a", "Rack.2", "Rack.2"),
        ("b", "AZ_1", "AZ-1"),
        ("c", "a_.b..c", "a--b--c"),
        ("d", "", ""),
    ];
    let seats = zones.map(|(name, zone, _)| {
        let mut seat = cluster.enrolled(name, "eu");
        seat.zone = zone.into();
        seat
    });

    let (_seats, nodes) = together(seats).await;
    let members = nodes[0].members().await;
    for (name, _, shown) in zones {
        assert_eq!(members[name]["zone"], shown);
    }
}
