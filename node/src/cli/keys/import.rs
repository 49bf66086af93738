//! `shoal keys import`: imports API keys that another gateway has issued.
//!
//! The command first validates the whole file, then asks the node what each key would change, and
//! only then writes anything. The node receives only the hashes of the keys.

mod cell_text;
mod client_names;
mod columns;
mod key_file;
mod key_state;
mod kong;
mod row;
mod table;
pub(crate) mod yaml;

use self::{
    client_names::KnownClient,
    columns::{Columns, NamedColumn},
    key_file::KeyFile,
    row::{KeyRow, RowProblem},
};
use super::changes::replication_text;
use crate::cli::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    count, error,
};
use api::clients::{
    RecordHolders,
    import::{
        FoundClient, IMPORTED_AT_ONCE, ImportedKeyReport, KeyImport, KeyImportReport, KeyOutcome,
        KeyToImport,
    },
    keys::ApiKeyReport,
};
use config::unix_time;
use http::Method;
use serde::Serialize;
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    path::{Path, PathBuf},
    time::Duration,
};

/// The most bytes of API keys in one import request, which is less than a node accepts.
const BATCH_BYTES: usize = 60_000;

/// The size limit of a file of API keys to import, in bytes.
const FILE_MAX: u64 = 64 << 20;

/// How many example rows an API key import shows for each kind of change.
const EXAMPLES: usize = 5;
/// How many errors in rows an API key import shows.
const PROBLEMS: usize = 20;

/// Each outcome that an import can have for an API key, with its label in the command's output.
const OUTCOMES: [(KeyOutcome, &str); 7] = [
    (KeyOutcome::Created, "new"),
    (KeyOutcome::Changed, "changed"),
    (KeyOutcome::Enabled, "re-enabled"),
    (KeyOutcome::Disabled, "disabled (missing from the file)"),
    (KeyOutcome::Blocked, "disabled (as marked in the file)"),
    (KeyOutcome::Revoked, "skipped (already revoked in shoal)"),
    (KeyOutcome::Unchanged, "unchanged"),
];

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// File to import, or `-` for standard input.
    file: PathBuf,
    /// Label for the system that the keys come from. An import only changes keys with the same
    /// source.
    #[arg(long, value_name = "NAME")]
    source: String,
    /// Disable this source's keys that are missing from the file. They are re-enabled if a later
    /// import includes them.
    #[arg(long)]
    prune: bool,
    /// Say what a column means, as in `client=Name` or `expires=Valid through`, or skip it with
    /// `ignore=NAME`. Can be repeated.
    #[arg(long, value_name = "FIELD=NAME", value_parser = NamedColumn::parse)]
    column: Vec<NamedColumn>,
    /// Show what would change without applying it.
    #[arg(long)]
    dry_run: bool,
    /// Import the file even if it is empty, truncated, or missing more than 10% of the keys.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// The result of an import's dry run: what the node would do with a file of API keys.
#[derive(Default)]
struct ImportPreview {
    /// For each import outcome, such as unchanged, the number of API keys and some examples.
    outcomes: BTreeMap<KeyOutcome, (usize, Vec<String>)>,
    /// The imported API keys for which the node has a change to store.
    writes: Vec<KeyToImport>,
    /// The ids of all API keys in the imported file.
    ids: BTreeSet<String>,
    /// What the node knows of the client of each imported API key, in the order of the file's rows.
    clients: Vec<KnownClient>,
    problems: Vec<RowProblem>,
    warnings: BTreeSet<String>,
}

/// The summary of an API key import, as `-o json` prints it.
#[derive(Serialize)]
struct ImportSummary {
    keys: usize,
    /// The number of valid API keys that were imported from the same source earlier, and that the
    /// file does not have.
    missing: usize,
    dry_run: bool,
    held_by: Option<RecordHolders>,
    /// The number of API keys with each import outcome, such as unchanged.
    #[serde(flatten)]
    outcomes: BTreeMap<&'static str, usize>,
}

pub(super) fn import(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let name = if args.file.as_os_str() == "-" {
        "standard input".to_string()
    } else {
        args.file.display().to_string()
    };

    let (content, written) = read_file(&args.file, context)
        .map_err(|error| refused(format!("cannot read {name}: {error}"), None))?;
    let KeyFile {
        mut rows,
        problems,
        warnings,
        cut_off,
    } = KeyFile::read(&content, written, Columns(&args.column))
        .map_err(|why| refused(format!("cannot import {name}: {why}"), None))?;
    reject_problems(&name, &problems, terminal)?;

    for warning in &warnings {
        writeln!(terminal.err, "warning: {warning}")?;
    }

    if rows.is_empty() && !args.force {
        return Err(refused(
            format!("{name} contains no keys; nothing was changed"),
            Some("check that the export was complete"),
        ));
    }

    if let Some(why) = cut_off
        && !args.force
    {
        return Err(refused(
            format!("{name} appears to be truncated ({why}); nothing was changed"),
            Some("export the file again, or pass `--force` if it is complete"),
        ));
    }

    let mut preview = ask_node(args, &rows, context)?;
    if client_names::assign(&mut rows, &preview.clients) {
        preview = ask_node(args, &rows, context)?;
    }

    reject_problems(&name, &preview.problems, terminal)?;
    preview.warnings.extend(renaming_warning(&rows));
    for warning in &preview.warnings {
        writeln!(terminal.err, "warning: {warning}")?;
    }

    let path = format!(
        "/v1/apikeys?limit=500&source={}",
        percent_encoded(&args.source)
    );
    let mut valid: Vec<ApiKeyReport> = args.admin.fetch_all(&path, context)?.content;
    valid.retain(|key| key.state == "active");

    let missing: Vec<&ApiKeyReport> = valid
        .iter()
        .filter(|key| !preview.ids.contains(&key.id))
        .collect();

    let mut gone = Vec::new();
    if args.prune {
        if missing.len() * 10 > valid.len() && !args.force {
            let missing = missing.len();
            let of = count(valid.len(), "valid key");
            let message = format!(
                "{name} is missing {missing} of the {of} from source `{}` (more than 10%); nothing \
                 was changed",
                args.source
            );
            return Err(refused(
                message,
                Some(
                    "check that the export was complete, or pass `--force` to disable the missing \
                     keys",
                ),
            ));
        }

        for key in &missing {
            preview.add(
                KeyOutcome::Disabled,
                format!("{} of {}", key.id, key.client),
            );
            gone.push(key.id.clone());
        }
    }

    let last = if args.dry_run {
        None
    } else {
        write(args, &preview, &gone, context)?
    };

    match args.output {
        OutputFormat::Json => {
            let counted = |outcome: KeyOutcome| {
                (
                    outcome.as_str(),
                    preview
                        .outcomes
                        .get(&outcome)
                        .map_or(0, |(count, _)| *count),
                )
            };

            let summary = ImportSummary {
                keys: rows.len(),
                missing: missing.len(),
                dry_run: args.dry_run,
                held_by: last.and_then(|last| last.held_by),
                outcomes: OUTCOMES
                    .into_iter()
                    .map(|(outcome, _)| counted(outcome))
                    .collect(),
            };
            writeln!(terminal.out, "{:#}", json!(summary))?;
        }
        OutputFormat::Text => {
            writeln!(terminal.out, "{} in {name}", count(rows.len(), "key"))?;
            write!(terminal.out, "{}", preview.text(args.dry_run))?;
            if !args.prune && !missing.is_empty() {
                let missing = missing.len();
                writeln!(
                    terminal.out,
                    "{missing:>8} missing from the file but still valid; pass `--prune` to disable \
                     them"
                )?;
            }

            let end = match (args.dry_run, last) {
                (true, _) => "dry run: nothing was changed".to_string(),
                (false, None) => "no changes needed".to_string(),
                (false, Some(last)) => {
                    format!("imported {}", replication_text(last.held_by.as_ref()))
                }
            };
            writeln!(terminal.out, "{end}")?;
        }
    }

    Ok(Exit::Ok)
}

/// Returns the content of a file or of standard input, and its modification time since 1970.
fn read_file(file: &Path, context: &CliContext) -> io::Result<(Vec<u8>, Duration)> {
    if file.as_os_str() != "-" {
        let disk = context.world.disk();
        return Ok((disk.read(file)?, disk.stamp(file)?.modified));
    }

    let mut content = Vec::new();
    io::stdin().take(FILE_MAX + 1).read_to_end(&mut content)?;
    if content.len() as u64 > FILE_MAX {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            "input is larger than 64 MiB",
        ));
    }

    Ok((content, unix_time(context.world.wall_time())))
}

fn refused(message: String, help: Option<&str>) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::KEY_IMPORT,
        message,
        help: help.map(String::from),
    }
}

/// Prints the errors in the rows of an imported API key file, and fails if there are any.
fn reject_problems(
    name: &str,
    problems: &[RowProblem],
    terminal: &mut Terminal<'_>,
) -> Result<(), CliError> {
    if problems.is_empty() {
        return Ok(());
    }

    for problem in problems.iter().take(PROBLEMS) {
        writeln!(terminal.err, "{name}, {problem}")?;
    }

    if problems.len() > PROBLEMS {
        writeln!(terminal.err, "and {} more", problems.len() - PROBLEMS)?;
    }

    Err(refused(
        format!(
            "{} in {name}; nothing was imported",
            count(problems.len(), "error")
        ),
        Some("fix the errors and run the import again"),
    ))
}

fn renaming_warning(rows: &[KeyRow]) -> Option<String> {
    let renamed: BTreeSet<_> = rows
        .iter()
        .filter(|row| row.client != row.name.written)
        .map(|row| (&row.name.written, &row.client))
        .collect();
    let (written, name) = renamed.first()?;
    let others = if renamed.len() > 1 {
        format!(" ({} other clients were also renamed)", renamed.len() - 1)
    } else {
        String::new()
    };

    Some(format!(
        "client `{written}` was renamed to `{name}` because client names are used in headers and \
         paths{others}"
    ))
}

fn empty_batch(args: &Args) -> KeyImport {
    KeyImport {
        source: args.source.clone(),
        ..KeyImport::default()
    }
}

/// Asks the node, in a dry run, what importing each API key would change.
fn ask_node(args: &Args, rows: &[KeyRow], context: &CliContext) -> Result<ImportPreview, CliError> {
    let mut preview = ImportPreview::default();
    let sent: Vec<KeyToImport> = rows.iter().map(KeyRow::key_to_import).collect();
    let mut left = rows;
    for batch in batches(&sent) {
        let order = KeyImport {
            keys: batch.to_vec(),
            ..empty_batch(args)
        };
        let report = args
            .admin
            .submit::<KeyImportReport>(Method::POST, "/v1/apikeys/import/check", &order, context)?
            .content;

        let reports = report.keys;
        let (some, rest) = left.split_at(batch.len());
        left = rest;
        if reports.len() != some.len() {
            return Err(args
                .admin
                .version_mismatch("response does not contain one result per key"));
        }

        for ((row, sent), report) in some.iter().zip(batch).zip(reports) {
            preview.add_report(row, sent, report);
        }
    }

    Ok(preview)
}

/// Sends the changed and the missing API keys to the node in batches. Returns its last reply, or
/// `None` if there was nothing to send.
fn write(
    args: &Args,
    preview: &ImportPreview,
    missing: &[String],
    context: &CliContext,
) -> Result<Option<KeyImportReport>, CliError> {
    let keys = batches(&preview.writes).into_iter().map(|batch| KeyImport {
        keys: batch.to_vec(),
        ..empty_batch(args)
    });
    let missing = batches(missing).into_iter().map(|batch| KeyImport {
        missing: batch.to_vec(),
        ..empty_batch(args)
    });

    let orders: Vec<KeyImport> = keys.chain(missing).collect();
    let mut last = None;
    for (at, order) in orders.iter().enumerate() {
        // Members get the records in this order, so it is enough to wait for the last ones.
        let wait = if at + 1 == orders.len() {
            "?wait=cluster"
        } else {
            ""
        };

        let reply = args
            .admin
            .submit(
                Method::POST,
                &format!("/v1/apikeys/import{wait}"),
                order,
                context,
            )
            .map_err(|error| CliError {
                message: format!(
                    "{}; {at} of {} batches were imported, run the import again to resume",
                    error.message,
                    orders.len()
                ),
                ..error
            })?;
        last = Some(reply.content);
    }

    Ok(last)
}

/// Splits the entries of an API key import into batches that each fit into one admin API request.
fn batches<T: Serialize>(entries: &[T]) -> Vec<&[T]> {
    let mut batches = Vec::new();
    let mut begin = 0;
    let mut bytes = 0;
    for (at, entry) in entries.iter().enumerate() {
        let size = json!(entry).to_string().len() + 1;
        if at - begin == IMPORTED_AT_ONCE || bytes + size > BATCH_BYTES && at > begin {
            batches.push(&entries[begin..at]);
            (begin, bytes) = (at, 0);
        }
        bytes += size;
    }

    if begin < entries.len() {
        batches.push(&entries[begin..]);
    }

    batches
}

impl ImportPreview {
    fn add(&mut self, outcome: KeyOutcome, example: String) {
        let (count, examples) = self.outcomes.entry(outcome).or_default();
        *count += 1;
        if examples.len() < EXAMPLES {
            examples.push(example);
        }
    }

    fn add_report(&mut self, row: &KeyRow, sent: &KeyToImport, report: ImportedKeyReport) {
        let ImportedKeyReport {
            outcome,
            ids,
            writes,
            detail,
            holder,
            client,
        } = report;

        let FoundClient { state, source_name } = client.unwrap_or_default();
        self.clients.push(KnownClient {
            holder: holder.as_deref().map(String::from),
            state,
            source_name: source_name.as_deref().map(String::from),
        });

        if outcome == KeyOutcome::Refused {
            let why = detail.unwrap_or_else(|| "the node rejected this key".into());
            self.problems.push(RowProblem {
                place: row.place.clone(),
                column: None,
                why,
            });

            return;
        }

        self.warnings.extend(detail);
        self.ids.extend(ids);
        if writes {
            self.writes.push(sent.clone());
        }
        self.add(outcome, format!("{} of {}", row.place, row.client));
    }

    /// Formats one line for each import outcome with its number of API keys, and optionally
    /// examples of those that are not unchanged.
    fn text(&self, with_examples: bool) -> String {
        let line = |(outcome, words): &(KeyOutcome, &str)| {
            let (count, examples) = self.outcomes.get(outcome)?;
            let more = if *count > examples.len() { ", …" } else { "" };
            let examples = if with_examples && *outcome != KeyOutcome::Unchanged {
                format!(": {}{more}", examples.join(", "))
            } else {
                String::new()
            };
            Some(format!("{count:>8} {words}{examples}\n"))
        };

        OUTCOMES.iter().filter_map(line).collect()
    }
}

#[cfg(test)]
mod tests;
