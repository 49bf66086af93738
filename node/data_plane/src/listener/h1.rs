//! Serves a connection that speaks HTTP/1.
//!
//! hyper reads and writes the messages. Its buffers live as long as its connection object, but the
//! caller's connection may live longer: once it has been idle for a moment, the object ends and
//! frees its memory, and the next byte from the caller starts another. It also ends before a body
//! that `direct_body` writes.

use super::{
    connection_driver::{CLOSE_TIMEOUT, DrivenConnection, drive},
    direct_body::{self, DirectBody, Handover},
    guarded_stream::GuardedStream,
};
use crate::request::{
    self, Rejection,
    connection::{
        ConnectionContext,
        timer::{ConnectionTimer, Sequel},
    },
};
use http::{HeaderValue, Request, Response, StatusCode, Version, header, request::Parts};
use http_body::Body as _;
use hyper::{
    body::Incoming,
    server::conn::http1,
    service::{HttpService, service_fn},
};
use hyper_util::rt::TokioIo;
use live::drain::DrainStage;
use protocol::{
    incoming_body::IncomingBody,
    message_splitter::{BodyLength, MalformedMessage},
    request_target::RawTarget,
};
use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use telemetry::metrics::ConnectionEnd;
use tokio::io::AsyncWriteExt as _;

pub(super) async fn serve(
    mut io: GuardedStream,
    caller: Arc<ConnectionContext>,
) -> Result<(), ConnectionEnd> {
    caller.timer.allow_suspend();

    loop {
        // Boxed, so that this memory is used only while requests are served.
        match request::boxed(|| serve_requests(io, &caller)).await {
            CodecEnd::Closed(ended) => return ended,
            CodecEnd::UnreadHead(unread, why, ended) => {
                Box::pin(refuse(unread, &caller, why)).await;
                return Err(ended);
            }
            CodecEnd::Suspended(idle) => io = idle,
            CodecEnd::HeadSent(open, mut body) => {
                io = open;
                if !request::boxed(|| direct_body::send(&mut body, &mut io, &caller)).await? {
                    return Ok(());
                }
                io.resume(&[]);
                continue;
            }
        }

        if let Some(ended) = wait_for_request(&mut io, &caller).await {
            return ended;
        }
    }
}

/// How one of hyper's HTTP/1 connection objects has ended. The caller's connection may outlive it.
enum CodecEnd {
    /// The caller's connection has ended together with hyper's connection object, or has become a
    /// tunnel.
    Closed(Result<(), ConnectionEnd>),
    /// A request could not be parsed and has not been answered yet.
    UnreadHead(GuardedStream, Rejection, ConnectionEnd),
    Suspended(GuardedStream),
    HeadSent(GuardedStream, Box<DirectBody>),
}

async fn serve_requests(mut io: GuardedStream, caller: &Arc<ConnectionContext>) -> CodecEnd {
    let (handover, takes_files) = (&Handover::default(), io.takes_files());
    let service = service_fn(|request: Request<Incoming>| {
        let (mut parts, body) = request.into_parts();

        // Set before hyper reads on, so that it gets no bytes after this message.
        caller.timer.set_body_length(
            body.size_hint()
                .exact()
                .map_or(BodyLength::Chunked, BodyLength::Known),
        );

        if let Some(target) = caller.timer.take_sent_target() {
            parts.extensions.insert(RawTarget(target.into()));
        }

        async move { Ok::<_, !>(answer(caller, &mut parts, body, handover, takes_files).await) }
    });

    let connection = builder(caller)
        .serve_connection(TokioIo::new(io), service)
        .with_upgrades();
    let mut connection = DownstreamH1::new(connection, handover, &caller.timer);
    let ended = drive(&mut connection, caller).await;

    let DownstreamH1 {
        connection,
        is_suspended,
        rejection,
        is_head_sent,
        ..
    } = connection;
    let Some(parts) = connection.into_parts() else {
        return CodecEnd::Closed(ended);
    };

    let mut io = parts.io.into_inner();
    if is_head_sent
        && ended.is_ok()
        && let Some(mut body) = handover.take()
    {
        body.is_last |= !io.is_between_requests();
        return CodecEnd::HeadSent(io, body);
    }

    let rejection = match (ended, rejection) {
        (Err(ConnectionEnd::HeadTimeout), _) if caller.timer.is_in_head() => {
            Some(Rejection::HeadTooSlow)
        }
        (_, rejection) => rejection.or_else(|| io.malformed().map(malformed)),
    };

    match rejection {
        Some(why) => CodecEnd::UnreadHead(io, why, ended.err().unwrap_or(ConnectionEnd::Malformed)),
        None if is_suspended && ended.is_ok() => {
            io.resume(&parts.read_buf);
            CodecEnd::Suspended(io)
        }
        None => CodecEnd::Closed(ended),
    }
}

async fn answer(
    caller: &Arc<ConnectionContext>,
    parts: &mut Parts,
    body: Incoming,
    handover: &Handover,
    takes_files: bool,
) -> Response<request::ResponseBody> {
    if caller.count_request() {
        caller.timer.close_after_response();
    }

    let (version, is_last) = (parts.version, asks_to_close(parts));
    let mut response = request::serve(caller, parts, IncomingBody::H1(body), None).await;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        caller.timer.set_body_length(BodyLength::Tunnel);
    } else if caller.timer.closes_after_response() {
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
    } else if response.body().is_streamed()
        && version == Version::HTTP_11
        && let Some(body) = request::ResponseBody::take_direct(&mut response, takes_files)
    {
        let direct = DirectBody { body, is_last };
        if direct.is_file() {
            caller.timer.set_sequel(Sequel::File);
        }
        handover.set(direct);
    } else if is_last {
        // All of the request is read, or the connection would close for that reason. So hyper has
        // nothing to wait for after this response.
        caller.timer.set_sequel(Sequel::Close);
    }

    response
}

/// Whether the caller says that this request is the last of its connection.
fn asks_to_close(request: &Parts) -> bool {
    if !request.headers.contains_key(header::CONNECTION) {
        return request.version == Version::HTTP_10;
    }

    let mut lines = request.headers.get_all(header::CONNECTION).iter();
    lines.any(|line| line == "close" || (line != "keep-alive" && lists_close(line)))
}

fn lists_close(line: &HeaderValue) -> bool {
    let mut options = line.as_bytes().split(|byte| *byte == b',');
    options.any(|option| option.trim_ascii().eq_ignore_ascii_case(b"close"))
}

fn builder(caller: &ConnectionContext) -> http1::Builder {
    let bounds = &caller.settings.listener.bounds;
    let mut builder = http1::Builder::new();
    let [usual, largest] = [bounds.head_size.0, caller.head_size_max()]
        .map(|size| usize::try_from(size).unwrap_or(usize::MAX));
    builder.max_header_size(largest).max_buf_size(
        usual
            .saturating_mul(2)
            .clamp(64 * 1024, 1024 * 1024)
            .max(largest),
    );

    // 100 is also hyper's default, and only the default keeps the table of fields on the stack.
    if bounds.head_count != 100 {
        builder.max_headers(bounds.head_count);
    }

    // A caller that closes its sending side may still wait for the response. One that has gone
    // completely resets its connection.
    builder.half_close(true);
    builder
}

/// Answers a request that could not be parsed, and closes the connection.
async fn refuse(mut io: GuardedStream, caller: &Arc<ConnectionContext>, why: Rejection) {
    io.prepare_rejection();
    caller.timer.restart_for_rejection();

    let service = service_fn(|request: Request<Incoming>| {
        caller.timer.set_body_length(BodyLength::Known(0));
        let response = request::reject_unread(caller, &request.into_parts().0, why.clone());
        async move { Ok::<_, !>(response) }
    });
    let connection = builder(caller)
        .serve_connection(TokioIo::new(io), service)
        .with_upgrades();

    // The caller of this function already knows why the connection ends.
    let _ = drive(
        &mut DownstreamH1::new(connection, &Handover::default(), &caller.timer),
        caller,
    )
    .await;
}

/// Waits for the next request on an idle connection. Returns `None` once one has begun.
async fn wait_for_request(
    io: &mut GuardedStream,
    caller: &ConnectionContext,
) -> Option<Result<(), ConnectionEnd>> {
    let until = caller.timer.idle_until(&caller.settings.listener.bounds);
    let ended = tokio::select! {
        biased;
        received = io.wait_for_bytes() => match received {
            Ok(true) => {
                caller.timer.head_received();
                return None;
            }
            Ok(false) => Ok(()),
            Err(_) => return Some(Err(ConnectionEnd::Broken)),
        },
        () = caller.listener.drain.wait_for(DrainStage::Closed) => Ok(()),
        () = tokio::time::sleep_until(until.into()) => Err(ConnectionEnd::Idle),
    };

    let _ = tokio::time::timeout(CLOSE_TIMEOUT, io.shutdown()).await;
    Some(ended)
}

struct DownstreamH1<'a, C> {
    connection: C,
    handover: &'a Handover,
    timer: &'a ConnectionTimer,
    /// Whether hyper's connection object ends because it has written the head for the body in
    /// `handover`.
    is_head_sent: bool,
    /// Whether hyper's connection object ends only to free its memory.
    is_suspended: bool,
    /// The error response for a request head that hyper could not parse.
    rejection: Option<Rejection>,
}

impl<'a, C> DownstreamH1<'a, C> {
    fn new(connection: C, handover: &'a Handover, timer: &'a ConnectionTimer) -> Self {
        Self {
            connection,
            handover,
            timer,
            is_head_sent: false,
            is_suspended: false,
            rejection: None,
        }
    }
}

impl<S> DrivenConnection
    for DownstreamH1<'_, http1::UpgradeableConnection<TokioIo<GuardedStream>, S>>
where
    S: HttpService<Incoming, ResBody = request::ResponseBody> + Unpin,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    http1::UpgradeableConnection<TokioIo<GuardedStream>, S>:
        Future<Output = hyper::Result<()>> + Unpin,
{
    const ANNOUNCES_SHUTDOWN: bool = false;
    const IS_MULTIPLEXED: bool = false;

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ConnectionEnd>> {
        let polled = Pin::new(&mut self.connection).poll(cx);
        if self.handover.is_set() && polled.is_pending() && !self.timer.is_write_blocked() {
            self.is_head_sent = true;
            return Poll::Ready(Ok(()));
        }

        polled.map_err(|error| {
            self.rejection = rejection(&error);
            match &self.rejection {
                None => ConnectionEnd::Broken,
                Some(Rejection::HeadTooLarge | Rejection::UriTooLong) => {
                    ConnectionEnd::HeadTooLarge
                }
                Some(_) => ConnectionEnd::Malformed,
            }
        })
    }

    fn begin_shutdown(&mut self) {
        Pin::new(&mut self.connection).graceful_shutdown();
    }

    fn suspend(&mut self) {
        self.is_suspended = true;
        self.begin_shutdown();
    }
}

fn malformed(why: MalformedMessage) -> Rejection {
    match why {
        MalformedMessage::Fragment => Rejection::BadTarget(why.as_str()),
        why => Rejection::BadRequest(why.as_str()),
    }
}

/// Selects the response for a head that hyper could not parse. `None` if the error is not about a
/// head.
fn rejection(error: &hyper::Error) -> Option<Rejection> {
    if !error.is_parse() && !error.is_parse_too_large() {
        return None;
    }

    // hyper distinguishes these errors only by their text.
    Some(match error.to_string().as_str() {
        "message head is too large" => Rejection::HeadTooLarge,
        "URI too long" => Rejection::UriTooLong,
        "invalid URI" => Rejection::BadTarget(
            "the request target is not a valid path or URI, or contains a control character",
        ),
        "invalid HTTP method parsed" => {
            Rejection::BadRequest("invalid HTTP method in the request line")
        }
        "invalid HTTP version parsed" => Rejection::BadRequest(
            "malformed request line: expected a method, a target and HTTP/1.1, separated by \
             single spaces; encode spaces in the target as %20",
        ),
        "invalid HTTP version parsed (found HTTP2 preface)" => {
            Rejection::BadRequest("HTTP/2 is not enabled on this listener")
        }
        "invalid HTTP header parsed" => {
            Rejection::BadRequest("malformed header: expected `name: value` on a single line")
        }
        "invalid content-length parsed" => {
            Rejection::BadRequest("invalid Content-Length: expected a single number")
        }
        "invalid transfer-encoding parsed" => {
            Rejection::BadRequest("invalid Transfer-Encoding: expected `chunked`")
        }
        "unexpected transfer-encoding parsed" => {
            Rejection::BadRequest("Transfer-Encoding is not allowed in HTTP/1.0")
        }
        _ => Rejection::BadRequest("malformed request line or headers"),
    })
}
