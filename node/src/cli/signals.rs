//! The signals that a node handles.

use super::{CliError, Exit, error};
use live::drain::ShutdownMode;
use std::io;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The number on Linux and macOS.
const SIGXFSZ: i32 = 25;

pub(super) struct Signals {
    pub(super) hangup: Signal,
    pub(super) terminate: Signal,
    pub(super) interrupt: Signal,
}

impl Signals {
    /// Installs the signal handlers. Signals are kept from now on, even if nothing waits for them
    /// yet.
    pub(super) fn new() -> Result<Self, CliError> {
        let listen = |kind| signal(kind).map_err(|error| setup_failed(&error));

        // An upload beyond `ulimit -f` then fails, instead of ending the process. The handler stays
        // installed.
        drop(listen(SignalKind::from_raw(SIGXFSZ))?);
        Ok(Self {
            hangup: listen(SignalKind::hangup())?,
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    pub(super) async fn leaving(&mut self) -> ShutdownMode {
        tokio::select! {
            _ = self.terminate.recv() => ShutdownMode::Graceful,
            _ = self.interrupt.recv() => ShutdownMode::Immediate,
        }
    }
}

/// Keeps SIGHUP from ending a node that still reads its configuration. The handler stays installed,
/// and a node that has started reads its files once more.
pub(super) fn survive_hangup() -> Result<(), CliError> {
    super::block_on(async {
        signal(SignalKind::hangup())
            .map(drop)
            .map_err(|error| setup_failed(&error))
    })?
}

pub(super) fn setup_failed(error: &io::Error) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::SIGNALS,
        message: format!("cannot initialize the process: {error}"),
        help: None,
    }
}
