//! `shoal requests`: recent requests of all nodes, and the whole story of one.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    error,
    table::{aligned, cut_note},
};
use crate::admin::request_story::{milliseconds, or_dash, tell, text};
use serde_json::Value;
use std::{
    collections::{HashSet, VecDeque},
    thread::sleep,
    time::Duration,
};

/// How often `--follow` asks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How many requests `--follow` remembers to have shown. Each answer repeats some of the one before, because the clocks of nodes differ.
const SHOWN_MAX: usize = 10_000;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Tell what became of this request: its id, its trace id, or the id in an error's body.
    #[arg(value_name = "ID", conflicts_with_all = ["route", "status", "client", "endpoint", "reason", "kind", "follow"])]
    id: Option<String>,
    /// The id of a route, as this command and `shoal explain` show it.
    #[arg(long, value_name = "ROUTE")]
    route: Option<String>,
    /// A status, or a class such as 5xx.
    #[arg(long, value_name = "STATUS")]
    status: Option<String>,
    /// The name of a client, as in `shoal clients list`.
    #[arg(long, value_name = "CLIENT")]
    client: Option<String>,
    /// Requests that were sent to this endpoint, whether or not it answered.
    #[arg(long, value_name = "ADDRESS")]
    endpoint: Option<String>,
    /// An error code such as E4290, or the outcome of an attempt such as `refused`.
    #[arg(long, value_name = "REASON")]
    reason: Option<String>,
    #[arg(long, value_name = "KIND", value_parser = ["failed", "refused", "slow", "retried", "sampled"])]
    kind: Option<String>,
    /// How many.
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=500))]
    count: u16,
    /// Show further requests as they come, until interrupted.
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn requests(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let page = args.admin.get(&args.path(), context)?;
    let items = page["items"].as_array().cloned().unwrap_or_default();
    for member in page["silent"].as_array().into_iter().flatten() {
        writeln!(terminal.err, "{} does not answer: {}", text(&member["name"]), text(&member["why"]))?;
    }
    let cut = (page["more"] == true).then(|| cut_note("requests", items.len(), "--route, --status and others"));
    let report_cut = |terminal: &mut Terminal<'_>| cut.iter().try_for_each(|note| writeln!(terminal.err, "{note}"));
    if let Some(id) = &args.id {
        if items.is_empty() {
            return Err(not_found(id, &page));
        }
        match args.output {
            OutputFormat::Json => writeln!(terminal.out, "{:#}", Value::Array(items))?,
            // A trace has a request for each time that it passed through a gateway.
            OutputFormat::Text => items.iter().rev().try_for_each(|record| write!(terminal.out, "{}", tell(record)))?,
        }
        report_cut(terminal)?;
        return Ok(Exit::Ok);
    }
    if args.follow {
        return follow(args, items, context, terminal);
    }
    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", Value::Array(items))?,
        OutputFormat::Text if items.is_empty() => writeln!(terminal.out, "no such request is remembered")?,
        OutputFormat::Text => write!(terminal.out, "{}", table(&items))?,
    }
    report_cut(terminal)?;
    Ok(Exit::Ok)
}

impl Args {
    fn path(&self) -> String {
        let mut path = format!("/v1/cluster/requests?limit={}", self.count);
        let filters = [
            ("id", &self.id),
            ("route", &self.route),
            ("status", &self.status),
            ("client", &self.client),
            ("endpoint", &self.endpoint),
            ("reason", &self.reason),
            ("kind", &self.kind),
        ];
        for (name, value) in filters.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?))) {
            path += &format!("&{name}={}", percent_encoded(value));
        }
        path
    }
}

/// Prints the oldest of the items first, and then what comes.
fn follow(args: &Args, mut items: Vec<Value>, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let (mut shown, mut order) = (HashSet::new(), VecDeque::new());
    let key_of = |record: &Value| format!("{} {}", text(&record["node"]), text(&record["request_id"]));
    loop {
        for record in items.iter().rev() {
            let key = key_of(record);
            if !shown.insert(key.clone()) {
                continue;
            }
            order.push_back(key);
            if order.len() > SHOWN_MAX
                && let Some(oldest) = order.pop_front()
            {
                shown.remove(&oldest);
            }
            match args.output {
                OutputFormat::Json => writeln!(terminal.out, "{record}")?,
                OutputFormat::Text => writeln!(terminal.out, "{}", cells(record).join("  "))?,
            }
        }
        terminal.out.flush()?;
        pause();
        let mut page = args.admin.get(&args.path(), context)?;
        items = page["items"].as_array_mut().map(std::mem::take).unwrap_or_default();
        if page["more"] == true && items.last().is_some_and(|oldest| !shown.contains(&key_of(oldest))) {
            writeln!(terminal.err, "more than {} requests have come at once, and older ones are left out; -n shows more", args.count)?;
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the command has nothing else to do")]
fn pause() {
    sleep(REFRESH_INTERVAL);
}

fn not_found(id: &str, page: &Value) -> CliError {
    let forgotten: Vec<&str> = page["forgotten"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let help = match (page["oldest"].as_str(), &forgotten[..]) {
        (None, _) => "no node remembers any request: `[telemetry.requests] memory` may be 0".to_string(),
        (Some(_), []) => {
            "nodes remember requests that failed, were refused or slow, and a share of all others since their start".to_string()
        }
        (Some(oldest), forgotten) => format!(
            "the oldest request that a node remembers is of {oldest}, and older ones ({}) had to make room; the access log may have it, and \
             `[telemetry.requests] memory` is for more",
            forgotten.join(", ")
        ),
    };
    CliError { exit: Exit::Failed, code: error::NO_REQUEST, message: format!("no node remembers a request `{id}`"), help: Some(help) }
}

fn table(items: &[Value]) -> String {
    let head = ["time", "node", "status", "request", "route", "reason", "took", "id"].map(String::from);
    let rows: Vec<[String; 8]> = std::iter::once(head).chain(items.iter().map(cells)).collect();
    aligned(&rows)
}

fn cells(record: &Value) -> [String; 8] {
    let time = text(&record["ts"]);
    let request = format!("{} {}{}", text(&record["method"]), text(&record["host"]), text(&record["path"]));
    [
        time.get(11..23).unwrap_or(&time).to_string(),
        text(&record["node"]),
        record["status"].to_string(),
        shortened(&request, 60),
        or_dash(text(&record["route"])),
        or_dash(reason(record)),
        milliseconds(&record["dur_ms"]),
        text(&record["request_id"]),
    ]
}

/// What went wrong, in a word: the code of the response, or the last attempt that failed.
fn reason(record: &Value) -> String {
    let failed = |attempt: &&Value| attempt["outcome"] != "answered";
    let attempt = record["attempts"].as_array().and_then(|attempts| attempts.iter().rev().find(failed));
    match (record["error_code"].as_str(), attempt) {
        (Some(code), Some(attempt)) => format!("{code} {}", text(&attempt["outcome"])),
        (Some(code), None) => code.to_string(),
        (None, Some(attempt)) => text(&attempt["outcome"]),
        (None, None) => if record["kind"] == "slow" { "slow" } else { "" }.to_string(),
    }
}

fn shortened(text: &str, length: usize) -> String {
    match text.char_indices().nth(length) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_string(),
    }
}
