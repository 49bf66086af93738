//! A caller that sends requests to one node, one after the other, while the node is up.

use super::super::client::{connect, exchange};
use crate::{
    history::{History, Id, RequestOutcome},
    rng::SeededRng,
};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, client::conn::http1::SendRequest, header};
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

pub(super) struct CutsCaller {
    number: u32,
    node: SocketAddr,
    /// Whether the node serves requests.
    up: Arc<AtomicBool>,
    rng: SeededRng,
    history: History,
    kept: Option<SendRequest<Full<Bytes>>>,
}

/// Longer than every deadline: a request that takes this long will not be answered.
const PATIENCE: Duration = Duration::from_secs(10);

impl CutsCaller {
    pub(super) fn new(
        seed: u64,
        number: u32,
        node: SocketAddr,
        up: Arc<AtomicBool>,
        history: History,
    ) -> Self {
        Self {
            number,
            node,
            up,
            rng: SeededRng::named(seed, &format!("caller {number}")),
            history,
            kept: None,
        }
    }

    pub(super) async fn ask(mut self, stop_callers: Arc<AtomicBool>) {
        let mut number = 0;
        while !stop_callers.load(Relaxed) {
            sleep(self.rng.millis(100..=700)).await;
            if self.up.load(Relaxed) {
                self.ask_one(Id {
                    caller: self.number,
                    number,
                })
                .await;
                number += 1;
            }
        }

        // The drain of the node closes the connections that are still open.
        self.history.caller_done();
        std::future::pending::<()>().await;
    }

    async fn ask_one(&mut self, id: Id) {
        let path = format!("/{id}");
        self.history
            .asked(id, Method::GET, &path, false, format!("GET {path}"));
        let mut sender = match self.connection().await {
            Ok(sender) => sender,
            Err(how) => return self.history.answered(id, RequestOutcome::None(how)),
        };

        let request = Request::get(&path)
            .header(header::HOST, "shop.example")
            .header("x-request", id.to_string());
        let request = request
            .body(Full::default())
            .expect("the parts of the request are valid");

        // After a timeout the request stays on record without an answer.
        if let Ok(answer) = timeout(PATIENCE, exchange(&mut sender, request)).await {
            self.history.answered(id, answer);
            self.kept = Some(sender);
        }
    }

    /// The kept connection if it still works, otherwise a new one.
    async fn connection(&mut self) -> Result<SendRequest<Full<Bytes>>, String> {
        if let Some(mut kept) = self.kept.take()
            && kept.ready().await.is_ok()
        {
            return Ok(kept);
        }
        connect(self.node).await
    }
}
