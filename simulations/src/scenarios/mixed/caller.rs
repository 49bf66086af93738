//! Sends calls to the nodes, as browsers and programs behind a load balancer do, and records their
//! answers.

use super::{
    NODES,
    calls::{Answer, Call, GRPC, Place, Who},
    endpoint::TENANT,
    features::Names,
    ledger::SharedLedger,
    texts::{STRIKE, secret},
};
use crate::{
    rng::SeededRng,
    scenarios::cluster::NODE_PORT,
    shim::{self, EPOCH},
};
use bytes::Bytes;
use flate2::read::GzDecoder;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    HeaderMap, Request, Response,
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};
use std::{error::Error, io::Read as _, time::Duration};
use tokio::{
    task::{JoinSet, spawn_local},
    time::{sleep, timeout},
};
use turmoil::net::TcpStream;

pub(super) const HOST: &str = "shop.test";
pub(super) const SESSION_COOKIE: &str = "shoal-login-people=";

/// How long a caller waits for a response. A caller that disconnects early waits only for
/// `LEAVES_AFTER`.
const PATIENCE: Duration = Duration::from_secs(10);
const LEAVES_AFTER: Duration = Duration::from_millis(150);

/// Sends calls to the nodes that are ready, for as long as the ledger says.
pub(super) async fn keep_calling(
    ledger: SharedLedger,
    mut rng: SeededRng,
    from: Place,
    habits: Names,
) -> turmoil::Result {
    loop {
        sleep(if from == Place::Office {
            rng.millis(10..=90)
        } else {
            rng.millis(50..=350)
        })
        .await;

        let call = {
            let mut ledger = ledger.lock();
            let ready = ledger.ready_nodes();
            if !ledger.are_callers_active || ready.is_empty() {
                continue;
            }

            let node = *rng.pick(&ready);
            let is_strike = from == Place::Street && ledger.strikes_wanted > 0;
            ledger.strikes_wanted -= usize::from(is_strike);
            let is_repeatable = |call: &&Call| {
                (call.idempotency_key.is_some() || call.prefers_async) && call.from == from
            };

            let repeatable = ledger.calls.iter().rev().take(20).find(is_repeatable);
            match repeatable.filter(|_| rng.one_in(15)) {
                _ if is_strike => Call {
                    from,
                    query: STRIKE.into(),
                    ..Call::for_stamp(node, 0)
                },
                Some(earlier) => Call {
                    ended: None,
                    answer: None,
                    ..Call {
                        node,
                        ..earlier.clone()
                    }
                },
                None => {
                    let team = rng.below(2);
                    let call = Call::draw(&mut rng, node, &ledger.current[team], from, &habits);
                    let mcp_session = if rng.one_in(4) {
                        None
                    } else {
                        ledger.mcp_sessions.get(&call.path).cloned()
                    };

                    Call {
                        mcp_session,
                        ..call
                    }
                }
            }
        };

        spawn_local(send(ledger.clone(), call));
    }
}

/// Sends a call from the host that runs this, and returns it with its answer.
pub(super) async fn send(ledger: SharedLedger, call: Call) -> Call {
    let (number, call, headers) = {
        let mut ledger = ledger.lock();
        let number = ledger.begin_call(call);
        let call = ledger.calls[number].clone();
        let headers = headers(&call, call.key.map(|key| &*ledger.keys[key].value));
        (number, call, headers)
    };

    let patience = if call.habits.contains("leaving") {
        LEAVES_AFTER
    } else {
        PATIENCE
    };

    let answer = match timeout(patience, exchange(&call, headers)).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err("the caller leaves".to_owned()),
    };

    let mut ledger = ledger.lock();
    match &answer {
        Ok(answer) => ledger.trace.line(
            "caller",
            format_args!("{call} got {} of e{:?}", answer.status, answer.created),
        ),
        Err(why) => ledger
            .trace
            .line("caller", format_args!("{call} got nothing: {why}")),
    }

    ledger.end_call(number, answer.ok(), shim::elapsed());
    ledger.calls[number].clone()
}

/// Sends a call that is not recorded, and returns whether it is served.
pub(super) async fn is_served(call: Call) -> bool {
    matches!(
        timeout(PATIENCE, exchange(&call, headers(&call, None))).await,
        Ok(Ok(answer)) if answer.status < 400
    )
}

/// The operator's calls share one case, and a queue refuses one id for different requests.
fn delivery_id(call: &Call) -> String {
    if call.case == usize::MAX {
        format!("{}-{}", call.method, call.path)
    } else {
        call.case.to_string()
    }
}

/// The value of `Authorization` for a caller with a token.
pub(super) fn bearer(call: &Call) -> Option<String> {
    let subject = call.subject().filter(|_| !call.is_of_browser())?;
    let mut claims = json!({
        "iss": "https://login.test",
        "aud": "api",
        "sub": subject,
        "exp": EPOCH.as_secs() + 86_400,
    });

    if call.who == Who::Jorg {
        claims["name"] = if call.habits.contains("accents") {
            "Jörg"
        } else {
            "Joerg"
        }
        .into();
    } else {
        for (name, value) in [
            ("name", "Ann"),
            ("scope", "admin"),
            ("roles", "admin"),
            ("department", "sales"),
        ] {
            claims[name] = value.into();
        }
    }

    let key = EncodingKey::from_secret(
        secret(if call.who == Who::Forger {
            "guessed"
        } else {
            "signing"
        })
        .as_bytes(),
    )
    .expect("it is long enough");

    Some(format!(
        "Bearer {}",
        jsonwebtoken::encode(&Header::default(), &claims, &key).expect("any claims can be signed")
    ))
}

pub(super) fn headers(call: &Call, key: Option<&str>) -> Vec<(&'static str, String)> {
    let flag = |is_set: bool, value: &str| is_set.then(|| value.to_owned());
    let session = key
        .filter(|_| call.is_of_browser())
        .map(|session| format!("{SESSION_COOKIE}{session}"));
    let cookies = session
        .into_iter()
        .chain(call.returned.clone().map(|(_, cookie)| cookie))
        .reduce(|all, next| format!("{all}; {next}"));

    let all = [
        (TENANT, Some("north".into())),
        ("x-delivery", Some(delivery_id(call))),
        ("x-person", call.subject().map(String::from)),
        ("sec-fetch-site", flag(call.is_foreign, "cross-site")),
        (
            "origin",
            flag(call.is_foreign && call.is_write(), "https://evil.test"),
        ),
        ("x-case", Some(call.case.to_string())),
        ("authorization", bearer(call)),
        (
            "x-api-key",
            key.filter(|_| !call.is_of_browser()).map(String::from),
        ),
        ("cookie", cookies),
        ("mcp-session-id", call.mcp_session.clone()),
        ("x-beta", flag(call.is_beta, "1")),
        ("x-shopper", flag(call.is_shopper, "shopper")),
        ("origin", flag(call.is_of_app(), "https://app.test")),
        ("prefer", flag(call.prefers_async, "respond-async")),
        (
            "content-type",
            flag(
                call.is_write(),
                if call.habits.contains(GRPC) {
                    "application/grpc"
                } else {
                    "application/json"
                },
            ),
        ),
        (
            "accept-encoding",
            flag(call.habits.contains("gzip"), "gzip"),
        ),
        (
            "idempotency-key",
            call.idempotency_key.map(|key| format!("k{key}")),
        ),
        ("range", call.range.map(String::from)),
        (
            "if-none-match",
            call.held.as_ref().map(|(etag, _)| etag.clone()),
        ),
    ];

    all.into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}

/// Sends one request on a new connection, which is closed if the future is dropped.
async fn exchange(
    call: &Call,
    headers: Vec<(&'static str, String)>,
) -> Result<Answer, Box<dyn Error>> {
    let mut request = Request::builder().method(&call.method);
    for (name, value) in headers {
        request = request.header(name, value);
    }
    let body = Full::new(Bytes::from(call.body().unwrap_or_default()));

    // A body whose frames are mapped has no known length.
    let body = if call.is_write() && call.case % 3 == 1 {
        body.map_frame(|frame| frame).boxed()
    } else {
        body.boxed()
    };

    let stream = TokioIo::new(TcpStream::connect((NODES[call.node], NODE_PORT)).await?);
    let mut connection = JoinSet::new();
    let response = if call.habits.contains("h2") || call.habits.contains(GRPC) {
        let (mut sender, driver) = http2::handshake(TokioExecutor::new(), stream).await?;
        connection.spawn(driver);
        sender
            .send_request(
                request
                    .uri(format!("http://{}{}", call.host(), call.target()))
                    .body(body)?,
            )
            .await?
    } else {
        let (mut sender, driver) = http1::handshake(stream).await?;
        connection.spawn(driver);
        sender
            .send_request(
                request
                    .uri(call.target())
                    .header("host", call.host())
                    .body(body)?,
            )
            .await?
    };

    read(call, response).await
}

/// Takes the line that sets the session's cookie out of a response, and returns the cookie's value.
pub(super) fn take_session(headers: &mut HeaderMap) -> Option<String> {
    let lines = headers.get_all("set-cookie").iter().cloned();
    let (own, others): (Vec<_>, Vec<_>) =
        lines.partition(|line| line.as_bytes().starts_with(SESSION_COOKIE.as_bytes()));
    headers.remove("set-cookie");
    for line in others {
        headers.append("set-cookie", line);
    }

    Some(
        own.first()?
            .to_str()
            .ok()?
            .strip_prefix(SESSION_COOKIE)?
            .split(';')
            .next()?
            .to_owned(),
    )
}

async fn read(call: &Call, response: Response<Incoming>) -> Result<Answer, Box<dyn Error>> {
    let (mut head, body) = response.into_parts();
    let session = take_session(&mut head.headers);
    let header = |name: &str| {
        head.headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .map(String::from)
    };

    let mut bytes = body.collect().await?.to_bytes().to_vec();
    if header("content-encoding").is_some() && !bytes.is_empty() {
        let packed = std::mem::take(&mut bytes);
        GzDecoder::new(&packed[..]).read_to_end(&mut bytes)?;
    }

    let body = match &call.held {
        Some((_, held)) if head.status == 304 => held.clone(),
        _ => serde_json::from_slice(&bytes).unwrap_or(Value::Null),
    };

    let status = match header("grpc-status").as_deref() {
        None | Some("0") => head.status.as_u16(),
        Some("16") => 401,
        Some("7") => 403,
        Some("8") => 429,
        Some("14") => 503,
        Some(_) => 400,
    };

    Ok(Answer {
        status,
        sticky: header("set-cookie").and_then(|line| line.split(';').next().map(String::from)),
        cache_control: header("cache-control").unwrap_or_default(),
        created: header("x-made").and_then(|made| made.parse().ok()),
        message_id: header("x-shoal-message-id"),
        mcp_session: header("mcp-session-id").filter(|id| id.contains('.')),
        etag: header("etag"),
        session,
        body,
        text: format!("{:?} {}", head.headers, String::from_utf8_lossy(&bytes)),
    })
}
