//! The mock endpoints of both teams: a data store with a version for each path, whose responses
//! identify the request and its caller. The same host runs faulty endpoints that a bad change may
//! point to, a trace collector, a processor, a mirror, the OIDC issuer, and the service of lookups.

use super::{
    ext_proc::{self, EXT_PROC_PORT},
    issuer::{self, ISSUER_PORT},
    ledger::{Arrival, SharedLedger},
    lookups::{self, LOOKUP_PORT},
    routes::{Role, Site, TEAMS},
    tunnels::connections,
};
use crate::{rng::SeededRng, shim, trace::content_hash};
use bytes::Bytes;
use flate2::{Compression, read::GzEncoder};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    HeaderMap, Method, Request, Response,
    body::Incoming,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use std::{
    io::{self, Read as _},
    net::Ipv4Addr,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, copy, sink},
    time::sleep,
};
use turmoil::net::{TcpListener, TcpStream};

/// The address of the host that runs the mock endpoints. It is the address of the first host of any
/// simulation.
pub(super) const STORE: Ipv4Addr = Ipv4Addr::new(192, 168, 0, 1);
pub(super) const COLLECTOR_PORT: u16 = 4318;
pub(super) const PROCESSOR_PORT: u16 = 4400;
pub(super) const MIRROR_PORT: u16 = 4500;
/// Answers with a stream that never ends.
pub(super) const EVENTS_PORT: u16 = 4700;

/// The status with which the processor refuses a request for Bonn, or with an invalid body.
pub(super) const PROCESSOR_REFUSES: u16 = 406;

/// A card number that appears in each endpoint response and in a static file, and that a processor
/// masks.
pub(super) const CARD: &str = "4111-1111";

/// The start of the id of an MCP session, which each answer has. The endpoint's port follows.
pub(super) const SESSION: &str = "session-";

/// A header that all callers send, and the OpenAPI documents require.
pub(super) const TENANT: &str = "x-tenant";

const SITES: [Site; 3] = [Site::Right, Site::Wrong, Site::Failing];

/// One in this many requests takes the time `SLOW`, which is longer than a caller that disconnects
/// early waits.
const SLOW_ONE_IN: u64 = 10;
const SLOW: Duration = Duration::from_millis(300);

pub(super) fn port(team: usize, site: Site, role: Role) -> u16 {
    9000 + 100 * role as u16 + 10 * site as u16 + team as u16
}

/// How the endpoint names a caller whose credential no route has checked.
pub(super) fn name_of_credential(credential: &str) -> String {
    format!("{:08x}", content_hash(credential.as_bytes()) >> 32)
}

#[derive(Clone)]
struct Endpoint {
    seed: u64,
    port: u16,
    /// The team that this endpoint belongs to, and how it responds. `None` for the collector, the
    /// processor, the mirror, the issuer and the service of lookups.
    of: Option<(usize, Site, Role)>,
    ledger: SharedLedger,
}

pub(super) async fn serve(seed: u64, ledger: SharedLedger) -> turmoil::Result {
    let sites = (0..TEAMS.len()).flat_map(|team| SITES.map(|site| (team, site)));
    let sites = sites.flat_map(|(team, site)| {
        Role::ALL.map(|role| (port(team, site, role), Some((team, site, role))))
    });
    for (port, of) in sites.chain(
        [
            COLLECTOR_PORT,
            PROCESSOR_PORT,
            EXT_PROC_PORT,
            MIRROR_PORT,
            ISSUER_PORT,
            LOOKUP_PORT,
            EVENTS_PORT,
        ]
        .map(|port| (port, None)),
    ) {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        let endpoint = Endpoint {
            seed,
            port,
            of,
            ledger: ledger.clone(),
        };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(endpoint.clone().speak(stream));
            }
        });
    }

    connections::start_endpoints(&ledger).await?;
    std::future::pending().await
}

impl Endpoint {
    /// Takes HTTP/1.1 and HTTP/2, each with or without a PROXY header.
    async fn speak(self, stream: TcpStream) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        if stream.fill_buf().await?.starts_with(b"PROXY ") {
            stream.read_line(&mut String::new()).await?;
        }

        if self.port == EVENTS_PORT {
            let head = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
            stream.write_all(head).await?;
            return copy(&mut stream, &mut sink()).await.map(drop);
        }

        let is_h2 = stream.fill_buf().await?.starts_with(b"PRI ");
        if self.port == EXT_PROC_PORT {
            let service = service_fn(async |request: Request<Incoming>| {
                Ok::<_, !>(ext_proc::answer(request.into_body()))
            });
            return http2::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(stream), service)
                .await
                .map_err(io::Error::other);
        }

        // A task of its own, so that a write is carried out also if the gateway stops waiting.
        let service = service_fn(move |request| {
            let answering = tokio::spawn(self.clone().answer(request));
            async move { answering.await? }
        });
        let served = match is_h2 {
            true => {
                http2::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(stream), service)
                    .await
            }
            false => {
                http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .await
            }
        };

        served.map_err(io::Error::other)
    }

    async fn answer(self, request: Request<Incoming>) -> io::Result<Response<Full<Bytes>>> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        if self.port == PROCESSOR_PORT {
            let refuses = head.uri.query().is_some_and(|query| query.contains("Bonn"))
                || String::from_utf8_lossy(&body).contains("one");
            return Response::builder()
                .status(if refuses { PROCESSOR_REFUSES } else { 200 })
                .body(Full::default())
                .map_err(io::Error::other);
        }

        if self.port == LOOKUP_PORT {
            self.ledger
                .lock()
                .trace
                .line("store", format_args!("lookup of {}", head.uri.path()));
            return lookups::answer(&head).await.map_err(io::Error::other);
        }

        if self.port == ISSUER_PORT {
            let authorization = head
                .headers
                .get("authorization")
                .and_then(|value| value.to_str().ok());
            return Ok(Response::new(Full::from(
                issuer::answer(
                    head.uri.path(),
                    authorization,
                    &String::from_utf8_lossy(&body),
                )
                .to_string(),
            )));
        }

        let fixed_status = self.ledger.lock().fixed_status;
        if let Some(status) = fixed_status
            && head.uri.path() != "/healthz"
            && (self.of.is_some() || self.port == MIRROR_PORT)
        {
            // A status that does not exist breaks the connection.
            return Response::builder()
                .status(status)
                .header("content-type", "application/json")
                .body("{}".into())
                .map_err(io::Error::other);
        }

        if self.port == MIRROR_PORT {
            return self.answer_copy(head, &body).await;
        }

        let Some((team, site, role)) = self.of else {
            self.ledger.lock().look_for_secrets(
                "a trace or a log record for the collector",
                &String::from_utf8_lossy(&body),
            );
            return Ok(Response::default());
        };

        if head.uri.path() == "/healthz" {
            let status = if role == Role::First && self.ledger.lock().fails_probes {
                503
            } else {
                200
            };

            return Response::builder()
                .status(status)
                .body(Full::default())
                .map_err(io::Error::other);
        }

        let status = match site {
            Site::Right if self.ledger.lock().is_away[team] => 503,
            Site::Right if role != Role::Operation && is_throttled(&head.headers, &body) => {
                if head.headers["x-refusal"] == "402" {
                    402
                } else {
                    429
                }
            }
            Site::Right => 200,
            Site::Wrong => 404,
            Site::Failing => 500,
        };

        let arrival = Arrival {
            at: shim::elapsed(),
            team,
            site,
            role,
            status,
            target: head
                .uri
                .path_and_query()
                .map(ToString::to_string)
                .unwrap_or_default(),
            body: serde_json::from_slice(&body).unwrap_or_default(),
            headers: head.headers,
        };

        let path = head
            .uri
            .path()
            .trim_start_matches("/base")
            .replace("//", "/");
        let (number, mut version) = {
            let mut ledger = self.ledger.lock();
            let number = ledger.arrivals.len();
            ledger.trace.line(
                "store",
                format_args!(
                    "e{number}: {} {path} at {role:?} of the {site:?} site of {}",
                    head.method, TEAMS[team]
                ),
            );
            ledger.arrivals.push(arrival.clone());
            (number, ledger.version(&path))
        };

        let response = Response::builder()
            .header("x-made", number)
            .header("content-type", "application/json");
        let response = response.header("mcp-session-id", format!("{SESSION}{}", self.port));
        if status != 200 {
            let response = if status == 429 && number.is_multiple_of(4) {
                response.header("retry-after", 1)
            } else {
                response
            };

            return response
                .status(status)
                .body(Full::from("{}"))
                .map_err(io::Error::other);
        }

        // A read has the version of its beginning, and a write takes effect at its end, which
        // leaves the most time for a purge to be missed.
        if SeededRng::named(self.seed, &format!("arrival {number}")).one_in(SLOW_ONE_IN) {
            sleep(SLOW).await;
        }
        if head.method != Method::GET {
            version = self.ledger.lock().change(&path, Some(number));
        }

        if arrival
            .header("content-type")
            .is_some_and(|kind| kind == "application/grpc")
        {
            let head = Response::builder()
                .header("x-made", number)
                .header("content-type", "application/grpc")
                .header("grpc-status", 0);
            return head.body(Full::default()).map_err(io::Error::other);
        }

        let query: Vec<&str> = head
            .uri
            .query()
            .unwrap_or_default()
            .split('&')
            .filter(|pair| !pair.starts_with("api_key="))
            .collect();

        respond(response, &arrival.headers, &path, &query.join("&"), version)
            .map_err(io::Error::other)
    }

    /// The mirror hangs for one copy in three. Its answers repeat the copy's target and headers, as
    /// names and as values.
    async fn answer_copy(
        self,
        head: hyper::http::request::Parts,
        body: &[u8],
    ) -> io::Result<Response<Full<Bytes>>> {
        let target = head
            .uri
            .path_and_query()
            .map(ToString::to_string)
            .unwrap_or_default();
        let sent = head
            .headers
            .values()
            .filter_map(|value| value.to_str().ok())
            .chain(target.split(['=', '&']));

        let answer = serde_json::Value::from_iter(sent.map(|text| (text, text))).to_string();
        let team = usize::from(target.to_lowercase().contains(TEAMS[1]));
        let body = serde_json::from_slice(body).unwrap_or_default();
        let number = {
            let mut ledger = self.ledger.lock();
            ledger.mirrored.push(Arrival {
                at: shim::elapsed(),
                team,
                site: Site::Right,
                role: Role::First,
                status: 200,
                target,
                headers: head.headers,
                body,
            });

            ledger.mirrored.len()
        };

        if number.is_multiple_of(3) {
            std::future::pending::<()>().await;
        }

        Response::builder()
            .header("content-type", "application/json")
            .body(Full::from(answer))
            .map_err(io::Error::other)
    }
}

/// Whether to refuse this request. The first service of a route with `fallback` refuses every third
/// request that can fail over.
fn is_throttled(headers: &HeaderMap, body: &[u8]) -> bool {
    let header = |name: &str| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    };

    let can_go_on = header("x-attempt") == "first"
        || header("x-attempt") == "first-if-written" && !body.is_empty();
    can_go_on
        && header("content-type") != "application/grpc"
        && header("x-case")
            .parse()
            .is_ok_and(|case: usize| case.is_multiple_of(3))
}

/// Builds the mock endpoint's response. Like PostgREST, it answers a `Range` of rows with 200. One
/// item has an explicit freshness lifetime, and another is compressed even if the request does not
/// ask for that. The catalog is the same for all callers.
fn respond(
    mut response: hyper::http::response::Builder,
    headers: &HeaderMap,
    path: &str,
    query: &str,
    version: usize,
) -> hyper::http::Result<Response<Full<Bytes>>> {
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let unchecked = || {
        header("authorization")
            .or(header("x-api-key"))
            .map(name_of_credential)
    };

    let by = header("x-shoal-key")
        .map(String::from)
        .or_else(unchecked)
        .filter(|_| !path.ends_with("/catalog"));

    let range = header("range");
    let padding = ".".repeat(1_200);
    let body = json!({
        "host": header("x-forwarded-host"),
        "path": path,
        "query": query,
        "range": range,
        "by": by,
        "tenant": header(TENANT),
        "version": version,
        "internal": 1,
        "card": CARD,
        "padding": padding,
    });

    let mut body = body.to_string().into_bytes();
    if path.ends_with("/items/12") {
        let plain = std::mem::take(&mut body);
        GzEncoder::new(&plain[..], Compression::fast())
            .read_to_end(&mut body)
            .expect("it is in memory");
        response = response.header("content-encoding", "gzip");
    }

    let etag = format!("\"{:016x}\"", content_hash(&body));
    response = response.header("etag", &etag).header("x-units", 1);
    if path.ends_with("/items/1") {
        response = response.header("cache-control", "max-age=3600");
    }
    if let Some(range) = range {
        response = response.header("content-range", format!("{range}/*"));
    }

    if header("if-none-match") == Some(&etag) {
        response.status(304).body(Full::default())
    } else {
        response.body(Full::from(body))
    }
}
