//! An HTTP/1.1 connection to an endpoint, polled by the request that holds it.
//!
//! shoal has a codec of its own here for three reasons. The request polls the exchange itself,
//! without a task or a channel in between. An idle connection holds no buffer. And a response that
//! two parsers could read differently is refused before any of it is used. The submodules for heads
//! and bodies work on bytes only and use no sockets.

mod body;
mod head;
mod keep_alive;
mod read_buffer;
mod repeated_values;
mod request_writer;

pub(crate) use self::body::BodyError;
pub use self::head::{RESPONSE_FIELDS_MAX, RequestHead, ResponseHeadError};

use self::{
    body::BodyDecoder,
    head::{ParsedHead, ResponseExpectation},
    request_writer::RequestWriter,
};
use super::connect::is_certificate_alert;
use crate::{
    request_body::UploadBody,
    upstream::{
        permit::UpstreamPermit, pool::ticks, private::ConnectionOwner,
        proxy_header::CallerAddresses,
    },
};
use bytes::{Buf as _, Bytes, BytesMut};
use cluster::BoxStream;
use http::Response;
use http_body::{Frame, SizeHint};
use protocol::incoming_body::InterimResponses;
use std::{
    error::Error,
    fmt,
    future::{Future as _, poll_fn},
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead as _, ReadBuf},
    task::unconstrained,
};

/// The maximum size of a response's head, in bytes. Chrome has the same limit.
pub const RESPONSE_HEAD_MAX: usize = 256 * 1024;

/// The maximum number of interim responses (1xx) to one request.
const INTERIM_MAX: u32 = 64;

pub struct UpstreamH1 {
    stream: BoxStream,
    sending: RequestWriter,
    expectation: ResponseExpectation,
    /// The bytes received so far of a response head that is not complete yet.
    partial: BytesMut,
    /// Bytes that arrived after the head and are not decoded yet.
    unread_bytes: Bytes,
    remaining: BodyDecoder,
    /// Whether the endpoint keeps the connection open after this response.
    persistent: bool,
    interim_count: u32,
    /// Receives interim responses, if the caller accepts them.
    interims: Option<Arc<InterimResponses>>,
    /// Whether the connection has been idle before. Only then can its loss be due to the endpoint's
    /// idle timeout.
    pub(super) is_reused: bool,
    /// When the connection was opened, in ticks of the pool's coarse clock.
    pub(super) opened_at: u32,
    /// When the connection was last returned to the pool, in ticks of the pool's coarse clock.
    pub(super) idle_since: u32,
    /// When a request last took the connection, in ticks of the pool's coarse clock.
    pub(super) taken_at: u32,
    /// The idle time after which the endpoint may close the connection, in ticks of the pool's
    /// coarse clock.
    idle_max: u32,
    /// The caller that the connection's PROXY header has named.
    pub(super) caller: Option<CallerAddresses>,
    /// Whether a request has authenticated the connection, as with NTLM. It then never serves
    /// another caller.
    pub(super) is_private: bool,
    /// The downstream connection that this one is pinned to, as with NTLM, and where it waits for
    /// the next request. A pinned connection without an owner is closed.
    pub(super) owner: Option<Box<ConnectionOwner>>,
    permit: UpstreamPermit,
}

/// Why an exchange ended without a response.
pub enum ExchangeError {
    /// No byte of the request was written to the connection. Holds the whole request body, for
    /// another attempt.
    Unsent(UploadBody),
    /// The endpoint reports that it has not processed the request.
    Unprocessed,
    /// The exchange has failed at a point where the endpoint may already have seen the request.
    Broken(Box<dyn Error + Send + Sync>),
    /// The endpoint has refused shoal's certificate. With TLS 1.3 it says so only after shoal has
    /// ended its part of the handshake. The alert does not prove that the request was not read.
    Handshake(io::Error),
    /// The connection was closed before a response began.
    Closed,
    /// The response's head is malformed or ambiguous.
    InvalidHead(ResponseHeadError),
}

impl Error for ExchangeError {}

/// Leaves out the request body, which may hold secrets.
impl fmt::Debug for ExchangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for ExchangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unsent(_) => f.write_str("connection closed before the request was sent"),
            Self::Unprocessed => {
                f.write_str("the endpoint did not process the request (GOAWAY or REFUSED_STREAM)")
            }
            Self::Broken(error) => write!(f, "{error}"),
            Self::Handshake(error) => write!(f, "tls: {error}"),
            Self::Closed => f.write_str("connection closed without a response"),
            Self::InvalidHead(error) => write!(f, "invalid response head: {error}"),
        }
    }
}

/// A connection after the endpoint has accepted an upgrade, with the bytes that followed the
/// response's head. It counts as one of the endpoint's connections for as long as the permit is
/// held.
pub struct Tunnel {
    pub early_bytes: Bytes,
    pub stream: BoxStream,
    pub permit: UpstreamPermit,
}

impl UpstreamH1 {
    pub(super) fn open(stream: BoxStream, permit: UpstreamPermit, tick: u32) -> Box<Self> {
        Box::new(Self {
            stream,
            sending: RequestWriter::default(),
            expectation: ResponseExpectation::default(),
            partial: BytesMut::new(),
            unread_bytes: Bytes::new(),
            remaining: BodyDecoder::Done,
            persistent: true,
            interim_count: 0,
            interims: None,
            is_reused: false,
            opened_at: tick,
            idle_since: tick,
            taken_at: tick,
            idle_max: u32::MAX,
            caller: None,
            is_private: false,
            owner: None,
            permit,
        })
    }

    /// Whether an idle connection is still open and the endpoint has sent nothing on it.
    ///
    /// Polled outside tokio's budget: a task that has used up its budget gets "pending" for every
    /// stream, and would take a closed connection, or one with unexpected bytes, for a usable one.
    #[inline]
    pub(super) fn is_alive(&mut self, cx: &mut Context<'_>) -> bool {
        let mut byte = [0];
        pin!(unconstrained(poll_fn(
            |cx| Pin::new(&mut self.stream).poll_read(cx, &mut ReadBuf::new(&mut byte))
        )))
        .poll(cx)
        .is_pending()
    }

    /// Whether the last exchange is complete, so that the next one can begin.
    #[inline]
    pub(super) fn is_ready(&self) -> bool {
        self.persistent
            && self.sending.is_complete()
            && self.is_ended()
            && self.unread_bytes.is_empty()
    }

    /// Whether the endpoint may be about to close the connection, by the timeout that it has sent.
    ///
    /// The endpoint counts from the last byte that it sent. That time is unknown here if a caller
    /// reads its response slowly, so the time is counted from the request. After a long exchange, a
    /// new connection is opened.
    #[inline]
    pub(super) fn is_closing(&self, tick: u32) -> bool {
        tick.wrapping_sub(self.taken_at) >= self.idle_max
    }

    /// Prepares the connection for the pool, where no task polls it.
    #[inline]
    pub(super) fn set_idle(&mut self, tick: u32) {
        self.idle_since = tick;
        self.is_reused = true;
        self.interims = None;

        // Empty, but it may still hold the buffer that the response was read into.
        self.unread_bytes = Bytes::new();
        self.permit.clear_waker();
        self.permit.end_stream();
    }

    /// Prepares a request. [`UpstreamH1::poll_head`] sends it and passes interim responses to
    /// `interims`.
    #[inline]
    pub fn start_request(
        &mut self,
        head: &RequestHead<'_>,
        upload: UploadBody,
        interims: Option<Arc<InterimResponses>>,
    ) {
        (self.interim_count, self.interims) = (0, interims);
        self.expectation = head.response_expectation();
        self.is_private |= self.sending.begin(head, upload);
    }

    #[inline]
    pub fn lacks_owner(&self) -> bool {
        self.is_private && self.owner.is_none()
    }

    /// Sends the rest of a request whose endpoint has already switched protocols, so that no byte
    /// of its body is lost.
    pub fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ExchangeError>> {
        self.sending.poll(&mut self.stream, cx);
        if self.sending.is_under_way() {
            return Poll::Pending;
        }

        Poll::Ready(if self.sending.is_complete() {
            Ok(())
        } else {
            Err(self.lost(None))
        })
    }

    /// Sends the request and waits for the head of the response. Its body comes from
    /// [`UpstreamH1::poll_frame`].
    #[inline]
    pub fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response<()>, ExchangeError>> {
        self.sending.poll(&mut self.stream, cx);
        if let Some(upload) = self.sending.take_unsent() {
            return Poll::Ready(Err(ExchangeError::Unsent(upload)));
        }
        if self.sending.is_cut_short() {
            return Poll::Ready(Err(self.lost(None)));
        }

        loop {
            // An error in sending is reported only if there is no response: an endpoint may reject
            // a body, respond and close the connection.
            let arrived = match ready!(self.poll_arrival(cx)) {
                Ok(arrived) => arrived,
                Err(error) => return Poll::Ready(Err(self.lost(Some(error)))),
            };

            if arrived.is_empty() {
                return Poll::Ready(Err(self.lost(None)));
            }

            match self.read_head(arrived) {
                Ok(None) => {}
                Ok(Some(response)) => return Poll::Ready(Ok(response)),
                Err(error) => return Poll::Ready(Err(ExchangeError::InvalidHead(error))),
            }
        }
    }

    /// Returns the bytes that have arrived. Fails if the connection has to be closed.
    #[inline]
    fn poll_arrival(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        let arrived = read_buffer::poll_read(&mut self.stream, cx);
        if arrived.is_pending() && self.permit.poll_close(cx).is_ready() {
            return Poll::Ready(Err(io::Error::other(
                "the endpoint was removed and its drain timeout expired",
            )));
        }

        arrived
    }

    fn lost(&mut self, error: Option<io::Error>) -> ExchangeError {
        let error = match error {
            Some(error) if !self.is_reused && is_certificate_alert(&error) => {
                return ExchangeError::Handshake(error);
            }
            error => error,
        };

        match self.sending.take_failure().or(error) {
            Some(error) => ExchangeError::Broken(error.into()),
            None => ExchangeError::Closed,
        }
    }

    fn read_head(&mut self, arrived: Bytes) -> Result<Option<Response<()>>, ResponseHeadError> {
        // A head can only end at the end of a line, so it is not parsed again for every byte. Its
        // first bytes show another protocol.
        let is_parsed = self.partial.is_empty() || arrived.contains(&b'\n');
        let mut whole = if self.partial.is_empty() {
            arrived
        } else {
            self.partial.extend_from_slice(&arrived);
            std::mem::take(&mut self.partial).freeze()
        };

        while is_parsed && !whole.is_empty() {
            match head::parse(&whole, self.expectation)? {
                ParsedHead::Partial => break,
                ParsedHead::Interim(length) if length > RESPONSE_HEAD_MAX => {
                    return Err(ResponseHeadError::TooLarge);
                }
                ParsedHead::Final(parsed) if parsed.length > RESPONSE_HEAD_MAX => {
                    return Err(ResponseHeadError::TooLarge);
                }
                ParsedHead::Interim(length) => {
                    self.interim_count += 1;
                    if self.interim_count > INTERIM_MAX {
                        return Err(ResponseHeadError::Interim);
                    }

                    let head = whole.split_to(length);
                    if let Some(interims) = &self.interims
                        && let Some(response) = head::read_interim(&head)
                    {
                        interims.forward(&response);
                    }
                }
                ParsedHead::Final(parsed) => {
                    whole.advance(parsed.length);
                    self.unread_bytes = whole;
                    self.remaining = parsed.remaining;
                    self.persistent = parsed.persistent;
                    if let Some(idle) = parsed.idle_max {
                        self.idle_max = ticks(idle);
                    }
                    return Ok(Some(Response::from_parts(parsed.head, ())));
                }
            }
        }

        if whole.len() > RESPONSE_HEAD_MAX {
            return Err(ResponseHeadError::TooLarge);
        }

        self.partial = whole
            .try_into_mut()
            .unwrap_or_else(|shared| BytesMut::from(&*shared));

        Ok(None)
    }

    /// Returns the next piece of the response's body. Meanwhile the rest of the request is sent.
    pub fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.sending.poll(&mut self.stream, cx);
        if self.sending.is_cut_short() {
            return Poll::Ready(Some(Err(BodyError::Request)));
        }

        loop {
            match self.remaining.decode(&mut self.unread_bytes) {
                Ok(Some(frame)) => return Poll::Ready(Some(Ok(frame))),
                Ok(None) if self.is_ended() => return Poll::Ready(None),
                Ok(None) => {}
                Err(error) => return Poll::Ready(Some(Err(error))),
            }

            // Empty, but it may still hold a large buffer, and the endpoint may be quiet for long.
            self.unread_bytes = Bytes::new();
            let arrived = match ready!(self.poll_arrival(cx)) {
                Ok(arrived) => arrived,
                Err(error) => return Poll::Ready(Some(Err(BodyError::Lost(error)))),
            };

            if arrived.is_empty() {
                return Poll::Ready(self.remaining.connection_closed().err().map(Err));
            }
            self.unread_bytes = arrived;
        }
    }

    /// Takes the rest of a response body with a `Content-Length`, if exactly that many bytes are
    /// buffered and the request is completely sent.
    #[inline]
    pub fn take_arrived_body(&mut self) -> Option<Bytes> {
        let has_arrived = matches!(
            self.remaining,
            BodyDecoder::Length(length) if length == self.unread_bytes.len() as u64
        );
        (has_arrived && self.sending.is_complete()).then(|| {
            self.remaining = BodyDecoder::Done;
            std::mem::take(&mut self.unread_bytes)
        })
    }

    /// Whether the response is complete.
    #[inline]
    pub fn is_ended(&self) -> bool {
        self.remaining.is_done()
    }

    #[inline]
    pub fn size_hint(&self) -> SizeHint {
        self.remaining.size_hint()
    }

    /// Notes that the response may never end, so that the pool can open another connection in this
    /// one's place.
    pub fn begin_stream(&mut self) {
        self.permit.begin_stream();
    }

    pub fn into_tunnel(mut self: Box<Self>) -> Tunnel {
        self.begin_stream();
        let Self {
            stream,
            unread_bytes,
            permit,
            ..
        } = *self;

        Tunnel {
            early_bytes: Bytes::copy_from_slice(&unread_bytes),
            stream,
            permit,
        }
    }
}
