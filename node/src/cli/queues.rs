//! `shoal queues`: shows the queued messages of all nodes, pauses queues, and manages dead letters.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    cluster_pages::report_silent,
    table::{aligned, escaped, size},
};
use admin::analysis::watch::rounded;
use api::queues::{
    AbsentNode, ChosenMessages, ClusterQueues, MemberQueueResult, MoveTarget, QueueCounters,
    QueueOrderReport, QueueReport,
};
use lifecycle::problem_counts::count;
use serde_json::json;
use std::{collections::BTreeSet, fmt::Write as _, time::Duration};

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Pause delivery on all nodes. Incoming requests are still queued.
    Pause(QueueArgs),
    /// Resume delivery after a pause.
    Resume(QueueArgs),
    /// List the first 100 dead letters on each node.
    Dead(QueueArgs),
    /// Requeue dead letters at the end of the queue, and reset their attempt counts.
    Replay(LetterArgs),
    /// Delete dead letters permanently.
    Discard(LetterArgs),
    /// Delete waiting messages permanently.
    Remove(LetterArgs),
    /// Move messages from a removed queue, or one whose type changed, to a configured queue.
    Move(MoveArgs),
    /// Stop reporting messages stranded on a permanently failed node.
    Forget(ForgetArgs),
}

#[derive(clap::Args, Debug)]
struct MoveArgs {
    #[command(flatten)]
    of: QueueArgs,
    /// Destination queue. To migrate messages after changing a queue's `type`, use the source
    /// queue's name.
    #[arg(long, value_name = "QUEUE")]
    to: String,
}

#[derive(clap::Args, Debug)]
struct ForgetArgs {
    #[command(flatten)]
    of: QueueArgs,
    /// Name of the permanently failed node.
    #[arg(long)]
    node: String,
}

#[derive(clap::Args, Debug)]
struct QueueArgs {
    /// The name of the queue.
    queue: String,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("letters").required(true))]
struct LetterArgs {
    #[command(flatten)]
    of: QueueArgs,
    /// Message ID, as returned to the caller and shown by `shoal queues dead`.
    #[arg(long, group = "letters")]
    id: Option<String>,
    /// Select all messages.
    #[arg(long, group = "letters")]
    all: bool,
}

impl LetterArgs {
    fn chosen(&self) -> ChosenMessages {
        ChosenMessages {
            id: self.id.clone(),
            all: self.all,
        }
    }
}

pub(super) fn queues(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let Some(verb) = &args.verb else {
        return list(args, context, terminal);
    };

    let (of, page, done, body) = match verb {
        Verb::Pause(of) => (of, "pause", "paused", Some(json!({}))),
        Verb::Resume(of) => (of, "resume", "resumed", Some(json!({}))),
        Verb::Dead(of) => (of, "dead", "", None),
        Verb::Replay(letters) => (
            &letters.of,
            "replay",
            "replayed",
            Some(json!(letters.chosen())),
        ),
        Verb::Discard(letters) => (
            &letters.of,
            "discard",
            "discarded",
            Some(json!(letters.chosen())),
        ),
        Verb::Remove(letters) => (
            &letters.of,
            "remove",
            "removed",
            Some(json!(letters.chosen())),
        ),
        Verb::Move(MoveArgs { of, to }) => (
            of,
            "move",
            "moved",
            Some(json!(MoveTarget { to: to.clone() })),
        ),
        Verb::Forget(ForgetArgs { of, node }) => (
            of,
            "forget",
            "forgotten",
            Some(json!(AbsentNode { node: node.clone() })),
        ),
    };

    let path = format!("/v1/queues/{}/{page}", percent_encoded(&of.queue));
    let mut shown = 0;
    let show_progress = || {
        // The order itself says what is wrong with the node.
        let Ok(queues) = of
            .admin
            .fetch::<ClusterQueues>("/v1/cluster/queues", context)
        else {
            return;
        };

        let count = queues
            .items
            .iter()
            .filter(|report| report.queue == of.queue)
            .filter_map(|report| report.progress)
            .sum();
        if count > shown {
            shown = count;
            let _ = writeln!(terminal.err, "{done} {count} so far");
        }
    };

    let report = match &body {
        Some(body) => of.admin.received::<QueueOrderReport>(of.admin.post_slow(
            &path,
            body,
            context,
            show_progress,
        )?)?,
        None => of.admin.fetch(&path, context)?,
    };

    let (nodes, failed): (Vec<_>, Vec<_>) = report
        .nodes
        .iter()
        .partition(|node| node.result.error.is_none());
    let on_node = |node: &&MemberQueueResult| match node.result.count {
        Some(count) => format!("{count} on {}", escaped(&node.name)),
        None => format!("on {}", escaped(&node.name)),
    };

    match of.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", report.json)?,
        OutputFormat::Text if nodes.is_empty() => {}
        OutputFormat::Text if body.is_none() => write!(terminal.out, "{}", dead_text(&nodes))?,
        OutputFormat::Text => writeln!(
            terminal.out,
            "{done} {}",
            nodes.iter().map(on_node).collect::<Vec<_>>().join(", ")
        )?,
    }

    report_silent(&report.silent, terminal)?;
    for MemberQueueResult { name, result } in &failed {
        let after = result
            .count
            .filter(|count| *count > 0)
            .map_or(String::new(), |count| {
                format!(" ({done} {count} before the error)")
            });
        writeln!(
            terminal.err,
            "error on {}{after}: {}",
            escaped(name),
            escaped(result.error.as_deref().unwrap_or_default())
        )?;
    }

    let has_id = matches!(
        verb,
        Verb::Replay(letters) | Verb::Discard(letters) | Verb::Remove(letters)
            if letters.id.is_some()
    );
    let is_missing =
        has_id && failed.is_empty() && nodes.iter().all(|node| node.result.count == Some(0));
    if is_missing && matches!(verb, Verb::Remove(_)) {
        writeln!(
            terminal.err,
            "no waiting message found with this ID; it may already be delivered or dead-lettered"
        )?;
    } else if is_missing {
        writeln!(
            terminal.err,
            "no dead letter found with this ID; run `shoal queues dead {}` to list dead letters",
            of.queue
        )?;
    }

    Ok(match report.silent.is_empty() {
        false => Exit::TimedOut,
        true if is_missing || !failed.is_empty() => Exit::Failed,
        true => Exit::Ok,
    })
}

/// Formats a line for each queue and node with waiting messages or dead letters on disk. `line`
/// builds it from a phrase with the counts.
pub(super) fn backlog_lines(
    reports: &[QueueReport],
    mut line: impl FnMut(&QueueReport, String) -> Option<String>,
) -> String {
    let of_report = |report: &QueueReport| {
        let (waiting, dead) = report
            .waiting
            .zip(report.dead)
            .filter(|(waiting, dead)| waiting + dead > 0 && !report.is_in_broker)?;
        let waiting = count(waiting as usize, "waiting message");
        let dead = count(dead as usize, "dead letter");
        line(
            report,
            format!("{waiting} and {dead} in queue {}", report.queue),
        )
        .map(|line| line + "\n")
    };

    reports.iter().filter_map(of_report).collect()
}

fn list(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let page = args
        .admin
        .fetch::<ClusterQueues>("/v1/cluster/queues", context)?;
    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", page.json)?,
        OutputFormat::Text if page.items.is_empty() => writeln!(
            terminal.out,
            "no queues configured; define one with `[queue.NAME]`"
        )?,
        OutputFormat::Text => write!(terminal.out, "{}", queues_text(&page.items))?,
    }

    report_silent(&page.silent, terminal)?;
    Ok(Exit::Ok)
}

/// A row for each queue and node, and one with the sums of a queue that several nodes have.
fn queues_text(reports: &[QueueReport]) -> String {
    let span = |millis: u64| rounded(Duration::from_millis(millis));
    let row = |it: &QueueReport| {
        let or_dash = |text: Option<String>| text.unwrap_or("-".into());
        let [waiting, dead] =
            [it.waiting, it.dead].map(|count| or_dash(count.map(|count| count.to_string())));
        let used = or_dash(
            it.used
                .map(|used| format!("{} of {}", size(used), or_dash(it.size.map(size)))),
        );

        [
            it.queue.clone(),
            it.node.clone(),
            it.state.clone(),
            waiting,
            it.in_flight.to_string(),
            or_dash(it.oldest_ms.map(span)),
            dead,
            used,
            or_dash(it.counters.map(|counters| counters.lost.to_string())),
        ]
    };

    let mut rows = vec![
        [
            "queue",
            "node",
            "state",
            "waiting",
            "in flight",
            "oldest",
            "dead",
            "used",
            "lost",
        ]
        .map(String::from),
    ];

    let mut errors = String::new();
    for nodes in reports.chunk_by(|a, b| a.queue == b.queue) {
        // Each node reports all that a broker has.
        let sum = |count: fn(&QueueReport) -> Option<u64>| {
            let of = |is_in_broker| {
                nodes
                    .iter()
                    .filter(move |it| it.is_in_broker == is_in_broker)
                    .filter_map(count)
            };

            of(false).chain(of(true).max()).reduce(|a, b| a + b)
        };

        let lost = sum(|it| it.counters.map(|counters| counters.lost));
        rows.extend((nodes.len() > 1).then(|| {
            row(&QueueReport {
                queue: nodes[0].queue.clone(),
                node: "(all)".into(),
                waiting: sum(|it| it.waiting),
                in_flight: nodes.iter().map(|it| it.in_flight).sum(),
                dead: sum(|it| it.dead),
                oldest_ms: nodes.iter().filter_map(|it| it.oldest_ms).max(),
                used: sum(|it| it.used),
                size: nodes.iter().map(|it| it.size).sum(),
                counters: lost.map(|lost| QueueCounters {
                    lost,
                    ..QueueCounters::default()
                }),
                ..QueueReport::default()
            })
        }));

        rows.extend(nodes.iter().map(row));
        let queue = &nodes[0].queue;
        let has_some = |it: &&QueueReport| it.waiting > Some(0) || it.dead > Some(0);
        let states: BTreeSet<_> = nodes.iter().filter(has_some).map(|it| &*it.state).collect();
        let advice = states.into_iter().filter_map(|state| match state {
            "paused" => Some(format!(
                "queue {queue} is paused and holds messages; run `shoal queues resume {queue}` to \
                 deliver them"
            )),
            "unconfigured" => Some(format!(
                "leftover messages in queue {queue} are not being delivered; move them with \
                 `shoal queues move {queue} --to QUEUE`"
            )),
            "stranded" => Some(format!(
                "queue {queue} has messages on a node that is down; restart that node or reuse \
                 its `state_dir`, or run `shoal queues forget`"
            )),
            _ => None,
        });

        for advice in advice {
            let _ = writeln!(errors, "warning: {advice}");
        }

        let with_error = nodes
            .iter()
            .filter_map(|it| Some((it.last_error_ago_ms?, it, it.last_error.as_ref()?)));
        if let Some((ago, report, error)) = with_error.min_by_key(|(ago, ..)| *ago) {
            let _ = writeln!(
                errors,
                "last error in queue {} ({} ago on {}): {error}",
                report.queue,
                span(ago),
                report.node
            );
        }
    }

    aligned(&rows) + &errors
}

fn dead_text(nodes: &[&MemberQueueResult]) -> String {
    let mut rows = vec![["id", "node", "request", "request id", "failure"].map(String::from)];
    let mut more = 0;
    for MemberQueueResult { name, result } in nodes {
        let letters = result.dead.as_deref().unwrap_or_default();
        more += result
            .count
            .unwrap_or_default()
            .saturating_sub(letters.len() as u64);

        for letter in letters {
            let request = format!("{} {}", letter.method, letter.path);
            let request_id = letter.request_id.as_deref().unwrap_or_default();
            let cells: [&str; 5] = [&letter.id, name, &request, request_id, &letter.failure];
            rows.push(cells.map(escaped));
        }
    }

    match (rows.len(), more) {
        (1, _) => "no dead letters\n".into(),
        (_, 0) => aligned(&rows),
        _ => format!("{}and {more} more\n", aligned(&rows)),
    }
}
