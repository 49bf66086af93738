//! A client that sends invalid bytes to every port of every node.

use super::super::cluster::PEER_PORT;
use crate::{rng::SeededRng, shim, trace::Trace};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt,
    time::{sleep, timeout},
};
use turmoil::net::TcpStream;

/// The connection preface of HTTP/2 with empty settings.
const HELLO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The beginning of a TLS handshake of 512 bytes, which random bytes follow.
const SHAKE: &[u8] = b"\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03";

/// Most bytes in one message, and the longest time in milliseconds that the connection then stays
/// open.
const LENGTH_MAX: u64 = 4_096;
const HOLD_MAX_MS: u64 = 5_000;

pub(super) struct InvalidClient {
    pub(super) nodes: Vec<IpAddr>,
    pub(super) listeners: Vec<u16>,
    pub(super) from: Duration,
    pub(super) to: Duration,
    pub(super) rng: SeededRng,
    pub(super) trace: Trace,
}

impl InvalidClient {
    pub(super) async fn send_invalid_bytes(mut self) {
        sleep(self.from.saturating_sub(shim::elapsed())).await;
        while shim::elapsed() < self.to {
            let node = self.nodes[self.rng.between(0..=self.nodes.len() as u64 - 1) as usize];
            let ports = [&[PEER_PORT][..], &self.listeners].concat();
            let port = ports[self.rng.between(0..=ports.len() as u64 - 1) as usize];
            let invalid_bytes = self.invalid_bytes();
            self.trace.line(
                "stranger",
                format_args!("says {} bytes to {node}:{port}", invalid_bytes.len()),
            );

            let holds = self.rng.millis(0..=HOLD_MAX_MS);
            tokio::spawn(async move {
                // The node may refuse or close the connection at any time.
                if let Ok(Ok(mut stream)) = timeout(
                    Duration::from_secs(5),
                    TcpStream::connect(SocketAddr::new(node, port)),
                )
                .await
                {
                    let _ = stream.write_all(&invalid_bytes).await;
                    sleep(holds).await;
                }
            });

            sleep(self.rng.millis(10..=100)).await;
        }
    }

    /// Random bytes, in most cases after the valid beginning of a protocol.
    fn invalid_bytes(&mut self) -> Vec<u8> {
        let beginnings: [&[u8]; 5] = [
            b"",
            HELLO,
            SHAKE,
            b"GET / HTTP/1.1\r\nhost: a\r\n",
            b"POST /shoal.peers.Peers/Link HTTP/1.1\r\n\r\n",
        ];
        let mut invalid_bytes = beginnings[self.rng.between(0..=4) as usize].to_vec();
        let more = self.rng.between(0..=LENGTH_MAX) as usize;
        while invalid_bytes.len() < more {
            invalid_bytes.extend(self.rng.draw().to_le_bytes());
        }

        invalid_bytes
    }
}
