//! Refuses a file whose new keys may be old ones that the node can no longer recognise.
//!
//! A node applies the same rule to each batch of other senders. One batch does not show which
//! clients a file lacks, so the node refuses more than the command.

use super::{Args, ImportPreview, PROBLEMS, batches, refused, row::KeyRow};
use crate::cli::{CliContext, CliError};
use api::clients::import::{
    Additions, ClientState, KeyImport, KeyImportReport, LostKeys, RestrictingSetting,
};
use http::Method;
use std::{collections::BTreeSet, sync::Arc};

const ALL_CLIENTS: &str = "*";

type Clients = BTreeSet<Arc<str>>;

/// Returns what the node knows of lost keys.
pub(super) fn fetch(args: &Args, context: &CliContext) -> Result<LostKeys, CliError> {
    Ok(ask(args, Vec::new(), context)?.lost)
}

/// Lets the rows of new keys say that they never expire, where the source does and a lost expiry
/// would raise a doubt. Returns whether any row has changed.
pub(super) fn state_permanence(
    rows: &mut [KeyRow],
    preview: &ImportPreview,
    lost: &LostKeys,
) -> bool {
    let mut restrictions = lost.lost_restrictions.iter();
    if !restrictions.any(|it| it.setting == RestrictingSetting::Expires) {
        return false;
    }

    let mut has_changed = false;
    for at in &preview.new_rows {
        if rows[*at].is_permanent {
            rows[*at].expires = Some(None);
            has_changed = true;
        }
    }

    has_changed
}

/// Returns a warning if the operator has accepted that the file lacks some of the clients concerned.
pub(super) fn check(
    args: &Args,
    name: &str,
    preview: &ImportPreview,
    rows: &[KeyRow],
    lost: &LostKeys,
) -> Result<Option<String>, CliError> {
    let listed: Clients = rows.iter().map(|row| row.client.as_str().into()).collect();
    let new_rows = preview.new_rows.iter().map(|at| &rows[*at]);
    let mut clients = preview.clients.iter();
    let mut concerned = lost.clients_at_risk(&Additions {
        new_keys: &new_rows.map(KeyRow::key_to_import).collect::<Vec<_>>(),
        has_new_client: clients.any(|client| client.state == ClientState::New),
        listed_clients: &listed,
    });

    let absent = &concerned - &listed;
    for name in &args.forget_revoked {
        if name == ALL_CLIENTS {
            concerned.retain(|client| absent.contains(client));
        }
        concerned.remove(name.as_str());
    }
    if !concerned.is_empty() && !args.force {
        return Err(refusal(name, &concerned));
    }

    Ok((!absent.is_empty()).then(|| {
        format!(
            "the file does not list these clients, whose revoked or restricted keys may be in it \
             under another name: {}",
            client_list(&absent)
        )
    }))
}

/// Fails if `--forget-revoked` names a client that has nothing to forget.
pub(super) fn check_names(args: &Args, context: &CliContext) -> Result<(), CliError> {
    let mut names = args.forget_revoked.clone();
    names.retain(|name| name != ALL_CLIENTS);
    for batch in batches(&names) {
        ask(args, batch.to_vec(), context)?;
    }

    Ok(())
}

/// Returns the clients that `--forget-revoked` stands for, and that still have something to forget.
pub(super) fn to_forget(
    args: &Args,
    rows: &[KeyRow],
    context: &CliContext,
) -> Result<Clients, CliError> {
    if args.forget_revoked.is_empty() {
        return Ok(Clients::new());
    }

    let mut named: BTreeSet<&str> = args.forget_revoked.iter().map(String::as_str).collect();
    let is_for_all = named.contains(ALL_CLIENTS);
    if is_for_all {
        named.extend(rows.iter().map(|row| row.client.as_str()));
    }

    // Another file may have the keys of a client that this one lacks.
    let lost = fetch(args, context)?;
    let mut clients = &lost.unverifiable_clients | &lost.clients_with_lost_keys;
    clients.extend(lost.lost_restrictions.into_iter().map(|it| it.client));
    clients.retain(|client| named.contains(&**client) || (is_for_all && args.force));
    Ok(clients)
}

/// Returns the node's last reply, or `None` if there was nothing to send.
pub(super) fn forget(
    args: &Args,
    clients: &Clients,
    context: &CliContext,
) -> Result<Option<KeyImportReport>, CliError> {
    let names: Vec<String> = clients.iter().map(ToString::to_string).collect();
    let mut last = None;
    for batch in batches(&names) {
        let path = "/v1/apikeys/import?wait=cluster";
        last = Some(submit(args, path, batch.to_vec(), context)?);
    }

    Ok(last)
}

fn ask(
    args: &Args,
    forget: Vec<String>,
    context: &CliContext,
) -> Result<KeyImportReport, CliError> {
    submit(args, "/v1/apikeys/import/check", forget, context)
}

fn submit(
    args: &Args,
    path: &str,
    forget_revoked: Vec<String>,
    context: &CliContext,
) -> Result<KeyImportReport, CliError> {
    let order = KeyImport {
        source: args.source.clone(),
        forget_revoked,
        ..KeyImport::default()
    };

    Ok(args
        .admin
        .submit(Method::POST, path, &order, context)?
        .content)
}

fn refusal(name: &str, clients: &Clients) -> CliError {
    refused(
        format!(
            "cannot tell the new keys in {name} from keys of a removed pepper, which may have been \
             revoked or restricted (clients: {}); nothing was changed",
            client_list(clients)
        ),
        Some(
            "check that the file has all its earlier columns, and lists these clients' keys under no \
             other name; then pass `--force` for this file, or `--forget-revoked CLIENT` to end the \
             check for a client whose keys no other file has (`'*'`: the file's clients, and with \
             `--force` all)",
        ),
    )
}

pub(super) fn client_list(clients: &Clients) -> String {
    let shown: Vec<_> = clients.iter().take(PROBLEMS).map(|it| &**it).collect();
    let more = if shown.len() < clients.len() {
        ", …"
    } else {
        ""
    };

    format!("{}{more}", shown.join(", "))
}
