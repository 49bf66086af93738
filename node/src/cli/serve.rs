//! Serves a configuration until a signal or an operator ends the node.
//!
//! The configuration files are reloaded on SIGHUP and whenever they change. SIGTERM drains the
//! node: it becomes unready, waits for `drain.wait`, lets requests in flight finish within
//! `drain.bound`, and closes its listeners. SIGINT (ctrl-c) does the same without the wait. A
//! second signal ends the process at once.

use super::{
    CliContext, CliError, Exit,
    banner::StartupBanner,
    count, error,
    local_node::{TokenFile, has_token_directory_of_unit, remove_old_tokens},
    signals::{Signals, setup_failed},
    systemd,
};
use cluster::{
    log,
    log::{LogArea, LogLevel, NodeLog},
};
use config::{GatewayConfig, Severity};
use lifecycle::{
    reload::{ConfigFiles, ReloadOutcome, StartupLoad},
    running_node::RunningNode,
    startup::{StartOptions, start_with_options},
};
use live::{drain::ShutdownMode, reload_request::ReloadRequest};
use real_world::threads::Threads;
use std::{fmt, pin::pin, time::Duration};
use tokio::sync::mpsc;

/// How long background tasks may take to end.
const LAST_TASKS: Duration = Duration::from_secs(1);

/// Serves a gateway until a signal ends it. `files` are the files it was read from, for reloads,
/// and `startup` is that reading.
pub(super) fn serve(
    gateway: GatewayConfig,
    files: Option<ConfigFiles>,
    startup: Option<StartupLoad>,
    given: StartOptions,
    context: &CliContext,
) -> Result<Exit, CliError> {
    check_sockets(&gateway, context)?;
    let runtime = Threads::start(gateway.node.workers).map_err(|error| CliError {
        help: Some(
            "lower `[node] workers` or raise the process limits; each worker uses one thread and \
             four file descriptors"
                .into(),
        ),
        ..setup_failed(&error)
    })?;

    let given = StartOptions {
        workers: runtime.workers(),
        ..given
    };

    let served = runtime.block_on(async {
        let mut signals = Signals::new()?;
        let running = start_with_options(context.world.clone(), gateway, given).await?;
        let source = files.as_ref().map(|files| files.path.display().to_string());
        let mut banner = StartupBanner::new(&running, source);
        if let Some(address) = running.admin_address() {
            remove_old_tokens(address, context);
        }

        // The unit's directory is in memory, so it may also have a configured token.
        let token = running.admin_token().reveal().to_string();
        let is_generated = running.gateway().admin.token.is_none();
        let token_address = if is_generated || has_token_directory_of_unit(context) {
            running.admin_address()
        } else {
            None
        };

        let token_file = token_address.map(|address| TokenFile::write(address, &token, context));
        banner.token_place = token_file.as_ref().map(|written| match written {
            Ok(file) => format!("token saved to {} for CLI commands", file.path.display()),
            Err(why) => format!(
                "for CLI commands, set `SHOAL_TOKEN` and `token = {{ env = \"SHOAL_TOKEN\" }}` in \
                 [admin] ({why})"
            ),
        });

        let log = context.world.log();
        log.print(&banner.to_string());
        for address in context.sockets.addresses() {
            log!(log, Info, Node, "using inherited socket {address}");
        }
        if let Err(error) = systemd::report_started(context) {
            log!(log, Warn, Node, "cannot notify systemd of startup: {error}");
        }

        let (leaving, by) =
            serve_until_shutdown(&running, files.as_ref(), startup, &mut signals, log).await;
        leave(running, leaving, by, &mut signals, log).await
    });

    // A task that is stuck in a write to a blocked terminal must not keep the process alive.
    runtime.stop(LAST_TASKS);

    served
}

fn check_sockets(gateway: &GatewayConfig, context: &CliContext) -> Result<(), CliError> {
    let of_listeners = gateway
        .listeners
        .iter()
        .flat_map(|listener| listener.bind.iter().copied());
    let configured: Vec<_> = of_listeners
        .chain(gateway.admin.bind)
        .chain(gateway.cluster.as_ref().map(|cluster| cluster.bind))
        .collect();

    match context.sockets.find_unfit(&configured) {
        Some(unfit) => Err(CliError {
            exit: Exit::Failed,
            code: error::BIND,
            message: unfit.message,
            help: Some(unfit.help),
        }),
        None => Ok(()),
    }
}

/// What made a node leave its cluster and end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaveTrigger {
    Signal,
    /// A request on the admin API. The process manager may still send a signal, which must not cut
    /// the drain short.
    Operator,
}

/// Handles reloads, and returns when the node has to leave.
async fn serve_until_shutdown(
    running: &RunningNode,
    files: Option<&ConfigFiles>,
    startup: Option<StartupLoad>,
    signals: &mut Signals,
    log: &NodeLog,
) -> (ShutdownMode, LeaveTrigger) {
    let Some(files) = files else {
        return tokio::select! {
            leaving = signals.leaving() => (leaving, LeaveTrigger::Signal),
            leaving = running.shutdown_requested() => (leaving, LeaveTrigger::Operator),
        };
    };

    // One pending reload covers all signals that arrive before it is done.
    let (ask, asked) = mpsc::channel(1);
    running.set_reload_sender(ask.clone());
    let path = files.path.display();
    let mut watch = pin!(files.watch_since(startup, running, asked, |reloaded| {
        report_reload(&reloaded, &path, &running.gateway().revision.0, log);
    }));

    loop {
        tokio::select! {
            () = &mut watch => unreachable!("files are watched for as long as the node runs"),
            _ = signals.hangup.recv() => {
                let _ = ask.try_send(ReloadRequest::default());
            }
            _ = signals.terminate.recv() => return (ShutdownMode::Graceful, LeaveTrigger::Signal),
            _ = signals.interrupt.recv() => return (ShutdownMode::Immediate, LeaveTrigger::Signal),
            leaving = running.shutdown_requested() => return (leaving, LeaveTrigger::Operator),
        }
    }
}

fn report_reload(reloaded: &ReloadOutcome, path: &impl fmt::Display, serving: &str, log: &NodeLog) {
    let summary = reloaded.summary(path, serving);
    let ReloadOutcome::Rejected { problems, .. } = reloaded else {
        return log!(log, Info, Config, "{summary}");
    };

    for problem in problems {
        let level = match problem.severity {
            Severity::Error => LogLevel::Error,
            Severity::Warning => LogLevel::Warn,
        };
        log.write(level, LogArea::Config, problem.to_string().trim_end());
    }
    log!(log, Error, Config, "{summary}");
}

async fn leave(
    running: RunningNode,
    leaving: ShutdownMode,
    by: LeaveTrigger,
    signals: &mut Signals,
    log: &NodeLog,
) -> Result<Exit, CliError> {
    let gateway = running.gateway();
    let bound = gateway.node.drain_bound;
    let wait = match leaving {
        ShutdownMode::Graceful => gateway.node.drain_wait,
        ShutdownMode::Immediate => Duration::ZERO,
    };

    log!(
        log,
        Info,
        Node,
        "shutting down: {}",
        running.drain_plan(wait, bound)
    );
    let hurried = async {
        if by == LeaveTrigger::Operator {
            signals.leaving().await;
        }
        signals.leaving().await
    };

    tokio::select! {
        cut_off = running.drain(wait, bound) => {
            match cut_off {
                0 => log!(log, Info, Node, "shutdown complete"),
                cut_off => log!(log, Warn, Node,
                    "shutdown complete; {} forcibly closed",
                    count(cut_off, "connection")
                ),
            };
        }
        _ = hurried => {
            log!(log, Warn, Node, "shutdown forced by signal");
        }
    }

    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::{ConfigDiff, Revision};

    #[test]
    fn a_reload_is_reported_in_one_line() {
        let line = |reloaded: &ReloadOutcome| reloaded.summary(&"shop.toml", "a1f3c9") + "\n";

        let applied = ReloadOutcome::Applied {
            revision: Revision("b2".into()),
            diff: Box::default(),
        };
        assert_eq!(
            line(&applied),
            "reloaded shop.toml (b2): configuration files unchanged; certificates and secrets \
             were reloaded\n"
        );

        let applied = ReloadOutcome::Applied {
            revision: Revision("b2".into()),
            diff: Box::new(ConfigDiff {
                admin: true,
                later: vec!["[admin]"],
                ..ConfigDiff::default()
            }),
        };
        assert_eq!(
            line(&applied),
            "reloaded shop.toml (b2): admin; restart required for: [admin]\n"
        );

        let kept = Some("[admin]: the certificate has expired".to_string());
        let applied = ReloadOutcome::Applied {
            revision: Revision("b2".into()),
            diff: Box::new(ConfigDiff {
                kept,
                ..ConfigDiff::default()
            }),
        };

        let expected = "configuration files unchanged; certificates and secrets were reloaded; \
                        kept previous settings: [admin]: the certificate has expired";
        assert_eq!(
            line(&applied),
            format!("reloaded shop.toml (b2): {expected}\n")
        );

        let error = Some("[listen.main]: 127.0.0.1:1 is taken".to_string());
        let rejected = ReloadOutcome::Rejected {
            problems: Vec::new(),
            error,
        };
        assert_eq!(
            line(&rejected),
            "reload failed: [listen.main]: 127.0.0.1:1 is taken; still serving revision a1f3c9\n"
        );

        let rejected = ReloadOutcome::Rejected {
            problems: Vec::new(),
            error: None,
        };
        assert_eq!(
            line(&rejected),
            "reload failed: 0 errors, 0 warnings; still serving revision a1f3c9\n"
        );
    }
}
