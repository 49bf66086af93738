//! `shoal diff OLD NEW`: compares two directories of documents, such as the base and the head of a
//! pull request.

use super::{DiffArgs, names, read_directory, text};
use crate::cli::{CliContext, CliError, Exit, Terminal, error, offline::OfflineArgs};
use config_reader::directory::INDEX;
use documents::compare_documents;
use serde_json::json;
use std::path::Path;

/// Prints the difference, and returns whether there is none. Fails if `apply` would need a flag that
/// `args` lacks to make the cluster equal to `new`.
pub(super) fn diff(
    args: &DiffArgs,
    new: &Path,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<bool, CliError> {
    let old = &args.draft.file;
    let [before, after] = [old, new].map(|path| read_directory(path, context, terminal));
    let (before, after) = (before?, after?);
    let listed = before
        .documents
        .iter()
        .map(|document| document.name.clone());
    let missing: Vec<_> = listed
        .filter(|name| !after.index.contains_key(name))
        .collect();

    let offline = OfflineArgs {
        config: args.config.clone(),
        without_secrets: true,
    };
    let before = offline.load_directory(old, before, context);
    let after = offline.load_directory(new, after, context);
    let report = compare_documents(before.usable(terminal)?, after.usable(terminal)?);
    args.node
        .show(&json!(report), || text::draft(&report), terminal)?;

    let stop = |message: String, help: &str| CliError {
        exit: Exit::Failed,
        code: error::UNCONFIRMED,
        message,
        help: Some(help.into()),
    };
    if !report.diff.opened.is_empty() && !args.allow_open {
        let opened = names(&report.diff.opened);
        return Err(stop(
            format!("protected requests would become open to all callers: {opened}"),
            "if this is intended, pass `--allow-open`",
        ));
    }
    if !missing.is_empty() && !args.draft.prune {
        return Err(stop(
            format!(
                "{} no longer lists {}",
                new.join(INDEX).display(),
                names(&missing)
            ),
            "to remove a document, keep its entry with `remove = true`, or pass `--prune`",
        ));
    }

    Ok(report.same)
}
