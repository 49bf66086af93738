//! Callers in a region. Each sends one kind of request to the running nodes of the region in turn.

use super::{
    super::client::{connect, exchange, is_overload_refusal},
    demand::RequestFlow,
    envoy_calls::{self, EnvoyConnection},
    scenes::TrialScript,
};
use crate::{history::RequestOutcome, rng::SeededRng, shim, trace::Trace};
use bytes::Bytes;
use cluster::lock;
use http_body_util::Full;
use hyper::{Request, client::conn::http1::SendRequest};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// A request that takes this long will not be answered.
const PATIENCE: Duration = Duration::from_secs(10);

/// Seconds after which a caller closes an idle connection. Nodes close idle connections, too,
/// possibly while a request is on its way.
const HOLDS: f64 = 30.0;

/// One request and its result.
#[derive(Clone, Copy, Debug)]
pub(super) struct TrialRequest {
    pub(super) flow: usize,
    pub(super) region: usize,
    pub(super) node: usize,
    pub(super) at: Duration,
    pub(super) ended: Duration,
    /// `None` without a complete response.
    pub(super) status: Option<u16>,
    /// Whether the node has shed the request to protect an overloaded service, which happens before
    /// limits are checked.
    pub(super) is_shed: bool,
    /// Whether the status is the one that the route itself sets.
    expected: bool,
    /// Whether a limit may refuse the request.
    limited: bool,
}

impl TrialRequest {
    /// Whether the limits admitted the request.
    pub(super) fn is_admitted(&self) -> bool {
        !self.is_shed && self.status.is_some_and(|status| status != 429)
    }

    /// Requests match their routes, so 404, 405 and 421 are failures, and so is 429 without a
    /// limit.
    pub(super) fn is_failed(&self) -> bool {
        let failed = |status| {
            status >= 500 || matches!(status, 404 | 405 | 421) || status == 429 && !self.limited
        };
        !self.expected && self.status.is_none_or(failed)
    }
}

/// A node as callers know it.
#[derive(Clone)]
pub(super) struct TrialNode {
    pub(super) number: usize,
    pub(super) address: IpAddr,
    /// Whether it serves requests and is not draining.
    pub(super) up: Arc<AtomicBool>,
}

/// Several callers share the rate of one kind of request, so that a slow response does not delay
/// all of them.
pub(super) struct TrialCaller {
    pub(super) script: Arc<TrialScript>,
    pub(super) flow: usize,
    pub(super) flows: Arc<Vec<RequestFlow>>,
    pub(super) region: usize,
    pub(super) nodes: Vec<TrialNode>,
    /// Requests per second.
    pub(super) rate: f64,
    /// Draws the pauses between requests. With equal pauses one caller could always get the first
    /// token, or never.
    pub(super) rng: SeededRng,
    pub(super) asked: Arc<Mutex<Vec<TrialRequest>>>,
    pub(super) trace: Trace,
}

/// A caller's open connections, by node number.
#[derive(Default)]
struct KeptConnections {
    http1: BTreeMap<usize, SendRequest<Full<Bytes>>>,
    envoy: BTreeMap<usize, EnvoyConnection>,
}

impl TrialCaller {
    pub(super) async fn ask(mut self, over: Arc<AtomicBool>) {
        let mut kept = KeptConnections::default();
        let mut due = shim::elapsed().as_secs_f64() + self.pause() / self.rate;
        let mut last = due;
        for turn in self.region.. {
            sleep(Duration::from_secs_f64(due).saturating_sub(shim::elapsed())).await;
            if over.load(Relaxed) {
                break;
            }

            let now = shim::elapsed();
            let times = self.script.times(self.region, now);

            // Without demand the caller checks again after half a second.
            due = due.max(now.as_secs_f64() - 1.0)
                + if times > 0.0 {
                    self.pause() / (self.rate * times)
                } else {
                    0.5
                };

            if let Some(next) = self.script.busy_again_at(now) {
                due = due.min(next.as_secs_f64() + self.pause() / self.rate);
            }
            if now.as_secs_f64() - last > HOLDS {
                kept = KeptConnections::default();
            }

            last = now.as_secs_f64();
            let up: Vec<&TrialNode> = self
                .nodes
                .iter()
                .filter(|node| node.up.load(Relaxed))
                .collect();
            if times > 0.0 && !up.is_empty() {
                self.ask_one(up[turn % up.len()], &mut kept).await;
            }
        }
    }

    /// A random multiple of the usual pause, from 0 to 2.
    fn pause(&mut self) -> f64 {
        self.rng.between(0..=2_000) as f64 / 1_000.0
    }

    async fn ask_one(&self, node: &TrialNode, kept: &mut KeptConnections) {
        let flow = &self.flows[self.flow];
        let at = shim::elapsed();
        let address = SocketAddr::new(node.address, flow.port);
        let answer = timeout(PATIENCE, async {
            if let Some(message) = flow.envoy_call.clone() {
                let (status, connection) =
                    envoy_calls::call(kept.envoy.remove(&node.number), address, message).await?;
                kept.envoy.insert(node.number, connection);
                return Some((status, false));
            }

            let mut sender = match kept.http1.remove(&node.number) {
                Some(mut sender) => match sender.ready().await {
                    Ok(()) => sender,
                    Err(_) => connect(address).await.ok()?,
                },
                None => connect(address).await.ok()?,
            };

            let mut request = Request::builder()
                .method(flow.method.clone())
                .uri(&flow.target)
                .body(Full::default())
                .ok()?;
            *request.headers_mut() = flow.headers.clone();

            let answer = exchange(&mut sender, request).await;
            kept.http1.insert(node.number, sender);
            match answer {
                RequestOutcome::Whole { status, .. } => {
                    Some((status.as_u16(), is_overload_refusal(&answer)))
                }
                RequestOutcome::Broken(_) | RequestOutcome::None(_) => None,
            }
        });

        let (status, is_shed) = answer
            .await
            .unwrap_or_default()
            .map_or((None, false), |(status, is_shed)| (Some(status), is_shed));
        let expected = status.is_some() && status == flow.answers;
        let outcome = status.map_or_else(|| "nothing".to_owned(), |status| status.to_string());
        self.trace.line(
            "caller",
            format_args!(
                "in region {} got {outcome} of node {} for {}",
                self.region, node.number, flow.target
            ),
        );

        let (flow, limited, ended) = (
            self.flow,
            !flow.buckets.is_empty() || flow.has_places,
            shim::elapsed(),
        );
        let asked = TrialRequest {
            flow,
            region: self.region,
            node: node.number,
            at,
            ended,
            status,
            is_shed,
            expected,
            limited,
        };
        lock(&self.asked).push(asked);
    }
}
