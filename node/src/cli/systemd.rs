//! What a running node learns from systemd, and tells it.

use super::CliContext;
use std::{
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
    path::Path,
};

/// Whether standard error goes to the journal. Programs that write elsewhere may have inherited the
/// variable, which is `DEVICE:INODE`.
pub(super) fn writes_to_journal(context: &CliContext) -> bool {
    let is_own = |stream: &String| {
        context
            .world
            .disk()
            .stamp(Path::new("/dev/stderr"))
            .ok()
            .is_none_or(|own| stream.ends_with(&format!(":{}", own.identity)))
    };

    context
        .environment
        .get("JOURNAL_STREAM")
        .is_some_and(is_own)
}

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
