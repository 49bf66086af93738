//! Upgrades of a cluster with documents that the previous release accepts and this one refuses:
//! they have two providers, and routes that name neither.

use super::Balancer;
use shoal_tests::{
    Origin, ask, get,
    processes::{ProcessNode, Release, is_ready},
    request,
    tokens::{Issuer, SigningKey, now},
    wait::{eventually, until},
};
use std::{fs, path::PathBuf, sync::Arc, sync::atomic::Ordering::Relaxed};
use tempfile::TempDir;
use tokio::task::JoinHandle;

const FROM_CLUSTER: &str = "[config]\nsource = 'cluster'\ntrial = ['node 1s']\n";
const OPEN: &str = "[[route]]\nmatch = '/open'\nauth = 'none'\nrespond.body = 'open'\n";
const DEFAULTS: &str = "[defaults]\nauth = 'staff'\n";

/// A cluster of the previous release. Its document `main` begins with the route `/free`.
struct Cluster {
    nodes: Vec<ProcessNode>,
    /// The header line of a caller of `/free`.
    credential: String,
    origin: Origin,
    folder: TempDir,
    _issuers: [Issuer; 2],
}

impl Cluster {
    async fn start(members: &[(u8, &'static str)], documents: &[(&str, &str)]) -> Self {
        let (previous, key) = (Release::previous(), SigningKey::new("1"));
        let issuers = [Issuer::start(&[&key]).await, Issuer::start(&[&key]).await];
        let claims = issuers[0].claims(serde_json::json!({ "exp": now() + 3600 }));
        let (origin, folder) = (Origin::ok().await, tempfile::tempdir().expect("a folder"));

        let mut main = format!(
            "[[route]]\nmatch = '/free'\nservice = 'up'\n[service.up]\nendpoints = ['{}']\n",
            origin.url()
        );
        for (name, issuer) in ["staff", "customers"].iter().zip(&issuers) {
            main += &format!(
                "[auth.{name}]\ntype = 'jwt'\nissuer = '{}'\naudiences = 'shop'\n\
                 clients = 'separate'\n",
                issuer.url()
            );
        }

        let node = |&(number, name)| ProcessNode::new(folder.path(), number, name, FROM_CLUSTER);
        let mut cluster = Self {
            nodes: members.iter().map(node).collect(),
            credential: format!("authorization: Bearer {}", key.sign(&claims)),
            origin,
            folder,
            _issuers: issuers,
        };

        cluster.nodes[0].run(&previous, &["cluster", "init"]).await;
        cluster.nodes[0].launch(&previous, None);
        eventually("the admin API", async || {
            cluster.nodes[0].ask(&previous, &["members"]).await.0 == 0
        })
        .await;

        for (name, text) in [&[("main", &*main), ("open", OPEN)], documents].concat() {
            fs::write(cluster.path(&format!("{name}.toml")), text).expect("a file");
            let line = format!("apply {name}.toml --now");
            cluster.says(0, &previous, &line, 0, "").await;
        }

        for joining in 1..members.len() {
            let token = cluster.nodes[0].run(&previous, &["cluster", "token"]).await;
            cluster.nodes[joining].start(&previous, Some(&token)).await;
        }

        cluster
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn append(&self, file: &str, lines: &str) {
        let text = fs::read_to_string(self.path(file)).expect("it was exported");
        fs::write(self.path(file), text + lines).expect("a file");
    }

    /// Runs a command at a node, and asserts its exit code and a part of its output.
    async fn says(&self, at: usize, release: &Release, line: &str, code: i32, part: &str) {
        let arguments: Vec<_> = line.split(' ').collect();
        let (ended, said) = self.nodes[at].ask(release, &arguments).await;
        assert!(
            ended == code && said.contains(part),
            "shoal {line}: {ended}\n{said}"
        );
    }

    async fn status_of(&self, at: usize, path: &str) -> u16 {
        let request = request(&format!("GET {path}"), &[&self.credential], "");
        ask(self.nodes[at].main(), request).await.status
    }

    async fn upgrade(&mut self, at: usize) {
        self.nodes[at].stop().await;
        self.nodes[at].start(&Release::current(), None).await;
    }

    /// Waits until callers have been served some more.
    async fn until_more_requests(&self) {
        let before = self.origin.count();
        until("more requests", || self.origin.count() >= before + 200).await;
    }
}

/// Callers of `/free` behind a load balancer.
struct Load {
    balancer: Arc<Balancer>,
    senders: Vec<JoinHandle<usize>>,
}

impl Load {
    fn on(cluster: &Cluster) -> Self {
        let balancer = Balancer::from_nodes(&cluster.nodes);
        tokio::spawn(balancer.clone().look());

        let send = |_| tokio::spawn(balancer.clone().send(cluster.credential.clone()));
        let senders = (0..3).map(send).collect();
        Self { balancer, senders }
    }

    async fn assert_no_request_has_failed(self) {
        self.balancer.is_over.store(true, Relaxed);
        for sender in self.senders {
            assert!(sender.await.expect("no request fails") > 0);
        }
    }
}

#[tokio::test]
async fn a_cluster_with_a_refused_document_is_upgraded_by_the_steps_of_the_manual() {
    let (previous, current) = (Release::previous(), Release::current());
    let mut cluster = Cluster::start(&[(121, "a"), (122, "b"), (123, "c")], &[]).await;
    let load = Load::on(&cluster);

    cluster
        .says(0, &previous, "config export documents", 0, "")
        .await;
    let checks = ["check documents", "check documents -c a/shoal.toml"];
    for line in checks {
        let error = "documents/main/main.toml:2:9  E2025";
        let line = format!("{line} --without-secrets");
        cluster.says(0, &current, &line, 3, error).await;
    }

    cluster.append("documents/main/main.toml", DEFAULTS);
    for line in checks {
        let line = format!("{line} --without-secrets");
        cluster.says(0, &current, &line, 0, "is good").await;
    }

    let apply = "apply documents --expect exported";
    cluster.says(0, &previous, apply, 0, "").await;
    for at in 0..3 {
        cluster.upgrade(at).await;
        assert_eq!(cluster.status_of(at, "/free").await, 200);
        cluster.until_more_requests().await;
    }

    load.assert_no_request_has_failed().await;
}

#[tokio::test]
async fn a_node_that_refuses_a_document_is_not_ready_beside_the_previous_release() {
    let (previous, current) = (Release::previous(), Release::current());
    let mut cluster = Cluster::start(&[(61, "a"), (62, "b"), (63, "c")], &[]).await;
    let load = Load::on(&cluster);

    cluster.nodes[2].stop().await;
    cluster.nodes[2].launch(&current, None);
    eventually("the document as the only obstacle", async || {
        let node = &cluster.nodes[2];
        assert!(!is_ready(node.main()).await);
        node.ask(&current, &["members"]).await.0 == 0
            && node.order("GET /readyz", "").await.text()
                == "not ready\ncannot serve routes that members of an earlier release serve\n"
    })
    .await;

    cluster.until_more_requests().await;
    assert!(!is_ready(cluster.nodes[2].main()).await);
    assert_eq!(cluster.status_of(2, "/open").await, 200);
    get(cluster.nodes[2].main(), "/free")
        .await
        .refuses(503, "E5308");

    let error = "document[main]/main.toml:2:9 E2025";
    for (at, release) in [(2, &current), (0, &previous)] {
        eventually("the line in `status`", async || {
            let (_, said) = cluster.nodes[at].ask(release, &["status"]).await;
            said.contains(error)
        })
        .await;
    }

    // The upgraded node can make the correction, too.
    cluster
        .says(2, &current, "config export documents", 0, "")
        .await;
    cluster.append("documents/main/main.toml", DEFAULTS);
    cluster.says(2, &current, "apply documents", 0, "").await;
    cluster.nodes[2].until_ready().await;

    cluster.until_more_requests().await;
    load.assert_no_request_has_failed().await;
}

#[tokio::test]
async fn refused_documents_are_corrected_one_at_a_time_and_none_is_opened_by_mistake() {
    let current = Release::current();
    let route = |name| format!("[[route]]\nid = '{name}'\nmatch = '/{name}'\nrespond.body = ''\n");
    let (a, b) = (route("a"), route("b"));
    let mut cluster = Cluster::start(&[(81, "only")], &[("a", &a), ("b", &b)]).await;

    // No member serves more, so the node is ready.
    cluster.upgrade(0).await;
    let statuses = async || {
        let mut statuses = Vec::new();
        for path in ["/free", "/a", "/b", "/open"] {
            statuses.push(cluster.status_of(0, path).await);
        }
        statuses
    };
    assert_eq!(statuses().await, [503, 503, 503, 200]);

    let apply = async |name: &str, text: &str, code, part| {
        fs::write(cluster.path(&format!("{name}.toml")), text).expect("a file");
        let line = format!("apply {name}.toml --now");
        cluster.says(0, &current, &line, code, part).await;
    };

    apply("open", &OPEN.replace("'open'", "'new'"), 0, "").await;
    apply("c", &route("c"), 3, "E2025").await;
    apply("a", &format!("{a}# unchanged\n"), 3, "E2025").await;
    apply("a", &format!("{a}auth = 'none'\n"), 1, "--allow-open").await;
    assert_eq!(statuses().await, [503, 503, 503, 200]);

    let main = fs::read_to_string(cluster.path("main.toml")).expect("it was written");
    let main = main.replace("service = 'up'", "service = 'up'\nauth = 'staff'");
    apply("main", &main, 0, "").await;
    assert_eq!(statuses().await, [200, 503, 503, 200]);

    apply("a", &format!("{a}auth = 'staff'\n"), 0, "").await;
    assert_eq!(statuses().await, [200, 200, 503, 200]);

    cluster
        .says(0, &current, "config remove b --now", 0, "")
        .await;
    assert_eq!(statuses().await, [200, 200, 404, 200]);
}
