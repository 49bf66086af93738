//! The callers of one service. Their requests come at random times, whatever has become of earlier
//! ones: callers that wait for each response would slow down with the service, and hide its
//! overload.

use super::{
    super::client::{connect, exchange, is_overload_refusal},
    SERVICE_HEADER, SpikeTimes,
};
use crate::{history::RequestOutcome, rng::SeededRng, shim, trace::Trace};
use bytes::Bytes;
use cluster::lock;
use config::Importance;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Request, StatusCode, client::conn::http1::SendRequest, header::HeaderName,
};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// After this time a caller gives up and closes its connection.
const PATIENCE: Duration = Duration::from_secs(1);

/// The share of requests that are critical, if the service has other routes, too.
const CRITICAL_SHARE: f64 = 0.1;

/// The address of the first caller, which nodes read from `X-Forwarded-For`.
const FIRST_CALLER: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);

/// The request for one route.
pub(crate) struct SpikeRoute {
    pub(crate) importance: Importance,
    pub(crate) port: u16,
    pub(crate) method: Method,
    pub(crate) target: String,
    pub(crate) headers: HeaderMap,
    /// Headers for which each caller has a value of its own.
    pub(crate) named_by: Vec<HeaderName>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SpikeRequest {
    pub(crate) at: Duration,
    pub(crate) importance: Importance,
    pub(crate) outcome: SpikeOutcome,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SpikeOutcome {
    InTime,
    /// A node has shed the request to protect the overloaded service.
    Refused,
    OverLimit,
    /// The response was late or an error, or there was none.
    Lost,
}

pub(crate) struct SpikeCallers {
    /// The number that identifies the service.
    pub(crate) service: usize,
    pub(crate) routes: Vec<SpikeRoute>,
    /// The number of callers, each with its own address.
    pub(crate) count: u32,
    /// The address of each node, and whether it serves requests.
    pub(crate) nodes: Vec<(IpAddr, Arc<AtomicBool>)>,
    pub(crate) times: SpikeTimes,
    pub(crate) in_time: Duration,
    /// The finished requests, in the order in which they ended.
    pub(crate) asked: Arc<Mutex<Vec<SpikeRequest>>>,
    pub(crate) trace: Trace,
}

type IdleConnections = Mutex<BTreeMap<SocketAddr, Vec<SendRequest<Full<Bytes>>>>>;

impl SpikeCallers {
    /// Sends each request to a random node of those that run.
    pub(crate) async fn ask(self, mut rng: SeededRng) {
        let callers = Arc::new(self);
        let idle = Arc::new(IdleConnections::default());
        let mut due = callers.times.first;
        while due < callers.times.last {
            if let Some(wait) = due.checked_sub(shim::elapsed()) {
                sleep(wait).await;
            }

            let up: Vec<IpAddr> = callers
                .nodes
                .iter()
                .filter(|(_, up)| up.load(Relaxed))
                .map(|(address, _)| *address)
                .collect();

            if !up.is_empty() {
                let node = up[rng.below(up.len())];
                let route = callers.draw_route(&mut rng);
                let caller = rng.below(callers.count as usize);
                tokio::spawn(Arc::clone(&callers).ask_one(
                    node,
                    route,
                    caller as u32,
                    Arc::clone(&idle),
                ));
            }

            due += Duration::from_secs_f64(rng.pause() / callers.times.rate(due));
        }
    }

    fn draw_route(&self, rng: &mut SeededRng) -> usize {
        let (critical, others): (Vec<usize>, Vec<usize>) = (0..self.routes.len())
            .partition(|route| self.routes[*route].importance == Importance::Critical);
        let among = if others.is_empty() || !critical.is_empty() && rng.fraction() < CRITICAL_SHARE
        {
            critical
        } else {
            others
        };

        among[rng.below(among.len())]
    }

    async fn ask_one(
        self: Arc<Self>,
        node: IpAddr,
        route: usize,
        caller: u32,
        idle: Arc<IdleConnections>,
    ) {
        let route = &self.routes[route];
        let at = shim::elapsed();
        let address = SocketAddr::new(node, route.port);
        let answer = timeout(PATIENCE, send(address, self.request(route, caller), &idle))
            .await
            .ok()
            .flatten();

        let took = shim::elapsed() - at;
        let outcome = match &answer {
            Some(RequestOutcome::Whole {
                status: StatusCode::OK,
                ..
            }) if took < self.in_time => SpikeOutcome::InTime,
            Some(RequestOutcome::Whole {
                status: StatusCode::TOO_MANY_REQUESTS,
                ..
            }) => SpikeOutcome::OverLimit,
            Some(answer) if is_overload_refusal(answer) => SpikeOutcome::Refused,
            _ => SpikeOutcome::Lost,
        };

        let status = match &answer {
            Some(RequestOutcome::Whole { status, .. }) => status.as_str(),
            _ => "nothing",
        };

        self.trace.line(
            "caller",
            format_args!(
                "got {status} of {node} for {} after {} ms: {outcome:?}",
                route.target,
                took.as_millis()
            ),
        );

        lock(&self.asked).push(SpikeRequest {
            at,
            importance: route.importance,
            outcome,
        });
    }

    fn request(&self, route: &SpikeRoute, caller: u32) -> Option<Request<Full<Bytes>>> {
        let mut request = Request::builder()
            .method(route.method.clone())
            .uri(&route.target)
            .body(Full::default())
            .ok()?;
        let headers = request.headers_mut();
        headers.clone_from(&route.headers);
        headers.insert(SERVICE_HEADER, self.service.into());

        headers.insert(
            "x-forwarded-for",
            Ipv4Addr::from(u32::from(FIRST_CALLER) + caller)
                .to_string()
                .parse()
                .ok()?,
        );

        for name in route.named_by.iter() {
            headers.insert(name, caller.into());
        }

        Some(request)
    }
}

async fn send(
    to: SocketAddr,
    request: Option<Request<Full<Bytes>>>,
    idle: &IdleConnections,
) -> Option<RequestOutcome> {
    let kept = lock(idle).entry(to).or_default().pop();
    let mut sender = match kept {
        Some(sender) if !sender.is_closed() => sender,
        _ => connect(to).await.ok()?,
    };

    sender.ready().await.ok()?;
    let answer = exchange(&mut sender, request?).await;
    if matches!(answer, RequestOutcome::Whole { .. }) {
        lock(idle).entry(to).or_default().push(sender);
    }

    Some(answer)
}
