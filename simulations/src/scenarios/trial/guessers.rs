//! Simulated callers that trigger a ban rule with requests spread over all nodes, and measure how
//! long it takes until every node bans them.

use super::{
    super::client::{connect, exchange},
    summary::aligned,
};
use crate::{history::RequestOutcome, invariants::Violation, shim};
use cluster::lock;
use config::{BanKeyKind, BanRule};
use futures_util::future::join_all;
use http_body_util::Full;
use hyper::Request;
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;
use toml::{Table, Value};

/// The host of the routes that the scene adds.
pub(super) const HOST: &str = "bans.invalid";

/// When the first two regions are cut off from each other, in seconds.
pub(super) const CUT: (u64, u64) = (30, 60);

/// The highest threshold of a ban rule that is simulated. Rules with a higher one are skipped.
const STRIKES_MAX: u64 = 1_000;

const BANNED_WITHIN: Duration = Duration::from_secs(1);

/// How often a caller asks each node whether it is banned, and how many times.
const POLLS: (Duration, u32) = (Duration::from_millis(10), 200);

/// One caller with an address of its own.
#[derive(Clone)]
pub(super) struct Guesser {
    rule: Arc<BanRule>,
    /// The index of the ban rule. It selects the route whose responses count towards that ban.
    number: usize,
    /// A description of the nodes to which this caller sends its requests.
    asks: String,
    nodes: Vec<SocketAddr>,
    begins: Duration,
    strikes: u64,
    /// For each node, how long after the last strike it has refused the caller.
    refused_after: Arc<Mutex<Vec<Option<Duration>>>>,
}

pub(super) fn is_played(rule: &BanRule) -> bool {
    rule.key == BanKeyKind::ClientIp && rule.after.count <= STRIKES_MAX
}

/// Gives each rule a status of its own to count, and a route that answers with it. Simulated
/// callers have no credentials to get wrong.
pub(super) fn add_rules(main: &mut Table, rules: &[Arc<BanRule>]) {
    let route = |path: String, status: usize| {
        let text = format!(
            "match = '{HOST}/{path}'\nauth = 'none'\nlisten = []\nlimit = []\nallow = []\n\
             respond.status = {status}"
        );
        Value::from(text.parse::<Table>().expect("it is TOML"))
    };

    let mut bans = Table::new();
    let mut routes = vec![route("harmless".into(), 200)];
    for (number, rule) in rules.iter().filter(|rule| is_played(rule)).enumerate() {
        let text = format!(
            "count = {}\nafter = '{}'\nfor = '{}'",
            460 + number,
            rule.after,
            config::format_duration(rule.duration)
        );
        bans.insert(
            rule.name.to_string(),
            text.parse::<Table>().expect("it is TOML").into(),
        );
        routes.push(route(number.to_string(), 460 + number));
    }

    main.insert("ban".into(), bans.into());
    main.entry("route")
        .or_insert(Value::Array(Vec::new()))
        .as_array_mut()
        .into_iter()
        .for_each(|own| own.append(&mut routes));
}

/// Creates the callers for each ban rule: one that reaches its threshold, one that stays just
/// below, and one on each side of the partition.
pub(super) fn for_rules(
    rules: &[Arc<BanRule>],
    regions: &[(&str, Vec<SocketAddr>)],
) -> Vec<Guesser> {
    let all: Vec<SocketAddr> = regions
        .iter()
        .flat_map(|(_, nodes)| nodes.clone())
        .collect();

    let mut guessers = Vec::new();
    for (number, rule) in rules.iter().enumerate() {
        let mut add = |asks: String, nodes: &[SocketAddr], begins: u64, strikes: u64| {
            let rule = rule.clone();
            let nodes = nodes.to_vec();
            let begins = Duration::from_secs(begins);
            guessers.push(Guesser {
                rule,
                number,
                asks,
                nodes,
                begins,
                strikes,
                refused_after: Arc::default(),
            });
        };

        add("all nodes".into(), &all, 15, rule.after.count);
        add("all nodes".into(), &all, 15, rule.after.count - 1);
        regions.iter().take(2).for_each(|(name, nodes)| {
            add(
                format!("{name}, during the cut"),
                nodes,
                CUT.0 + 2,
                rule.after.count,
            )
        });
    }

    guessers
}

impl Guesser {
    /// Sends the requests that count towards a ban, and measures when each node enforces it.
    /// `caller` selects a unique client address.
    pub(super) async fn guess(self, caller: usize) {
        sleep(self.begins.saturating_sub(shim::elapsed())).await;
        let pause = self.rule.after.per.mul_f64(0.8).min(Duration::from_secs(8))
            / self.rule.after.count as u32;
        let mut last = None;
        for node in self.nodes.iter().cycle().take(self.strikes as usize) {
            sleep(pause).await;
            last = Some(tokio::spawn(status(*node, caller, self.number.to_string())));
        }

        if let Some(last) = last {
            let _ = last.await;
        }

        let reached = shim::elapsed();
        let refused_after = async |node: &SocketAddr| {
            for _ in 0..POLLS.1 {
                let asked = shim::elapsed();
                if status(*node, caller, "harmless".into()).await == Some(429) {
                    return Some(asked - reached);
                }
                sleep(POLLS.0).await;
            }

            None
        };

        let times = join_all(self.nodes.iter().map(refused_after)).await;
        *lock(&self.refused_after) = times;
    }

    /// Describes whether and when the caller was banned, and returns whether that is the expected
    /// result.
    fn result(&self) -> (String, bool) {
        let times = lock(&self.refused_after);
        let has_reached = self.strikes >= self.rule.after.count;

        match (times.iter().flatten().max(), times.iter().flatten().count()) {
            (None, _) => ("not banned".into(), !has_reached),
            (Some(last), count) if count == self.nodes.len() => (
                format!("banned on {count} nodes within {} ms", last.as_millis()),
                has_reached && *last <= BANNED_WITHIN,
            ),
            (_, count) => (
                format!("banned on {count} of {} nodes", self.nodes.len()),
                false,
            ),
        }
    }
}

async fn status(node: SocketAddr, caller: usize, path: String) -> Option<u16> {
    let request = Request::get(format!("/{path}"))
        .header("host", HOST)
        .header("x-forwarded-for", format!("203.0.113.{}", caller + 1));

    match exchange(
        &mut connect(node).await.ok()?,
        request.body(Full::default()).ok()?,
    )
    .await
    {
        RequestOutcome::Whole { status, .. } => Some(status.as_u16()),
        RequestOutcome::Broken(_) | RequestOutcome::None(_) => None,
    }
}

pub(super) fn violations(guessers: &[Guesser]) -> Option<Violation> {
    let wrong = guessers.iter().find(|guesser| !guesser.result().1)?;
    let evidence = format!(
        "with {} strikes for `{}` at {}: {}",
        wrong.strikes,
        wrong.rule.name,
        wrong.asks,
        wrong.result().0
    );

    Some(Violation::new(
        190,
        "a caller is banned on all nodes within a second of its threshold, and no other caller is",
        evidence,
    ))
}

pub(super) fn describe(guessers: &[Guesser]) -> String {
    let row = |it: &Guesser| {
        [
            it.rule.name.to_string(),
            it.rule.after.to_string(),
            it.asks.clone(),
            it.strikes.to_string(),
            it.result().0,
        ]
    };

    let heads = ["ban", "after", "a caller asks", "strikes", "result"].map(String::from);
    aligned(
        &[heads]
            .into_iter()
            .chain(guessers.iter().map(row))
            .collect::<Vec<_>>(),
    )
}
