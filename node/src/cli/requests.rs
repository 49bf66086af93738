//! `shoal requests`: lists the recent requests of all nodes, or describes in detail how one request
//! was handled.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, Received, percent_encoded},
    cluster_pages::{json_of_items, received_items},
    error,
    table::{aligned, cut_note},
};
use admin::analysis::request_story::{milliseconds, or_dash, printable, request_line, tell};
use api::requests::{ClusterRequests, FoundRequests, RecentRequest};
use std::{
    collections::{HashSet, VecDeque},
    thread::sleep,
    time::Duration,
};

/// How often `--follow` asks for new requests.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How many requests `--follow` remembers to have shown. Each answer repeats some of the one
/// before, because the clocks of nodes differ.
const SHOWN_MAX: usize = 10_000;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Show the details of one request, by request ID, trace ID, or the ID from an error response.
    #[arg(value_name = "ID", conflicts_with_all = ["route", "service", "listener", "provider", "status", "client", "endpoint", "reason", "kind", "follow"])]
    id: Option<String>,
    /// Show only requests for this route ID, as shown by this command and `shoal explain`.
    #[arg(long, value_name = "ROUTE")]
    route: Option<String>,
    /// Show only requests sent to this service, including those served by a fallback.
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,
    /// Show only requests on this listener, including connections that failed before sending a
    /// request.
    #[arg(long, value_name = "LISTENER")]
    listener: Option<String>,
    /// Show only requests whose credentials this auth provider rejected.
    #[arg(long, value_name = "PROVIDER")]
    provider: Option<String>,
    /// Show only requests with this status, or with a status class such as 5xx.
    #[arg(long, value_name = "STATUS")]
    status: Option<String>,
    /// Show only requests from this client, as shown by `shoal clients list`.
    #[arg(long, value_name = "CLIENT")]
    client: Option<String>,
    /// Show only requests sent to this endpoint, whether or not it responded.
    #[arg(long, value_name = "ADDRESS")]
    endpoint: Option<String>,
    /// Show only requests with this error code (such as E4290) or attempt outcome (such as
    /// `refused`).
    #[arg(long, value_name = "REASON")]
    reason: Option<String>,
    /// Show only these kinds of request (comma-separated).
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = ["failed", "refused", "slow", "retried", "sampled"])]
    kind: Vec<String>,
    /// Number of requests to show.
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=500))]
    count: u16,
    /// Stream new requests until interrupted.
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn requests(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let page = args.admin.fetch::<ClusterRequests>(&args.path(), context)?;
    let items = received_items::<RecentRequest>(&args.admin, &page.json)?;
    for member in &page.silent {
        writeln!(
            terminal.err,
            "{} did not respond: {}",
            printable(&member.name),
            printable(&member.why.to_string())
        )?;
    }

    let cut = page.found.more.then(|| {
        cut_note(
            "requests",
            items.len(),
            "`--route`, `--status` or other options",
        )
    });
    let report_cut = |terminal: &mut Terminal<'_>| {
        cut.iter()
            .try_for_each(|note| writeln!(terminal.err, "{note}"))
    };

    if let Some(id) = &args.id {
        if items.is_empty() {
            return Err(not_found(id, &page.found));
        }

        match args.output {
            OutputFormat::Json => writeln!(terminal.out, "{:#}", json_of_items(&items))?,
            // A trace has a request for each time that it passed through a gateway.
            OutputFormat::Text => items
                .iter()
                .rev()
                .try_for_each(|record| write!(terminal.out, "{}", tell(record)))?,
        }

        report_cut(terminal)?;
        return Ok(Exit::Ok);
    }

    if args.follow {
        return follow(args, items, context, terminal);
    }

    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", json_of_items(&items))?,
        OutputFormat::Text if items.is_empty() => {
            writeln!(terminal.out, "no matching requests found")?
        }
        OutputFormat::Text => write!(terminal.out, "{}", table(&page.found.items))?,
    }

    report_cut(terminal)?;
    Ok(Exit::Ok)
}

impl Args {
    fn path(&self) -> String {
        let mut path = format!("/v1/cluster/requests?limit={}", self.count);
        let kinds = (!self.kind.is_empty()).then(|| self.kind.join(","));
        let filters = [
            ("id", &self.id),
            ("route", &self.route),
            ("status", &self.status),
            ("client", &self.client),
            ("endpoint", &self.endpoint),
            ("reason", &self.reason),
            ("kind", &kinds),
            ("service", &self.service),
            ("listener", &self.listener),
            ("provider", &self.provider),
        ];

        for (name, value) in filters
            .into_iter()
            .filter_map(|(name, value)| Some((name, value.as_ref()?)))
        {
            path += &format!("&{name}={}", percent_encoded(value));
        }

        path
    }
}

/// Prints the requests in `items`, the oldest first, and then keeps printing new ones.
fn follow(
    args: &Args,
    mut items: Vec<Received<RecentRequest>>,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let (mut shown, mut order) = (HashSet::new(), VecDeque::new());
    let key_of =
        |record: &RecentRequest| format!("{} {} {}", record.node, record.request_id, record.ts);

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
                OutputFormat::Json => writeln!(terminal.out, "{}", record.json)?,
                OutputFormat::Text => writeln!(terminal.out, "{}", cells(record).join("  "))?,
            }
        }

        terminal.out.flush()?;
        pause();
        let page = args.admin.fetch::<ClusterRequests>(&args.path(), context)?;
        items = received_items(&args.admin, &page.json)?;

        if page.found.more
            && items
                .last()
                .is_some_and(|oldest| !shown.contains(&key_of(oldest)))
        {
            writeln!(
                terminal.err,
                "more than {} requests arrived at once, so older ones were skipped; increase `-n` \
                 to see more",
                args.count
            )?;
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the command has nothing else to do"
)]
fn pause() {
    sleep(REFRESH_INTERVAL);
}

fn not_found(id: &str, page: &FoundRequests) -> CliError {
    let help = match (&page.oldest, &page.forgotten[..]) {
        (None, _) => {
            "no node has recorded any requests; check whether `[telemetry.requests] memory` is 0"
                .to_string()
        }
        (Some(_), []) => {
            "nodes only keep failed, rejected and slow requests and a sample of the rest, and only \
             until they restart"
                .to_string()
        }
        (Some(oldest), forgotten) => format!(
            "the oldest recorded request is from {oldest}, and older ones ({}) were evicted; check \
             the access log, or raise `[telemetry.requests] memory` to keep more",
            forgotten.join(", ")
        ),
    };

    CliError {
        exit: Exit::Failed,
        code: error::NO_REQUEST,
        message: format!("request `{id}` not found on any node"),
        help: Some(help),
    }
}

fn table(items: &[RecentRequest]) -> String {
    let head = [
        "time", "node", "status", "request", "route", "reason", "took", "id",
    ]
    .map(String::from);
    let rows: Vec<[String; 8]> = std::iter::once(head)
        .chain(items.iter().map(cells))
        .collect();
    aligned(&rows)
}

fn cells(record: &RecentRequest) -> [String; 8] {
    let time = printable(&record.ts);
    [
        time.get(11..23).unwrap_or(&time).to_string(),
        printable(&record.node),
        if record.status == 0 {
            "-".into()
        } else {
            record.status.to_string()
        },
        shortened(&request_line(record), 60),
        or_dash(printable(record.route.as_deref().unwrap_or_default())),
        or_dash(reason(record)),
        milliseconds(record.dur_ms),
        printable(&record.request_id),
    ]
}

/// Says briefly what went wrong with a request: shoal's error code, the outcome of the last failed
/// upstream attempt, or both. Without either, it returns `slow` for a slow request.
fn reason(record: &RecentRequest) -> String {
    let failed = record
        .attempts
        .iter()
        .rfind(|attempt| attempt.outcome != "answered");

    match (&record.error_code, failed) {
        (Some(code), Some(attempt)) => format!("{code} {}", printable(&attempt.outcome)),
        (Some(code), None) => code.clone(),
        (None, Some(attempt)) => printable(&attempt.outcome),
        (None, None) => printable(record.cause.as_deref().unwrap_or(if record.kind == "slow" {
            "slow"
        } else {
            ""
        })),
    }
}

fn shortened(text: &str, length: usize) -> String {
    match text.char_indices().nth(length) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_string(),
    }
}
