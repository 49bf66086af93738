//! A client that changes the header by which limits identify callers, so that each few requests
//! need a new bucket.

use super::{
    super::client::{connect, exchange},
    demand::RequestFlow,
};
use crate::{rng::SeededRng, shim};
use http_body_util::Full;
use hyper::{Request, header::HeaderValue};
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// Time between two values, and requests for each. The number is high enough that nodes report the
/// key to each other.
const PAUSE: Duration = Duration::from_millis(20);
const TIMES: u32 = 10;

pub(super) struct NewKeyClient {
    pub(super) nodes: Vec<IpAddr>,
    pub(super) flows: Arc<Vec<RequestFlow>>,
    pub(super) from: Duration,
    pub(super) to: Duration,
    pub(super) rng: SeededRng,
}

impl NewKeyClient {
    pub(super) async fn ask(mut self) {
        sleep(self.from.saturating_sub(shim::elapsed())).await;
        let limited: Vec<usize> = (0..self.flows.len())
            .filter(|flow| !self.flows[*flow].named_by.is_empty())
            .collect();
        while shim::elapsed() < self.to && !limited.is_empty() {
            let flow = limited[self.rng.between(0..=limited.len() as u64 - 1) as usize];
            let node = self.nodes[self.rng.between(0..=self.nodes.len() as u64 - 1) as usize];
            let name = format!("{:016x}", self.rng.draw());

            // Any response is correct, also a refusal.
            tokio::spawn(volley(Arc::clone(&self.flows), flow, node, name));
            sleep(PAUSE).await;
        }
    }
}

async fn volley(
    flows: Arc<Vec<RequestFlow>>,
    flow: usize,
    node: IpAddr,
    name: String,
) -> Option<()> {
    let flow = &flows[flow];
    let mut sender = connect(SocketAddr::new(node, flow.port)).await.ok()?;
    for _ in 0..TIMES {
        let mut request = Request::builder()
            .method(flow.method.clone())
            .uri(&flow.target)
            .body(Full::default())
            .ok()?;
        *request.headers_mut() = flow.headers.clone();

        for header in &flow.named_by {
            request
                .headers_mut()
                .insert(header, HeaderValue::from_str(&name).ok()?);
        }

        exchange(&mut sender, request).await;
    }

    Some(())
}
