//! What a running node tells systemd.

use super::CliContext;
use std::{
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
};

/// Ends the start of a unit with `Type=notify`: see sd_notify(3).
pub(super) fn report_started(context: &CliContext) -> io::Result<()> {
    let Some(socket) = context
        .environment
        .get("NOTIFY_SOCKET")
        .filter(|socket| !socket.is_empty())
    else {
        return Ok(());
    };

    let address = match socket.strip_prefix('@') {
        #[cfg(target_os = "linux")]
        Some(name) => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };

    UnixDatagram::unbound()?
        .send_to_addr(b"READY=1", &address)
        .map(drop)
}
