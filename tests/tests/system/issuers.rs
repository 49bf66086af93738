//! Tokens of a real issuer, npm's `oidc-provider`.

use shoal_tests::{
    Caller, Gateway, Origin, ask,
    certificates::Authority,
    cluster::{Cluster, together},
    get, in_front_of,
    issuer::Issuer,
    oauth2_proxy::Oauth2Proxy,
    request,
    wait::until,
};
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Instant,
};
use tokio::{sync::watch, task::JoinSet};

const AUDIENCE: &str = "https://orders.test";

/// Requests that are under way at the same time.
const CALLERS: usize = 16;

/// The ids of the keys that an issuer publishes.
async fn key_set(authority: &Authority, issuer: &Issuer<'_>) -> Vec<String> {
    let answer = authority
        .call(issuer.address, "127.0.0.1")
        .await
        .ask(request("GET /jwks", &[], ""))
        .await;
    let keys = answer.json()["keys"]
        .as_array()
        .expect("a key set has keys")
        .clone();

    keys.iter()
        .map(|key| key["kid"].as_str().expect("each has an id").to_string())
        .collect()
}

/// Says whether a mistake is one of the programs that the other tests talk to, or one of shoal.
#[tokio::test]
async fn the_issuer_and_oauth2_proxy_do_what_the_other_tests_need() {
    let authority = Authority::new();
    let mut issuer = Issuer::start(&authority).await;
    assert_eq!(issuer.token(AUDIENCE).await.split('.').count(), 3);
    assert_eq!(key_set(&authority, &issuer).await, ["key-1"]);
    assert_eq!(issuer.rotate().await, "key-2");
    assert_eq!(key_set(&authority, &issuer).await, ["key-2", "key-1"]);
    assert_eq!(issuer.fetches().await, 2);

    let proxy = Oauth2Proxy::start(&authority, &issuer).await;
    assert_eq!(get(proxy.address, "/oauth2/auth").await.status, 401);

    let sign_in = get(proxy.address, "/oauth2/sign_in?rd=/orders").await;
    assert_eq!(sign_in.status, 302);
    assert!(
        sign_in
            .fields
            .get("location")
            .is_some_and(|to| to.starts_with(&format!("{}/auth?", issuer.url()))),
        "{sign_in:?}"
    );
}

/// The configuration of a node that accepts tokens of this issuer.
fn accepting(authority: &Authority, issuer: &Issuer<'_>, origin: &Origin) -> String {
    let provider = format!(
        "[auth.staff]\ntype = \"jwt\"\nissuer = \"{}\"\naudiences = \"{AUDIENCE}\"\nca = {:?}\n",
        issuer.url(),
        authority.file()
    );
    format!("{}\n{provider}", in_front_of(&origin.url(), ""))
}

async fn tokens(issuer: &Issuer<'_>, count: usize) -> Vec<String> {
    let mut tokens = Vec::new();
    for _ in 0..count {
        tokens.push(issuer.token(AUDIENCE).await);
    }
    tokens
}

fn showing(token: &str) -> String {
    request("GET /", &[&format!("authorization: Bearer {token}")], "")
}

/// Callers that send one request after the other, each with another of their tokens.
struct Load {
    tokens: watch::Sender<Vec<String>>,
    /// For each caller, how many tokens it has shown.
    shown: Arc<[AtomicUsize; CALLERS]>,
    callers: JoinSet<Vec<String>>,
}

impl Load {
    async fn begin(gateway: SocketAddr, tokens: Vec<String>) -> Self {
        let mut load = Self {
            tokens: watch::Sender::new(tokens),
            shown: Arc::default(),
            callers: JoinSet::new(),
        };

        for number in 0..CALLERS {
            let (mut tokens, shown) = (load.tokens.subscribe(), load.shown.clone());
            load.callers.spawn(async move {
                let (mut caller, mut refused) = (Caller::connect(gateway).await, Vec::new());

                // The load ends when the sender is gone.
                while tokens.has_changed().is_ok() {
                    let mut all = tokens.borrow_and_update().clone();
                    let count = all.len();

                    // At every moment, some show old tokens and some new ones.
                    all.rotate_left(number % count);
                    for token in all {
                        let answer = caller.ask(showing(&token)).await;
                        if answer.status != 200 {
                            refused.push(format!("{} {}", answer.status, answer.text()));
                        }
                    }

                    shown[number].store(count, SeqCst);
                }

                refused
            });
        }

        load.show(Vec::new()).await;
        load
    }

    /// Gives further tokens to the callers, and waits until each has shown all of them.
    async fn show(&self, more: Vec<String>) {
        self.tokens.send_modify(|tokens| tokens.extend(more));
        let count = self.tokens.borrow().len();
        until("each caller to show each token", || {
            self.shown.iter().all(|shown| shown.load(SeqCst) == count)
        })
        .await;
    }

    /// Returns the answers other than 200.
    async fn end(self) -> Vec<String> {
        drop(self.tokens);
        self.callers.join_all().await.concat()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_caller_is_refused_when_the_issuer_changes_its_keys_or_is_gone() {
    let (authority, origin) = (Authority::new(), Origin::ok().await);
    let mut issuer = Issuer::start(&authority).await;
    let gateway = Gateway::start(&accepting(&authority, &issuer, &origin)).await;
    get(gateway.main(), "/").await.refuses(401, "E4010");

    let load = Load::begin(gateway.main(), tokens(&issuer, 2).await).await;
    for _ in 0..2 {
        issuer.rotate().await;
        load.show(tokens(&issuer, 2).await).await;
    }

    // Once for each key, and once more for a token that came while the keys were on their way.
    let fetches = issuer.fetches().await;
    assert!(
        (3..=5).contains(&fetches),
        "the keys were fetched {fetches} times"
    );

    let unseen = tokens(&issuer, 2).await;
    issuer.end().await;
    load.show(unseen).await;

    let refused = load.end().await;
    assert!(
        refused.is_empty(),
        "{} requests were refused, the first with {}",
        refused.len(),
        refused[0]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_asks_the_issuer_for_a_new_key_once() {
    let (authority, origin, cluster) = (Authority::new(), Origin::ok().await, Cluster::new());
    let mut issuer = Issuer::start(&authority).await;
    let text = accepting(&authority, &issuer, &origin);
    let (_seats, nodes) = together(cluster.three().map(|seat| seat.with(&text))).await;
    let status = async |token: &str| {
        let answers: JoinSet<_> = nodes
            .iter()
            .map(|node| ask(node.main(), showing(token)))
            .collect();
        answers
            .join_all()
            .await
            .into_iter()
            .map(|answer| answer.status)
            .collect::<Vec<_>>()
    };

    assert_eq!(status(&issuer.token(AUDIENCE).await).await, [200; 3]);

    let (before, began) = (issuer.fetches().await, Instant::now());
    issuer.rotate().await;
    assert_eq!(status(&issuer.token(AUDIENCE).await).await, [200; 3]);

    let (fetches, seconds) = (
        issuer.fetches().await - before,
        began.elapsed().as_secs() as usize,
    );
    assert!(
        (1..=1 + seconds).contains(&fetches),
        "{fetches} fetches in {seconds} s"
    );
}
