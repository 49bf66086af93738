//! The listening sockets that a service manager has passed to the process, as systemd does for
//! `shoal.socket`.
//!
//! Each socket is used by the listener whose `bind` setting matches the socket's address. Listeners
//! get duplicated file descriptors, so that a reload cannot close the inherited socket.

use socket2::Socket;
use std::{io, net::SocketAddr};

/// The file descriptor of the first inherited socket (sd_listen_fds(3)).
const FIRST_DESCRIPTOR: usize = 3;

#[derive(Default)]
pub struct InheritedSockets {
    sockets: Vec<(SocketAddr, Socket)>,
    /// The inherited file descriptors that are not TCP sockets.
    unusable: Vec<usize>,
}

/// A socket inherited from the service manager that no part of the configuration can use.
#[derive(PartialEq, Eq, Debug)]
pub struct UnfitSocket {
    pub message: String,
    pub help: String,
}

impl InheritedSockets {
    /// Reads `LISTEN_FDS` and `LISTEN_PID`, and removes them from the environment. To be called
    /// once, before any thread is started.
    pub fn take() -> Self {
        let mut passed = listenfd::ListenFd::from_env();
        let mut all = Self::default();
        for index in 0..passed.len() {
            match passed
                .take_tcp_listener(index)
                .ok()
                .flatten()
                .and_then(|socket| Some((socket.local_addr().ok()?, socket.into())))
            {
                Some(socket) => all.sockets.push(socket),
                None => all.unusable.push(FIRST_DESCRIPTOR + index),
            }
        }

        all
    }

    pub(super) fn duplicate(&self, address: SocketAddr) -> Option<io::Result<Socket>> {
        self.sockets
            .iter()
            .find(|(own, _)| *own == address)
            .map(|(_, socket)| socket.try_clone())
    }

    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.sockets.iter().map(|(address, _)| *address)
    }

    /// Finds an inherited socket that fits none of the `configured` addresses. Nothing would accept
    /// its connections, and its callers would hang.
    pub fn find_unfit(&self, configured: &[SocketAddr]) -> Option<UnfitSocket> {
        if let Some(descriptor) = self.unusable.first() {
            return Some(UnfitSocket {
                message: format!("inherited file descriptor {descriptor} is not a TCP socket"),
                help: "use only TCP sockets in the socket unit, such as `ListenStream=0.0.0.0:443`"
                    .into(),
            });
        }

        self.sockets.iter().find_map(|(address, socket)| {
            let takes_both = address.is_ipv6()
                && address.ip().is_unspecified()
                && socket.only_v6().is_ok_and(|only| !only);
            unfit(*address, takes_both, configured)
        })
    }
}

fn unfit(
    address: SocketAddr,
    takes_both_families: bool,
    configured: &[SocketAddr],
) -> Option<UnfitSocket> {
    let of_port = configured.iter().filter(|own| own.port() == address.port());
    let mut lines: Vec<String> = of_port
        .clone()
        .map(|own| format!("`ListenStream={own}`"))
        .collect();

    if of_port
        .clone()
        .any(|own| own.is_ipv6() && own.ip().is_unspecified())
    {
        lines.push("`BindIPv6Only=ipv6-only`".into());
    }

    let message = match takes_both_families {
        true => format!(
            "inherited socket {address} is dual-stack, but `bind` requires separate IPv4 and IPv6 \
             sockets"
        ),
        false if configured.contains(&address) => return None,
        false => format!("inherited socket {address} does not match any listener's `bind` address"),
    };

    let help = match &lines[..] {
        [] if takes_both_families => {
            format!(
                "set `ListenStream=0.0.0.0:{}` in the socket unit, and use the same address for \
                 `bind`",
                address.port()
            )
        }
        [] => format!(
            "set `bind = \"{address}\"` on a listener, or remove the socket from the socket unit"
        ),
        lines => format!("set {} in the socket unit", lines.join(" and ")),
    };

    Some(UnfitSocket { message, help })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_that_fits_no_listener_is_answered_with_what_to_write() {
        let configured = ["0.0.0.0:443", "[::]:443", "127.0.0.1:9901"]
            .map(|text| text.parse().expect("an address"));
        let both = "set `ListenStream=0.0.0.0:443` and `ListenStream=[::]:443` and \
                    `BindIPv6Only=ipv6-only` in the socket unit";
        for (address, takes_both, help) in [
            ("0.0.0.0:443", false, None),
            ("[::]:443", false, None),
            ("[::]:443", true, Some(both)),
            (
                "0.0.0.0:9901",
                false,
                Some("set `ListenStream=127.0.0.1:9901` in the socket unit"),
            ),
            (
                "0.0.0.0:80",
                false,
                Some(
                    "set `bind = \"0.0.0.0:80\"` on a listener, or remove the socket from the \
                     socket unit",
                ),
            ),
        ] {
            let found = unfit(
                address.parse().expect("an address"),
                takes_both,
                &configured,
            );
            assert_eq!(found.as_ref().map(|unfit| &*unfit.help), help, "{address}");
        }
    }
}
