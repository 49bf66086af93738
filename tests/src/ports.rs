//! Reserves loopback ports until the end of a test, even while nothing listens on them.
//!
//! Otherwise the kernel could give a free port to another test's server, which would then accept
//! connections that should be refused. A socket that is bound but not listening prevents that.
//! Servers can still bind the port explicitly, because they also set `SO_REUSEADDR`. Only Linux
//! allows this, so on other systems the port is released at once.

use crate::{
    memory::network::Network,
    net::{TcpListener, bound_socket},
};
use std::{
    cell::RefCell,
    io,
    net::{Ipv6Addr, SocketAddr},
};
use tokio::net::TcpSocket;

thread_local! {
    /// The sockets that reserve the current test's ports. Each test has its own thread, so they are
    /// closed when the test ends.
    static KEPT: RefCell<Vec<TcpSocket>> = const { RefCell::new(Vec::new()) };
}

/// An address at which nothing listens, unless the test starts something there.
pub fn unused_address() -> SocketAddr {
    keep(([127, 0, 0, 1], 0).into()).expect("loopback has a free port")
}

/// A port that is unused on both 127.0.0.1 and ::1, unless the test starts something there. A name
/// such as `localhost` leads to both.
pub fn unused_port_of_both_families() -> u16 {
    let mut ports = (0..100).map(|_| unused_address().port());
    ports
        .find(|port| keep((Ipv6Addr::LOCALHOST, *port).into()).is_ok())
        .expect("::1 has a free port")
}

/// A listener on a port that stays with the test after it is closed.
pub fn listen() -> TcpListener {
    TcpListener::at(unused_address()).expect("the port is kept for this test")
}

/// Fails the test unless loopback has more addresses than 127.0.0.1, as it has on Linux and not on
/// macOS.
pub fn require_more_addresses() {
    bound_socket(([127, 100, 0, 2], 0).into())
        .expect("this test needs all of 127.0.0.0/8 on loopback");
}

/// Keeps an address at which nothing listens, and returns it with its port.
pub(crate) fn keep(address: SocketAddr) -> io::Result<SocketAddr> {
    if let Some(network) = Network::for_test() {
        return Ok(network.with_port(address));
    }

    let socket = bound_socket(address)?;
    let address = socket.local_addr()?;
    if cfg!(target_os = "linux") {
        KEPT.with_borrow_mut(|kept| kept.push(socket));
    }
    Ok(address)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use tokio::net::TcpStream;

    #[tokio::test]
    async fn a_kept_port_refuses_calls_and_goes_to_no_server_that_asks_for_any_port() {
        let kept: Vec<SocketAddr> = (0..200).map(|_| unused_address()).collect();
        for _ in 0..2_000 {
            let other = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            assert!(!kept.contains(&other.local_addr().expect("it is bound")));
        }

        assert_eq!(
            TcpStream::connect(kept[0])
                .await
                .err()
                .map(|error| error.kind()),
            Some(io::ErrorKind::ConnectionRefused)
        );

        let _server = TcpListener::bind(kept[0])
            .await
            .expect("its own test can listen there");
        TcpStream::connect(kept[0]).await.expect("it listens");
    }
}
