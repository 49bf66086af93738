//! Reads from endpoints into one buffer per thread, so that connections need none of their own.

use bytes::{Bytes, BytesMut};
use cluster::BoxStream;
use std::{
    cell::RefCell,
    future::Future as _,
    io,
    pin::pin,
    task::{Context, Poll, ready},
};
use tokio::io::AsyncReadExt as _;

/// The maximum size of one read, in bytes.
const READ_MAX: usize = 128 * 1024;

/// The largest read that is copied, in bytes. Larger pieces keep the memory that they were read
/// into. Smaller ones are copied, so that they do not keep the whole buffer alive.
const COPIED_MAX: usize = 8 * 1024;

thread_local! {
    /// The buffer for reads from endpoints. All connections of the thread share it, and use it one
    /// at a time.
    static BUFFER: RefCell<BytesMut> = RefCell::default();
    /// The thread's buffer for small reads from endpoints, one at a time. Most are sent on before
    /// the next is read, so this memory stays in the CPU cache.
    static PIECE: RefCell<BytesMut> = RefCell::new(BytesMut::with_capacity(COPIED_MAX));
}

/// Returns the bytes that have arrived; none if the endpoint has closed its side.
#[inline]
pub(super) fn poll_read(stream: &mut BoxStream, cx: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
    BUFFER.with_borrow_mut(|buffer| {
        buffer.clear();
        if buffer.capacity() < READ_MAX / 2 {
            buffer.reserve(READ_MAX);
        }

        let read = ready!(pin!(stream.read_buf(buffer)).poll(cx))?;
        Poll::Ready(Ok(if read > COPIED_MAX {
            buffer.split().freeze()
        } else {
            copy(buffer)
        }))
    })
}

#[inline]
fn copy(bytes: &[u8]) -> Bytes {
    PIECE.with_borrow_mut(|piece| {
        // All of it is free only if the last piece has been dropped.
        if !piece.try_reclaim(COPIED_MAX) {
            return Bytes::copy_from_slice(bytes);
        }
        piece.extend_from_slice(bytes);
        piece.split().freeze()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_that_is_still_held_keeps_its_bytes() {
        let header = copy(b"first response").slice(..5);
        let others: Vec<Bytes> = [&b"second"[..], &[b'x'; COPIED_MAX], b""]
            .into_iter()
            .map(copy)
            .collect();
        assert_eq!(header, "first");
        assert_eq!(others, [&b"second"[..], &[b'x'; COPIED_MAX], b""]);
    }

    #[test]
    fn the_memory_of_a_dropped_piece_serves_the_next() {
        let first = copy(b"first response").as_ptr();
        for piece in [&b"second"[..], &[b'x'; COPIED_MAX], b"fourth"] {
            let copied = copy(piece);
            assert_eq!((copied.as_ptr(), &*copied), (first, piece));
        }
    }
}
