//! A cluster of the previous release is upgraded node by node, under load.

mod refused_documents;

use serde_json::json;
use shoal_tests::{
    Answer, Caller, Origin, ask,
    processes::{ProcessNode, Release, is_ready},
    request,
    wait::{eventually, until},
};
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

const LIMIT: u64 = 30;
const QUOTA: u64 = 30;

fn routes(endpoint: &str) -> String {
    let route = |path: &str, limit: &str| {
        format!("[[route]]\nmatch = \"{path}\"\nservice = \"up\"\n{limit}\n")
    };

    format!(
        "[auth.partner]\ntype = \"api_key\"\n[service.up]\nendpoints = [\"{endpoint}\"]\n\
         [limit.hourly]\nrate = \"{LIMIT}/h\"\nburst = {LIMIT}\nkey = \"client\"\n\
         [limit.monthly]\nquota = \"{QUOTA}/month\"\nkey = \"client\"\n{}{}{}",
        route("/free", ""),
        route("/limited", "limit = \"hourly\""),
        route("/counted", "limit = \"monthly\"")
    )
}

async fn call(address: SocketAddr, path: &str, key: &str) -> Answer {
    ask(
        address,
        request(&format!("GET {path}"), &[&format!("x-api-key: {key}")], ""),
    )
    .await
}

/// Looks which nodes are ready, as a load balancer does, and sends callers to no others.
struct Balancer {
    nodes: Vec<(SocketAddr, AtomicBool)>,
    is_over: AtomicBool,
    /// What a limit has admitted.
    admitted: AtomicU64,
    /// How many requests in a row it has refused, at whatever node.
    refused_in_a_row: AtomicU64,
}

impl Balancer {
    fn from_nodes(nodes: &[ProcessNode]) -> Arc<Self> {
        let nodes = nodes
            .iter()
            .map(|node| (node.main(), AtomicBool::new(true)));

        Arc::new(Self {
            nodes: nodes.collect(),
            is_over: AtomicBool::new(false),
            admitted: AtomicU64::new(0),
            refused_in_a_row: AtomicU64::new(0),
        })
    }

    fn goes_on(&self) -> bool {
        !self.is_over.load(Relaxed)
    }

    fn ready(&self) -> Vec<SocketAddr> {
        self.nodes
            .iter()
            .filter(|(_, ready)| ready.load(Relaxed))
            .map(|(address, _)| *address)
            .collect()
    }

    async fn look(self: Arc<Self>) {
        while self.goes_on() {
            for (address, ready) in &self.nodes {
                ready.store(is_ready(*address).await, Relaxed);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// A caller whose connections last, and who counts its requests. Panics if one fails.
    /// `credential` is a header line.
    async fn send(self: Arc<Self>, credential: String) -> usize {
        let mut sent = 0;
        while self.goes_on() {
            let ready = self.ready();
            let address = ready[sent % ready.len()];
            let mut caller = Caller::connect(address).await;
            for _ in 0..10 {
                let answer = caller.ask(request("GET /free", &[&credential], "")).await;
                assert_eq!(answer.status, 200, "{address}: {}", answer.text());

                sent += 1;
                if answer.fields.get("connection") == Some("close")
                    || !self.ready().contains(&address)
                {
                    break;
                }

                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }

        sent
    }

    /// A caller who does not heed that its limit is used up.
    async fn insist(self: Arc<Self>, key: String) {
        while self.goes_on() {
            for address in self.ready() {
                let answer = call(address, "/limited", &key).await;
                assert!(
                    [200, 429].contains(&answer.status),
                    "{address}: {}",
                    answer.text()
                );

                if answer.status == 200 {
                    self.admitted.fetch_add(1, Relaxed);
                    self.refused_in_a_row.store(0, Relaxed);
                } else {
                    self.refused_in_a_row.fetch_add(1, Relaxed);
                }
            }

            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Makes a key, and returns its id with it.
async fn make(node: &ProcessNode, client: &str) -> (String, String) {
    let made = node
        .order(
            "POST /apikeys?wait=cluster",
            &json!({ "client": client }).to_string(),
        )
        .await;
    assert_eq!(made.status, 201, "{}: {}", node.name, made.text());

    let made = made.json();
    let word = |name: &str| made[name].as_str().expect("a word").to_string();
    (word("id"), word("key"))
}

async fn until_answered(nodes: &[ProcessNode], key: &str, status: u16) {
    for node in nodes {
        eventually(&format!("{status} of {}", node.name), async || {
            call(node.main(), "/free", key).await.status == status
        })
        .await;
    }
}

/// Waits until all nodes know what was used of the quota.
async fn until_counted(nodes: &[ProcessNode], used: u64) {
    for node in nodes {
        eventually(
            &format!("a quota of which {used} are used, on {}", node.name),
            async || {
                let page = node
                    .order("GET /ratelimit/status?limit=monthly&key=acme", "")
                    .await
                    .json();
                page["cluster"]["admitted"] == used && page["remaining"] == QUOTA - used
            },
        )
        .await;
    }
}

#[tokio::test]
async fn a_cluster_is_upgraded_node_by_node_and_callers_notice_nothing() {
    let (previous, current) = (Release::previous(), Release::current());
    let origin = Origin::ok().await;
    let folder = tempfile::tempdir().expect("a folder");
    let rest = routes(&origin.url());
    let mut nodes = [(1, "a"), (2, "b"), (3, "c")]
        .map(|(number, name)| ProcessNode::new(folder.path(), number, name, &rest));
    nodes[0].run(&previous, &["cluster", "init"]).await;
    nodes[0].start(&previous, None).await;

    for joining in 1..3 {
        let token = nodes[0].run(&previous, &["cluster", "token"]).await;
        nodes[joining].start(&previous, Some(&token)).await;
    }

    let (_, key) = make(&nodes[0], "acme").await;
    let mut used = 0;
    for node in nodes.iter().cycle().take(9) {
        assert_eq!(call(node.main(), "/counted", &key).await.status, 200);
        used += 1;
    }

    until_counted(&nodes, used).await;

    let balancer = Balancer::from_nodes(&nodes);
    let looking = tokio::spawn(balancer.clone().look());
    let insisting = tokio::spawn(balancer.clone().insist(key.clone()));
    let sending: Vec<_> = (0..3)
        .map(|_| tokio::spawn(balancer.clone().send(format!("x-api-key: {key}"))))
        .collect();

    // Twice by each node. A request that comes while the nodes compare what they have counted may
    // be refused early.
    until("a limit that is used up", || {
        balancer.refused_in_a_row.load(Relaxed) >= 6
    })
    .await;

    let first = balancer.admitted.load(Relaxed);
    assert!(
        (LIMIT * 8 / 10..=LIMIT * 12 / 10).contains(&first),
        "a limit of {LIMIT} has admitted {first}"
    );

    for upgraded in 0..3 {
        nodes[upgraded].stop().await;
        nodes[upgraded].start(&current, None).await;
        until_counted(&nodes, used).await;

        // Made by one release and revoked by the other, as long as there are two.
        for (by, other) in [
            (upgraded, (upgraded + 1) % 3),
            ((upgraded + 1) % 3, upgraded),
        ] {
            let (id, made) = make(&nodes[by], "guest").await;
            until_answered(&nodes, &made, 200).await;
            let revoked = nodes[other]
                .order(&format!("DELETE /v1/apikeys/{id}?wait=cluster"), "")
                .await;
            assert_eq!(revoked.status, 200, "{}", revoked.text());
            until_answered(&nodes, &made, 401).await;
        }

        for node in &nodes {
            assert_eq!(call(node.main(), "/counted", &key).await.status, 200);
            used += 1;
        }

        until_counted(&nodes, used).await;
    }

    balancer.is_over.store(true, Relaxed);
    for sender in sending {
        assert!(sender.await.expect("no request fails") > 0);
    }

    insisting.await.expect("every answer is one of a limit");
    looking.await.expect("it only looks");
    let admitted = balancer.admitted.load(Relaxed);
    assert!(
        admitted < 2 * LIMIT,
        "a limit of {LIMIT} has admitted {admitted}: a node that starts may admit some until it \
         hears the others"
    );

    call(nodes[0].main(), "/limited", &key)
        .await
        .refuses(429, "E4290");
}
