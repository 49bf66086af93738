use super::*;
use crate::request::connection::timer::{ConnectionTimeout, ResponseStall, TimerCheck};
use config::{ByteSize, ListenerBounds};
use std::task::Waker;

/// Accepts every byte at once, and completes a flush only at the second poll, as TLS does if the
/// socket was full.
#[derive(Default)]
struct BufferingStream {
    flushed: bool,
}

impl AsyncRead for BufferingStream {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Pending
    }
}

impl AsyncWrite for BufferingStream {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::replace(&mut self.flushed, true) {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Timeouts of an hour, except for writes.
fn bounds() -> ListenerBounds {
    let hour = Duration::from_secs(3600);
    ListenerBounds {
        head_size: ByteSize(1024),
        head_count: 10,
        uri_size: ByteSize(100),
        head_timeout: hour,
        keep_alive: hour,
        body_idle: hour,
        body_rate_min: ByteSize(0),
        write_stall: Duration::ZERO,
        half_closed: hour,
        tls_handshake: hour,
        requests_per_connection: 1,
        h2_streams: 1,
        h2_control_frames: 1,
    }
}

#[test]
fn a_write_is_stalled_no_longer_than_its_flush() {
    let timer = Arc::new(ConnectionTimer::new(Arc::new(real_world::RealWorld::new())));
    let mut guarded = GuardedStream::new(
        Box::new(BufferingStream::default()),
        Vec::new(),
        timer.clone(),
    );

    let mut cx = Context::from_waker(Waker::noop());
    let bounds = bounds();

    assert!(
        Pin::new(&mut guarded)
            .poll_write(&mut cx, b"answer")
            .is_ready()
    );
    assert!(Pin::new(&mut guarded).poll_flush(&mut cx).is_pending());
    assert!(matches!(
        timer.check(&bounds, &mut ResponseStall::default()),
        TimerCheck::Expired(ConnectionTimeout::Write)
    ));

    assert!(Pin::new(&mut guarded).poll_flush(&mut cx).is_ready());
    assert!(matches!(
        timer.check(&bounds, &mut ResponseStall::default()),
        TimerCheck::Until(_)
    ));
}

#[test]
fn a_socket_takes_large_parts_until_a_response_is_no_file() {
    let timer = Arc::new(ConnectionTimer::new(Arc::new(real_world::RealWorld::new())));
    let mut guarded = GuardedStream::new(
        Box::new(BufferingStream::default()),
        Vec::new(),
        timer.clone(),
    );
    let mut cx = Context::from_waker(Waker::noop());
    let head = [io::IoSlice::new(b"head")];

    for (sequel, is_file) in [
        (Sequel::File, true),
        (Sequel::Unknown, false),
        (Sequel::Close, false),
    ] {
        guarded.allow_large_parts(true);
        timer.set_sequel(sequel);
        let written = Pin::new(&mut guarded).poll_write_vectored(&mut cx, &head);
        assert!(matches!(written, Poll::Ready(Ok(4))));
        assert_eq!(guarded.takes_large_parts, is_file);
    }
}
