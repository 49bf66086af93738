//! A load balancer that probes `/readyz`, and the callers who reach the ready nodes through it.

use super::{
    files::{NODES, RATE},
    ledger::{Answer, Ledger, NO_RESPONSE},
};
use crate::{
    scenarios::{client::connect, cluster::NODE_PORT},
    shim,
    trace::Trace,
};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, client::conn::http1::SendRequest, header};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(2);

/// The most idle connections to one node. Further ones are closed.
const IDLE_MAX: usize = 10;

/// The pause between probes of a node that is not ready. It is short, so that callers find a node
/// that is ready too early.
const PROBE_INTERVAL_UNREADY: Duration = Duration::from_millis(200);
const PROBE_INTERVAL_READY: Duration = Duration::from_secs(2);

pub(super) struct Balancer {
    targets: RefCell<BTreeMap<usize, Target>>,
    pub(super) ledger: RefCell<Ledger>,
    trace: Trace,
}

#[derive(Default)]
struct Target {
    is_ready: bool,
    idle: Vec<SendRequest<Full<Bytes>>>,
}

pub(super) struct Response {
    pub(super) answer: Answer,
    /// What is left of the route's limit, according to the header `RateLimit`.
    pub(super) remaining: Option<u64>,
}

/// Which of the ready nodes gets a caller's next request.
#[derive(Clone, Copy)]
pub(super) enum Affinity {
    InTurn,
    Newest,
    Oldest,
}

impl Balancer {
    pub(super) fn new(trace: &Trace) -> Rc<Self> {
        Rc::new(Self {
            targets: RefCell::default(),
            ledger: RefCell::default(),
            trace: trace.clone(),
        })
    }

    pub(super) fn ready(&self) -> Vec<usize> {
        self.targets
            .borrow()
            .iter()
            .filter(|(_, target)| target.is_ready)
            .map(|(node, _)| *node)
            .collect()
    }

    pub(super) fn remove(&self, node: usize) {
        self.targets.borrow_mut().remove(&node);
    }

    /// Adds a node, and probes it until it is removed.
    pub(super) async fn probe(self: Rc<Self>, node: usize) {
        self.targets.borrow_mut().insert(node, Target::default());

        loop {
            let is_ready = self.get(node, "/readyz", None).await.answer.status == 200;
            let was_ready = self
                .targets
                .borrow_mut()
                .get_mut(&node)
                .map(|target| std::mem::replace(&mut target.is_ready, is_ready));
            let Some(was_ready) = was_ready else { return };
            if was_ready != is_ready {
                self.trace.line(
                    "balancer",
                    format_args!(
                        "{} is {}",
                        NODES[node],
                        if is_ready { "ready" } else { "not ready" }
                    ),
                );
            }

            sleep(if is_ready {
                PROBE_INTERVAL_READY
            } else {
                PROBE_INTERVAL_UNREADY
            })
            .await;
        }
    }

    /// Sends evenly spaced requests at half of the rate limit, for as long as the run lasts.
    pub(super) async fn call(self: Rc<Self>, caller: usize, key: String, affinity: Affinity) {
        for turn in 0..usize::MAX {
            let pause = sleep(Duration::from_secs(2) / RATE);
            let ready = self.ready();
            let chosen = match affinity {
                Affinity::InTurn => ready.get(turn % ready.len().max(1)),
                Affinity::Newest => ready.last(),
                Affinity::Oldest => ready.first(),
            };

            let answer = match chosen {
                Some(node) => {
                    self.get(*node, "/rate", Some(("x-api-key", &key)))
                        .await
                        .answer
                }
                None => Answer {
                    at: shim::elapsed(),
                    node: "the balancer",
                    status: 503,
                },
            };

            self.trace.line(
                "caller",
                format_args!("{caller} got {} from {}", answer.status, answer.node),
            );
            self.ledger.borrow_mut().answers.push(answer);
            pause.await;
        }
    }

    /// Sends one request to a node, whether or not it is ready.
    pub(super) async fn get(
        &self,
        node: usize,
        path: &str,
        header: Option<(&str, &str)>,
    ) -> Response {
        let request = Request::get(path).header(header::HOST, "shop.example");
        let request = header.into_iter().fold(request, |request, (name, value)| {
            request.header(name, value)
        });
        let exchanged = timeout(
            PATIENCE,
            self.exchange(
                node,
                request.body(Full::default()).expect("its parts are valid"),
            ),
        )
        .await;

        let (status, remaining) = exchanged.ok().flatten().unwrap_or((NO_RESPONSE, None));
        Response {
            answer: Answer {
                at: shim::elapsed(),
                node: NODES[node],
                status,
            },
            remaining,
        }
    }

    async fn exchange(
        &self,
        node: usize,
        request: Request<Full<Bytes>>,
    ) -> Option<(u16, Option<u64>)> {
        let idle = self.targets.borrow_mut().get_mut(&node)?.idle.pop();
        let mut connection = match idle.filter(|connection| !connection.is_closed()) {
            Some(connection) => connection,
            None => connect((turmoil::lookup(NODES[node]), NODE_PORT).into())
                .await
                .ok()?,
        };

        connection.ready().await.ok()?;
        let (head, body) = connection.send_request(request).await.ok()?.into_parts();
        body.collect().await.ok()?;

        // The connections are used in turn, so that none reaches the node's idle timeout just as a
        // request is sent.
        if let Some(target) = self
            .targets
            .borrow_mut()
            .get_mut(&node)
            .filter(|target| target.idle.len() < IDLE_MAX)
        {
            target.idle.insert(0, connection);
        }

        let limit = head
            .headers
            .get("ratelimit")
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default();

        Some((
            head.status.as_u16(),
            limit
                .split(';')
                .find_map(|part| part.strip_prefix("r=")?.parse().ok()),
        ))
    }
}
