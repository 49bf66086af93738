//! The output of commands that change a replicated record, such as an API key: the result, the
//! members that have the change, and the exit code if some do not.

use super::text::{minute, or_dash};
use crate::cli::{CliError, Exit, OutputFormat, Terminal, admin_client::Received, count};
use api::clients::{RecordChangeNotes, RecordHolders, keys::CreatedApiKey};
use std::io;

/// Members that do not know of a revocation yet go on accepting the key.
#[derive(clap::Args, Debug)]
pub(crate) struct MissingMembersArgs {
    /// Exit with 0 instead of 7 if some members have not received the change yet.
    #[arg(long)]
    pub(super) accept_missing: bool,
}

impl MissingMembersArgs {
    /// Prints which members have not confirmed a change of replicated records, and what to do about
    /// it. Returns `Exit::TimedOut` if there are any, unless the operator accepts missing members.
    pub(crate) fn exit_status(
        &self,
        held_by: Option<&RecordHolders>,
        terminal: &mut Terminal<'_>,
    ) -> Result<Exit, CliError> {
        let Some(holders) = held_by else {
            return Ok(Exit::Ok);
        };

        for name in &holders.missing {
            match holders.missing_since.get(name).and_then(Option::as_deref) {
                _ if holders.refused.contains(name) => {
                    writeln!(
                        terminal.err,
                        "{name} is running but rejected by the cluster, so it will not receive \
                         this change; stop that node, and see `shoal status` for the reason"
                    )?;
                }
                Some(since) => writeln!(
                    terminal.err,
                    "{name} has been unreachable since {} UTC; if it is still running, it will not \
                     see this change until it reconnects. If it is permanently down, run \
                     `shoal force-leave {name}`",
                    minute(since)
                )?,
                None => writeln!(
                    terminal.err,
                    "{name} did not confirm in time; it will receive the change later"
                )?,
            }
        }

        Ok(if holders.missing.is_empty() || self.accept_missing {
            Exit::Ok
        } else {
            Exit::TimedOut
        })
    }
}

/// Prints the result of a change of replicated records: the node's reply for JSON output, or else
/// the text `done` followed by how many nodes have the change.
pub(crate) fn print_change<T>(
    done: &str,
    reply: &Received<T>,
    notes: &RecordChangeNotes,
    output: OutputFormat,
    terminal: &mut Terminal<'_>,
) -> io::Result<()> {
    match output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", reply.json),
        OutputFormat::Text => writeln!(
            terminal.out,
            "{done} {}",
            replication_text(notes.held_by.as_ref())
        ),
    }
}

/// Prints a new API key. As text, only the key goes to standard output, and everything else to
/// standard error.
pub(crate) fn print_secret(
    made: &Received<CreatedApiKey>,
    output: OutputFormat,
    terminal: &mut Terminal<'_>,
) -> io::Result<()> {
    if output == OutputFormat::Json {
        return writeln!(terminal.out, "{:#}", made.json);
    }

    writeln!(
        terminal.out,
        "{}",
        or_dash(made.key.as_deref().unwrap_or_default())
    )?;

    let key = &made.api_key;
    let kind = if key.r#type.is_empty() {
        "key"
    } else {
        &key.r#type
    };

    // A mistyped name makes another client.
    let new = if made.is_new_client == Some(true) {
        "new client "
    } else {
        ""
    };

    let known = replication_text(made.notes.held_by.as_ref());
    writeln!(
        terminal.err,
        "created {kind} {} for {new}{}, stored {known}; the secret will not be shown again",
        key.id, key.client
    )?;

    if made.replaces.is_some() && key.state != "active" {
        writeln!(
            terminal.err,
            "warning: the new {kind} is {}, like the one that it replaces; see `shoal keys change \
             --help`",
            key.state
        )?;
    } else if let Some(old) = &made.replaces {
        writeln!(
            terminal.err,
            "{} stays valid until {}",
            old.id,
            old.expires.as_deref().unwrap_or("-")
        )?;
    }

    Ok(())
}

/// Prints the warning of a reply, if it has one.
pub(super) fn warn(notes: &RecordChangeNotes, terminal: &mut Terminal<'_>) -> io::Result<()> {
    notes.warning.as_ref().map_or(Ok(()), |warning| {
        writeln!(terminal.err, "warning: {warning}")
    })
}

/// Formats how far a change has spread, as in `on 6 of 6 nodes in 0.31 s`, with the members that do
/// not have it yet.
pub(crate) fn replication_text(held_by: Option<&RecordHolders>) -> String {
    let RecordHolders {
        nodes,
        of,
        mut missing,
        refused,
        took_ms,
        ..
    } = held_by.cloned().unwrap_or_default();
    missing.retain(|name| !refused.contains(name));

    let outside = if refused.is_empty() {
        String::new()
    } else {
        format!(
            "; not replicated to {} (node rejected by the cluster)",
            refused.join(", ")
        )
    };

    let seconds = took_ms as f64 / 1_000.0;
    let lacking = if missing.is_empty() {
        String::new()
    } else {
        format!("; still pending on {}", missing.join(", "))
    };

    format!(
        "on {nodes} of {} in {seconds:.2} s{lacking}{outside}",
        count(of, "node")
    )
}
