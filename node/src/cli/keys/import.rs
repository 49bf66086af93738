//! `shoal keys import`: takes over keys that another gateway has made.
//!
//! The file is read and checked as a whole, then the node says what each key would change, and only then anything is written. The node gets
//! the hashes of the keys and never the keys.

mod client_names;
mod key_file;
mod key_state;
mod kong;
mod row;
mod table;
pub(in crate::cli) mod yaml;

use self::{
    client_names::{ClientState, KnownClient},
    key_file::KeyFile,
    row::{KeyRow, RowProblem},
};
use super::{replication_text, value_text};
use crate::cli::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    count, error,
};
use config::ColdCollect as _;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

/// Keys in one request, and their size, both below what a node accepts.
const BATCH_KEYS: usize = 500;
const BATCH_BYTES: usize = 60_000;

/// The longest file, in bytes.
const FILE_MAX: u64 = 64 << 20;

/// Rows that are shown of each kind of change, and errors of rows.
const EXAMPLES: usize = 5;
const PROBLEMS: usize = 20;

/// What an import can do to a key, as the node calls it, and the words for it.
const OUTCOMES: [(&str, &str); 8] = [
    ("created", "new"),
    ("changed", "changed"),
    ("enabled", "enabled again"),
    ("renewed", "stored with the new pepper"),
    ("disabled", "disabled, because not in the file"),
    ("blocked", "disabled, because the file says so"),
    ("revoked", "revoked here, and left so"),
    ("unchanged", "unchanged"),
];

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Args {
    /// The file, or `-` for standard input.
    file: PathBuf,
    /// A name for where the keys come from. An import changes only keys of the same source.
    #[arg(long, value_name = "NAME")]
    source: String,
    /// Disable keys of this source that the file does not have. They are enabled again when they come back.
    #[arg(long)]
    prune: bool,
    /// Show what would change, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Accept a file that is empty or cut off, or that lacks more than a tenth of the keys.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// What the node would do with a file.
#[derive(Default)]
struct ImportPreview {
    /// Examples of each outcome, and their number.
    outcomes: BTreeMap<String, (usize, Vec<String>)>,
    /// Rows for which the node has something to write.
    writes: Vec<Value>,
    /// Ids of all keys of the file.
    ids: BTreeSet<String>,
    /// An entry for each row.
    clients: Vec<KnownClient>,
    problems: Vec<RowProblem>,
    warnings: BTreeSet<String>,
}

pub(super) fn import(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let name = if args.file.as_os_str() == "-" { "standard input".to_string() } else { args.file.display().to_string() };
    let (content, written) = read_file(&args.file, context).map_err(|error| refused(format!("{name} cannot be read: {error}"), None))?;
    let KeyFile { mut rows, problems, warnings, cut_off } =
        KeyFile::read(&content, written).map_err(|why| refused(format!("{name} was not imported: {why}"), None))?;
    reject_problems(&name, &problems, terminal)?;
    for warning in &warnings {
        writeln!(terminal.err, "warning: {warning}")?;
    }
    if rows.is_empty() && !args.force {
        return Err(refused(format!("{name} has no keys; nothing was changed"), Some("look whether its export was complete")));
    }
    if let Some(why) = cut_off.filter(|_| !args.force) {
        return Err(refused(
            format!("{name} seems to be cut off: {why}; nothing was changed"),
            Some("export it again, or add --force if it is complete"),
        ));
    }

    let mut preview = ask_node(args, &rows, context)?;
    if client_names::assign(&mut rows, &preview.clients) {
        preview = ask_node(args, &rows, context)?;
    }
    preview.warnings.extend(renaming_warning(&rows));
    reject_problems(&name, &preview.problems, terminal)?;
    for warning in &preview.warnings {
        writeln!(terminal.err, "warning: {warning}")?;
    }
    let path = format!("/v1/apikeys?limit=500&source={}", percent_encoded(&args.source));
    let valid: Vec<Value> = args.admin.list(&path, context)?.into_iter().filter(|key| key["state"] == "active").collect();
    let missing: Vec<&Value> = valid.iter().filter(|key| !preview.ids.contains(value_text(&key["id"]))).collect();
    if args.prune {
        if missing.len() * 10 > valid.len() && !args.force {
            let missing = missing.len();
            let of = count(valid.len(), "valid key");
            let message = format!("{name} lacks {missing} of the {of} of `{}`, more than a tenth; nothing was changed", args.source);
            return Err(refused(message, Some("look whether its export was complete, or add --force to disable them")));
        }
        for key in &missing {
            preview.add("disabled", format!("{} of {}", value_text(&key["id"]), value_text(&key["client"])));
        }
    }
    let gone: Vec<Value> = missing.iter().filter(|_| args.prune).map(|key| key["id"].clone()).collect();
    let last = if args.dry_run { Value::Null } else { write(args, &preview.writes, &gone, context)? };

    match args.output {
        OutputFormat::Json => {
            let mut shown = json!({ "keys": rows.len(), "missing": missing.len(), "dry_run": args.dry_run, "held_by": last["held_by"] });
            for (outcome, _) in OUTCOMES {
                shown[outcome] = preview.outcomes.get(outcome).map_or(0, |(count, _)| *count).into();
            }
            writeln!(terminal.out, "{shown:#}")?;
        }
        OutputFormat::Text => {
            writeln!(terminal.out, "{} in {name}", count(rows.len(), "key"))?;
            write!(terminal.out, "{}", preview.text(args.dry_run))?;
            if !args.prune && !missing.is_empty() {
                let missing = missing.len();
                writeln!(terminal.out, "{missing:>8} not in the file, and still valid; --prune disables such keys")?;
            }
            let end = match (args.dry_run, last.is_null()) {
                (true, _) => "nothing was changed, because of --dry-run".to_string(),
                (false, true) => "nothing had to be changed".to_string(),
                (false, false) => format!("done {}", replication_text(&last)),
            };
            writeln!(terminal.out, "{end}")?;
        }
    }
    Ok(Exit::Ok)
}

/// Returns the file and when it was written, since 1970.
fn read_file(file: &Path, context: &CliContext) -> io::Result<(Vec<u8>, Duration)> {
    if file.as_os_str() != "-" {
        let disk = context.world.disk();
        return Ok((disk.read(file)?, disk.stamp(file)?.modified));
    }
    let mut content = Vec::new();
    io::stdin().take(FILE_MAX + 1).read_to_end(&mut content)?;
    if content.len() as u64 > FILE_MAX {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it is larger than 64 MiB"));
    }
    Ok((content, context.world.wall_time().duration_since(UNIX_EPOCH).unwrap_or_default()))
}

fn refused(message: String, help: Option<&str>) -> CliError {
    CliError { exit: Exit::Failed, code: error::KEY_IMPORT, message, help: help.map(String::from) }
}

/// Prints what is wrong with the rows, and fails if anything is.
fn reject_problems(name: &str, problems: &[RowProblem], terminal: &mut Terminal<'_>) -> Result<(), CliError> {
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
        format!("{} in {name}; nothing was imported", count(problems.len(), "error")),
        Some("correct the file, and import it again"),
    ))
}

fn renaming_warning(rows: &[KeyRow]) -> Option<String> {
    let renamed: BTreeSet<_> =
        rows.iter().filter(|row| row.client != row.name.written).map(|row| (&row.name.written, &row.client)).cold_collect();
    let (written, name) = renamed.first()?;
    let others = if renamed.len() > 1 { format!(", and so for {} other clients", renamed.len() - 1) } else { String::new() };
    Some(format!("client `{written}` is called `{name}` here{others}, because names are used in headers and paths"))
}

/// Asks the node what it would do with each row.
fn ask_node(args: &Args, rows: &[KeyRow], context: &CliContext) -> Result<ImportPreview, CliError> {
    let mut preview = ImportPreview::default();
    let sent: Vec<Value> = rows.iter().map(KeyRow::to_json).collect();
    let mut left = rows;
    for batch in batches(&sent) {
        let reply = args.admin.post("/v1/apikeys/import/check", &json!({ "source": args.source, "keys": batch }), context)?;
        let (some, rest) = left.split_at(batch.len());
        left = rest;
        let reports = reply["keys"].as_array().filter(|reports| reports.len() == some.len());
        let reports = reports.ok_or_else(|| args.admin.version_mismatch("no report for each key"))?;
        for ((row, sent), report) in some.iter().zip(batch).zip(reports) {
            preview.add_report(row, sent, report);
        }
    }
    Ok(preview)
}

/// Writes what has changed, and returns the node's last answer; `null` if there was nothing to write.
fn write(args: &Args, keys: &[Value], missing: &[Value], context: &CliContext) -> Result<Value, CliError> {
    let keys = batches(keys).into_iter().map(|batch| json!({ "source": args.source, "keys": batch }));
    let missing = batches(missing).into_iter().map(|batch| json!({ "source": args.source, "missing": batch }));
    let orders: Vec<Value> = keys.chain(missing).collect();
    let mut last = Value::Null;
    for (at, order) in orders.iter().enumerate() {
        // Members get the records in this order, so it is enough to wait for the last ones.
        let wait = if at + 1 == orders.len() { "?wait=cluster" } else { "" };
        last = args.admin.post(&format!("/v1/apikeys/import{wait}"), order, context).map_err(|error| CliError {
            message: format!("{}; {at} of {} parts of the file were imported: import it again to continue", error.message, orders.len()),
            ..error
        })?;
    }
    Ok(last)
}

/// Divides entries into requests that a node accepts.
fn batches(entries: &[Value]) -> Vec<&[Value]> {
    let mut batches = Vec::new();
    let mut begin = 0;
    let mut bytes = 0;
    for (at, entry) in entries.iter().enumerate() {
        let size = entry.to_string().len() + 1;
        if at - begin == BATCH_KEYS || bytes + size > BATCH_BYTES && at > begin {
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
    fn add(&mut self, outcome: &str, example: String) {
        let (count, examples) = self.outcomes.entry(outcome.into()).or_default();
        *count += 1;
        if examples.len() < EXAMPLES {
            examples.push(example);
        }
    }

    fn add_report(&mut self, row: &KeyRow, sent: &Value, report: &Value) {
        let text = |name: &str| report["client"][name].as_str();
        let state = match text("state") {
            Some("known") => ClientState::Known,
            Some("revoked") => ClientState::Revoked,
            _ => ClientState::New,
        };
        let holder = report["holder"].as_str().map(String::from);
        let source_name = text("source_name").map(String::from);
        self.clients.push(KnownClient { holder, state, source_name });
        let detail = report["detail"].as_str();
        if report["outcome"] == "refused" {
            self.problems.push(RowProblem { place: row.place.clone(), column: None, why: detail.unwrap_or("the node refuses it").into() });
            return;
        }
        self.warnings.extend(detail.map(String::from));
        self.ids.extend(report["ids"].as_array().into_iter().flatten().filter_map(|id| id.as_str().map(String::from)));
        if report["writes"] == true {
            self.writes.push(sent.clone());
        }
        self.add(value_text(&report["outcome"]), format!("{} of {}", row.place, row.client));
    }

    /// One line for each outcome, with examples if there are any to look at.
    fn text(&self, with_examples: bool) -> String {
        let line = |(outcome, words): &(&str, &str)| {
            let (count, examples) = self.outcomes.get(*outcome)?;
            let more = if *count > examples.len() { ", …" } else { "" };
            let examples =
                if with_examples && *outcome != "unchanged" { format!(": {}{more}", examples.join(", ")) } else { String::new() };
            Some(format!("{count:>8} {words}{examples}\n"))
        };
        OUTCOMES.iter().filter_map(line).collect()
    }
}

#[cfg(test)]
mod tests;
