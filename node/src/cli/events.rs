//! `shoal events`: prints the cluster's events in chronological order.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, Received, percent_encoded},
    cluster_pages::{json_of_items, received_items, report_silent},
    table::{COUNT_MAX, aligned, cut_note},
};
use admin::analysis::request_story::printable;
use api::events::{ClusterEvent, ClusterEvents};
use clap::builder::PossibleValuesParser;
use std::{
    collections::{HashSet, VecDeque},
    io,
    thread::sleep,
    time::Duration,
};
use strum::VariantNames;
use telemetry::events::EventKind;

/// How many events are shown without `-n` and `--since`.
const COUNT: u16 = 50;

/// How often `--follow` asks for new events.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How old an event must be, in milliseconds, before `--follow` shows it. The delay lets slower
/// nodes report, so that events come in order and with all of their nodes.
const SETTLED_MS: u64 = 2_000;

/// The query that `shoal events --follow` repeats. It looks back some minutes, because some events,
/// such as the end of a limit's refusals, are detected only a minute after they happened.
const FOLLOWED: &str = "since=3m&limit=500";

/// How many printed event reports `shoal events --follow` remembers to avoid duplicates: more than
/// there can be in the period that it queries.
const SHOWN_MAX: usize = 100_000;

/// The smallest clock correction or uncertainty, in milliseconds, that is reported.
const NOTABLE_MS: u64 = 100;

/// The most cluster members that `shoal events` names in one line. Further ones are only counted.
const NAMES_MAX: usize = 5;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Show only events newer than this duration, such as 10m.
    #[arg(long, value_name = "DURATION", value_parser = super::duration)]
    since: Option<Duration>,
    #[arg(long, value_name = "KIND", value_parser = PossibleValuesParser::new(EventKind::VARIANTS))]
    kind: Option<String>,
    /// Show only events seen by or concerning this node.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Number of recent events to show. Default: 50, or 500 with `--since`.
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=i64::from(COUNT_MAX)))]
    count: Option<u16>,
    /// Stream new events until interrupted.
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn events(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let since = args.since.map_or(String::new(), |since| {
        format!("&since={}ms", since.as_millis())
    });
    let count = args.count.unwrap_or(if args.since.is_some() {
        COUNT_MAX
    } else {
        COUNT
    });

    let page = args
        .admin
        .fetch::<ClusterEvents>(&args.path(&format!("limit={count}{since}")), context)?;
    let mut items = received_items::<ClusterEvent>(&args.admin, &page.json)?;
    items.reverse();

    match args.output {
        OutputFormat::Json if args.follow => {
            for item in &items {
                args.print(item, terminal)?;
            }
        }
        OutputFormat::Json => writeln!(terminal.out, "{:#}", json_of_items(&items))?,
        OutputFormat::Text if items.is_empty() && !args.follow => {
            writeln!(terminal.out, "no matching events found")?
        }
        OutputFormat::Text => write!(terminal.out, "{}", table(&page))?,
    }

    if page.more {
        writeln!(
            terminal.err,
            "{}",
            cut_note("events", items.len(), "`--kind` and `--node`")
        )?;
    }

    report_silent(&page.silent, terminal)?;
    for note in notes(&page) {
        writeln!(terminal.err, "{note}")?;
    }

    if args.follow {
        args.follow(&page, context, terminal)
    } else {
        Ok(Exit::Ok)
    }
}

impl Args {
    fn path(&self, range: &str) -> String {
        let mut path = format!("/v1/cluster/events?{range}");
        for (name, value) in [("kind", &self.kind), ("node", &self.node)] {
            path += &value.as_ref().map_or(String::new(), |value| {
                format!("&{name}={}", percent_encoded(value))
            });
        }

        path
    }

    /// Keeps printing the events that have come since the page `first` was printed.
    fn follow(
        &self,
        first: &ClusterEvents,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<Exit, CliError> {
        let mut shown = ShownEvents::default();
        for item in &first.items {
            shown.add(item);
        }

        // The first page has only so many, and those before them are not new either.
        let mut begun = Some(first.now_ms.saturating_sub(SETTLED_MS));
        loop {
            terminal.out.flush()?;
            let page = self
                .admin
                .fetch::<ClusterEvents>(&self.path(FOLLOWED), context)?;
            if page.more
                && page.items.last().is_some_and(|oldest| shown.is_new(oldest))
                && begun.is_none()
            {
                writeln!(
                    terminal.err,
                    "some events were skipped because they arrive faster than they can be \
                     fetched; filter with `--kind` or `--node`"
                )?;
            }

            for item in received_items::<ClusterEvent>(&self.admin, &page.json)?
                .iter()
                .rev()
            {
                let at = item.facts.ts_ms;
                let is_new = at + SETTLED_MS <= page.now_ms && shown.add(item);
                if is_new && begun.is_none_or(|begun| at >= begun) {
                    self.print(item, terminal)?;
                }
            }

            begun = None;
            pause();
        }
    }

    fn print(&self, item: &Received<ClusterEvent>, terminal: &mut Terminal<'_>) -> io::Result<()> {
        match self.output {
            OutputFormat::Json => writeln!(terminal.out, "{}", item.json),
            OutputFormat::Text => {
                let [time, nodes, kind, text] = cells(item, 0, true);
                writeln!(terminal.out, "{time}  {nodes:<8}  {kind:<11}  {text}")
            }
        }
    }
}

/// The ids of the event reports that `--follow` has printed, so that none is printed twice.
#[derive(Default)]
struct ShownEvents {
    ids: HashSet<String>,
    order: VecDeque<String>,
}

impl ShownEvents {
    fn is_new(&self, item: &ClusterEvent) -> bool {
        item.ids.iter().all(|id| !self.ids.contains(id))
    }

    /// Remembers an event as printed, by the ids of the nodes' reports that were merged into it.
    /// Returns whether all of those ids are new.
    fn add(&mut self, item: &ClusterEvent) -> bool {
        let is_new = self.is_new(item);
        for id in &item.ids {
            if self.ids.insert(id.clone()) {
                self.order.push_back(id.clone());
            }
        }

        while self.order.len() > SHOWN_MAX {
            self.order
                .pop_front()
                .inspect(|oldest| _ = self.ids.remove(oldest));
        }

        is_new
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the command has nothing else to do"
)]
fn pause() {
    sleep(REFRESH_INTERVAL);
}

/// Formats events as a table, the oldest first.
fn table(page: &ClusterEvents) -> String {
    let (items, members) = (&page.items, page.clocks.len());

    // The day matters only if there are several.
    let is_one_day = items.first().map(day) == items.last().map(day);
    let head = ["time", "seen by", "kind", "what happened"].map(String::from);
    let rows: Vec<[String; 4]> = std::iter::once(head)
        .chain(
            items
                .iter()
                .rev()
                .map(|item| cells(item, members, is_one_day)),
        )
        .collect();

    aligned(&rows)
}

fn day(item: &ClusterEvent) -> &str {
    item.facts.ts.get(..10).unwrap_or_default()
}

/// Returns the table cells of one event. `members` is how many nodes were asked.
fn cells(item: &ClusterEvent, members: usize, is_one_day: bool) -> [String; 4] {
    let facts = &item.facts;
    let time = printable(&facts.ts).replace('T', " ");
    let time = time
        .get(if is_one_day { 11..23 } else { 0..23 })
        .unwrap_or(&time)
        .to_string();

    let mut nodes: Vec<String> = item.nodes.iter().map(|node| printable(node)).collect();
    nodes.sort();
    let nodes = match nodes.len() {
        0..=2 => nodes.join(", "),
        all if all == members => format!("all {all}"),
        some => format!("{some} nodes"),
    };

    let refused = facts
        .refused
        .map_or(String::new(), |refused| format!(": {refused} rejected"));
    [
        time,
        nodes,
        printable(&facts.kind),
        printable(&facts.text) + &refused,
    ]
}

/// Returns the notes below the events: on clocks that differ, and on events that were dropped.
fn notes(page: &ClusterEvents) -> Vec<String> {
    let mut notes = Vec::new();
    let wrong = page
        .clocks
        .iter()
        .filter(|clock| clock.ahead_ms.unsigned_abs() >= NOTABLE_MS);
    let wrong = wrong.map(|clock| {
        let side = if clock.ahead_ms > 0 {
            "ahead"
        } else {
            "behind"
        };

        format!(
            "{} is {:.1} s {side}",
            printable(&clock.name),
            clock.ahead_ms.unsigned_abs() as f64 / 1_000.0
        )
    });

    let wrong: Vec<String> = wrong.collect();
    if !wrong.is_empty() {
        notes.push(format!(
            "times were corrected for clock skew: {}",
            some_of(&wrong)
        ));
    }

    if page.clocks.len() > 1 {
        let error = page
            .clocks
            .iter()
            .map(|clock| clock.error_ms)
            .max()
            .unwrap_or_default();
        notes.push(format!(
            "times use the clock of {}; times from other nodes are accurate to within {error} ms",
            printable(&page.by)
        ));
    }

    let forgotten: Vec<String> = page
        .forgotten
        .iter()
        .map(|(kind, until)| format!("{kind} until {}", printable(until)))
        .collect();
    if !forgotten.is_empty() {
        notes.push(format!(
            "older events were dropped for lack of space: {}",
            forgotten.join(", ")
        ));
    }

    notes
}

fn some_of(names: &[String]) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    let named = names[..names.len() - more].join(", ");
    if more > 0 {
        format!("{named} and {more} more")
    } else {
        named
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    fn read<T: DeserializeOwned>(reply: Value) -> T {
        serde_json::from_value(reply).expect("it has the type")
    }

    fn item(ts: &str, nodes: &[&str], text: &str) -> ClusterEvent {
        let ids: Vec<String> = nodes.iter().map(|node| format!("{node}/{ts}")).collect();
        read(json!({
            "ts": ts,
            "ids": ids,
            "nodes": nodes,
            "kind": "member",
            "text": text,
            "refused": null,
        }))
    }

    #[test]
    fn events_are_a_table_in_the_order_of_time() {
        let limit = json!({
            "ts": "2026-01-02T03:05:00.000Z",
            "nodes": ["a", "b"],
            "kind": "limit",
            "text": "limit x refuses no more",
            "refused": 12,
        });

        let gone = item(
            "2026-01-02T03:04:05.678Z",
            &["a", "b", "c"],
            "member d is gone\u{1b}[2J",
        );

        let table_of = |newest_first: Value| {
            table(&read(
                json!({ "items": newest_first, "clocks": [{}, {}, {}] }),
            ))
        };

        let expected = "\
time          seen by  kind    what happened
03:04:05.678  all 3    member  member d is gone\\u{1b}[2J
03:05:00.000  a, b     limit   limit x refuses no more: 12 rejected
";
        assert_eq!(table_of(json!([limit, gone])), expected);

        let older = item("2026-01-01T03:04:05.678Z", &["a"], "member d has joined");
        assert!(table_of(json!([gone, older])).contains("\n2026-01-01 03:04:05.678  a "));
    }

    #[test]
    fn the_reader_is_told_what_the_order_means() {
        let page = json!({
            "by": "a",
            "clocks": [
                { "name": "a", "ahead_ms": 0, "error_ms": 1 },
                { "name": "b", "ahead_ms": -3_210, "error_ms": 4 },
                { "name": "c", "ahead_ms": 20, "error_ms": 2 },
            ],
            "forgotten": { "endpoint": "2026-01-02T03:04:05.678Z" },
        });

        let expected = [
            "times were corrected for clock skew: b is 3.2 s behind",
            "times use the clock of a; times from other nodes are accurate to within 4 ms",
            "older events were dropped for lack of space: endpoint until 2026-01-02T03:04:05.678Z",
        ];
        assert_eq!(notes(&read(page)), expected);
        assert!(
            notes(&read(
                json!({ "by": "a", "clocks": [{ "name": "a" }], "forgotten": {} })
            ))
            .is_empty()
        );
    }

    #[test]
    fn an_event_is_followed_once_although_more_nodes_report_it_later() {
        let mut shown = ShownEvents::default();
        assert!(shown.add(&item("1", &["a"], "")));
        assert!(!shown.add(&item("1", &["a", "b"], "")));
        assert!(!shown.add(&item("1", &["b"], "")));
        assert!(shown.add(&item("2", &["a"], "")));
    }
}
