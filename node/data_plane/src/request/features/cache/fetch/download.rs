//! Reads the body of a response that may be stored. If it takes long, the waiting requests get it
//! as it arrives.

use super::{AttemptEnd, Fetch, Fetched, Storable, Timing, WaitingCaller};
use crate::request::state::response_body::{
    ResponseBody, ResponseError,
    relayed_body::{self, Relay, RelayedFrame},
};
use bytes::Bytes;
use cache::{
    coming_body::{BodyPiece, BodyReader as _, ComingBody},
    fetches::{FetchFailure, Offer},
    outcome::NotStored,
    store::Reservation,
};
use http::response::Parts;
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::sleep;

/// How long a cache fetch waits for the complete body before it starts streaming the response to
/// the caller.
const HELD_FOR: Duration = Duration::from_millis(50);

/// How long other requests may join a cache fetch whose response body has an unknown length and so
/// may never end.
const STREAM_AWAITED_FOR: Duration = Duration::from_secs(5);

/// A response body that is arriving.
struct Download {
    /// The response without its body, which the other waiting requests may accept once streaming
    /// has begun.
    offer: Option<Offer>,
    /// The stream for the requests that have accepted the offer.
    coming: Arc<ComingBody>,
    /// The stream for the request that has caused the fetch, once streaming has begun.
    relay: Option<Relay>,
    received: Vec<u8>,
}

impl Download {
    fn is_streaming(&self) -> bool {
        self.relay.is_some()
    }
}

impl Fetch {
    /// Reads the body and stores the response.
    ///
    /// The caller gets a body that is complete within `HELD_FOR` in one piece, and a slower one as
    /// a stream. If the body turns out not to be storable, because it grows too large or has
    /// trailers, the rest of it is passed on to the requests that have begun to receive it.
    pub(super) async fn read_body(
        &mut self,
        head: Parts,
        mut body: ResponseBody,
        storable: Storable,
        timing: Timing,
        mut memory: Reservation,
        caller: &mut WaitingCaller,
    ) {
        let length = body.size_hint().exact();
        let mut hold_timer = pin!(sleep(HELD_FOR));
        let mut join_timer = pin!(sleep(STREAM_AWAITED_FOR));
        let mut download = Download {
            offer: None,
            coming: Arc::new(ComingBody::new(length)),
            relay: None,
            received: Vec::with_capacity(length.unwrap_or_default() as usize),
        };

        // The loop returns when the body ends or breaks off. It is left by `break` only if the body
        // cannot be stored, with the reason and the frame that has not been passed on yet.
        let (why, next_frame) = loop {
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame,
                () = &mut hold_timer, if !download.is_streaming() => {
                    self.begin_streaming(&mut download, &head, storable.clone(), timing, caller);
                    continue;
                }
                () = &mut join_timer, if length.is_none() && self.lead.is_some() => {
                    // Releases the requests that still wait. The download goes on.
                    self.end(Err(FetchFailure::Unstorable(Some(NotStored::Stream))));
                    continue;
                }
            };

            let frame = match frame {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return self.break_off(download, error, caller),
                None => return self.complete(download, &head, storable, timing, caller),
            };
            let data = match frame.into_data() {
                Ok(data) => data,
                Err(trailers) => break (NotStored::Stream, trailers),
            };

            let size = download.received.len() + data.len();
            if let Err(why) = self.make_room(&mut memory, size as u64) {
                break (why, Frame::data(data));
            }
            self.append(&mut download, &data);
        };

        let mut readers = download.coming.take_readers();
        self.end_unstored(why, head.status);
        let relay = download.relay.unwrap_or_else(|| {
            let body_so_far = self.environment.cache.store.lent.lend(&download.received);
            caller.begin_relay(&head, body_so_far, length, Some(why))
        });

        // If no other request receives the body, the caller reads the rest of it directly.
        if readers.is_empty() {
            return relay.end(RelayedFrame::Rest(next_frame, body));
        }

        // The rest may take long, so the memory is released first.
        drop(download.received);
        drop(memory);
        readers.push(Box::new(relay));
        relayed_body::pass_on(next_frame, body, readers).await;
    }

    /// Sends the caller the head and what has arrived of the body, and prepares the offer for the
    /// other waiting requests.
    fn begin_streaming(
        &self,
        download: &mut Download,
        head: &Parts,
        storable: Storable,
        timing: Timing,
        caller: &mut WaitingCaller,
    ) {
        let cache = &self.environment.cache;
        let body_so_far = cache.store.lent.lend(&download.received);
        download.coming.push(&body_so_far);
        download.relay = Some(caller.begin_relay(head, body_so_far, download.coming.length, None));

        let no_body = cache.new_body([].into());
        download.offer = Some(Offer {
            response: self.new_response(head.status, &head.headers, no_body, storable, timing),
            coming: Some(download.coming.clone()),
        });
    }

    /// Adds a piece to the body, and streams it if streaming has begun.
    fn append(&mut self, download: &mut Download, data: &Bytes) {
        download.received.extend_from_slice(data);
        let (Some(relay), Some(offer)) = (&download.relay, &download.offer) else {
            return;
        };

        // Copied, because a slice would keep the buffer of the connection alive.
        let data = self.environment.cache.store.lent.lend(data);
        download.coming.push(&data);
        relay.send(BodyPiece::Data(data));
        if let Some(lead) = &mut self.lead {
            lead.offer(offer.clone());
        }
    }

    fn break_off(&mut self, download: Download, error: ResponseError, caller: &mut WaitingCaller) {
        caller.attempts.break_off(&error);
        self.count_not_stored(NotStored::BrokenOff);
        drop(download.coming.take_readers());
        let Some(relay) = download.relay else {
            return self.fail(error.into(), caller);
        };

        caller.end_attempt(self.now(), AttemptEnd::Failed);
        self.end(Err(FetchFailure::Outage));
        relay.end(RelayedFrame::Error(error));
    }

    /// Stores the complete response, and ends it for all requests that receive it.
    fn complete(
        &mut self,
        download: Download,
        head: &Parts,
        storable: Storable,
        timing: Timing,
        caller: &mut WaitingCaller,
    ) {
        // A vector with spare room is copied, because the allocator would keep that room.
        let received = download.received;
        let bytes = if received.len() == received.capacity() {
            received.into()
        } else {
            received[..].into()
        };
        let body = self.environment.cache.new_body(bytes);
        let response = self.new_response(head.status, &head.headers, body, storable, timing);
        let not_stored = self.store(&response);

        let end = if head.status.is_server_error() {
            AttemptEnd::Failed
        } else {
            AttemptEnd::Succeeded
        };
        caller.end_attempt(self.now(), end);
        caller.send(Ok(Fetched::Whole {
            response,
            is_revalidated: false,
            not_stored,
        }));

        for reader in &download.coming.take_readers() {
            reader.send(BodyPiece::End);
        }
        if let Some(relay) = &download.relay {
            relay.send(BodyPiece::End);
        }
    }
}
