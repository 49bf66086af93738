//! `shoal events`: what happened in the cluster, in the order of time.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    table::{COUNT_MAX, aligned, cut_note, list},
    upstreams::report_silent,
};
use crate::telemetry::events::EventKind;
use config::ColdSort as _;
use serde_json::{Value, json};
use std::{
    collections::{HashSet, VecDeque},
    io,
    thread::sleep,
    time::Duration,
};

/// Events that are shown without `-n` and `--since`.
const COUNT: u16 = 50;

/// How often `--follow` asks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// `--follow` shows an event once it is this old, so that it comes after those of nodes that are a little later, and with all of its nodes.
const SETTLED_MS: u64 = 2_000;

/// What `--follow` asks for each time. Some events are found only a minute after they happened: that a limit refuses no more is one.
const FOLLOWED: &str = "since=3m&limit=500";

/// Reports that `--follow` remembers to have shown: more than there can be within the time that it asks for.
const SHOWN_MAX: usize = 100_000;

/// A correction or an uncertainty of clocks that is worth a line.
const NOTABLE_MS: u64 = 100;

/// Members that are named in a line about several.
const NAMES_MAX: usize = 5;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Only what happened within this time, such as 10m.
    #[arg(long, value_name = "DURATION", value_parser = super::duration)]
    since: Option<Duration>,
    #[arg(long, value_name = "KIND", value_parser = EventKind::ALL.map(EventKind::name))]
    kind: Option<String>,
    /// Only what this node has seen, or what is about it.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// How many, the newest ones; 50 if not set, or 500 with --since.
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=i64::from(COUNT_MAX)))]
    count: Option<u16>,
    /// Show further events as they come, until interrupted.
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn events(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let since = args.since.map_or(String::new(), |since| format!("&since={}ms", since.as_millis()));
    let count = args.count.unwrap_or(if args.since.is_some() { COUNT_MAX } else { COUNT });
    let page = args.admin.get(&args.path(&format!("limit={count}{since}")), context)?;
    let items: Vec<&Value> = list(&page["items"]).iter().rev().collect();
    match args.output {
        OutputFormat::Json if args.follow => items.iter().try_for_each(|item| writeln!(terminal.out, "{item}"))?,
        OutputFormat::Json => writeln!(terminal.out, "{:#}", json!(items))?,
        OutputFormat::Text if items.is_empty() && !args.follow => writeln!(terminal.out, "no such event is remembered")?,
        OutputFormat::Text => write!(terminal.out, "{}", table(&items, &page))?,
    }
    if page["more"] == true {
        writeln!(terminal.err, "{}", cut_note("events", items.len(), "--kind and --node"))?;
    }
    report_silent(&page, terminal)?;
    notes(&page).iter().try_for_each(|note| writeln!(terminal.err, "{note}"))?;
    if args.follow { args.follow(&page, context, terminal) } else { Ok(Exit::Ok) }
}

impl Args {
    fn path(&self, range: &str) -> String {
        let mut path = format!("/v1/cluster/events?{range}");
        for (name, value) in [("kind", &self.kind), ("node", &self.node)] {
            path += &value.as_ref().map_or(String::new(), |value| format!("&{name}={}", percent_encoded(value)));
        }
        path
    }

    /// Prints what has come since `first` was printed.
    fn follow(&self, first: &Value, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
        let mut shown = ShownEvents::default();
        for item in list(&first["items"]).iter() {
            shown.add(item);
        }
        // The first page has only so many, and those before them are not new either.
        let mut begun = first["now_ms"].as_u64().map(|now| now.saturating_sub(SETTLED_MS));
        loop {
            terminal.out.flush()?;
            let page = self.admin.get(&self.path(FOLLOWED), context)?;
            let now = page["now_ms"].as_u64().unwrap_or_default();
            if page["more"] == true && list(&page["items"]).last().is_some_and(|oldest| shown.is_new(oldest)) && begun.is_none() {
                writeln!(terminal.err, "events come faster than they are fetched, and some are left out; --kind and --node select")?;
            }
            let settled = list(&page["items"]).iter().rev().filter(|item| at(item) + SETTLED_MS <= now);
            for item in settled.filter(|item| shown.add(item)) {
                if begun.is_none_or(|begun| at(item) >= begun) {
                    self.print(item, terminal)?;
                }
            }
            begun = None;
            pause();
        }
    }

    fn print(&self, item: &Value, terminal: &mut Terminal<'_>) -> io::Result<()> {
        match self.output {
            OutputFormat::Json => writeln!(terminal.out, "{item}"),
            OutputFormat::Text => {
                let [time, nodes, kind, text] = cells(item, 0, true);
                writeln!(terminal.out, "{time}  {nodes:<8}  {kind:<11}  {text}")
            }
        }
    }
}

/// The reports that were shown, by their ids.
#[derive(Default)]
struct ShownEvents {
    ids: HashSet<String>,
    order: VecDeque<String>,
}

impl ShownEvents {
    fn is_new(&self, item: &Value) -> bool {
        list(&item["ids"]).iter().all(|id| !self.ids.contains(&text(id)))
    }

    /// Returns whether none of the event's reports was there before.
    fn add(&mut self, item: &Value) -> bool {
        let is_new = self.is_new(item);
        for id in list(&item["ids"]).iter().map(text) {
            if self.ids.insert(id.clone()) {
                self.order.push_back(id);
            }
        }
        while self.order.len() > SHOWN_MAX {
            self.order.pop_front().inspect(|oldest| _ = self.ids.remove(oldest));
        }
        is_new
    }
}

#[expect(clippy::disallowed_methods, reason = "the command has nothing else to do")]
fn pause() {
    sleep(REFRESH_INTERVAL);
}

fn table(items: &[&Value], page: &Value) -> String {
    let members = list(&page["clocks"]).len();
    // The day matters only if there are several.
    let is_one_day = items.first().zip(items.last()).is_none_or(|(first, last)| day(first) == day(last));
    let head = ["time", "seen by", "kind", "what happened"].map(String::from);
    let rows: Vec<[String; 4]> = std::iter::once(head).chain(items.iter().map(|item| cells(item, members, is_one_day))).collect();
    aligned(&rows)
}

fn day(item: &Value) -> &str {
    item["ts"].as_str().and_then(|time| time.get(..10)).unwrap_or_default()
}

/// `members` is how many nodes were asked.
fn cells(item: &Value, members: usize, is_one_day: bool) -> [String; 4] {
    let time = text(&item["ts"]).replace('T', " ");
    let time = time.get(if is_one_day { 11..23 } else { 0..23 }).unwrap_or(&time).to_string();
    let mut nodes: Vec<String> = list(&item["nodes"]).iter().map(text).collect();
    nodes.cold_sort();
    let nodes = match nodes.len() {
        0..=2 => nodes.join(", "),
        all if all == members => format!("all {all}"),
        some => format!("{some} nodes"),
    };
    let refused = item["refused"].as_u64().map_or(String::new(), |refused| format!(": {refused} refused"));
    [time, nodes, text(&item["kind"]), text(&item["text"]) + &refused]
}

/// What the order of the timeline means, and what it lacks.
fn notes(page: &Value) -> Vec<String> {
    let mut notes = Vec::new();
    let clocks = list(&page["clocks"]);
    let millis = |clock: &Value, member: &str| clock[member].as_i64().unwrap_or_default();
    let wrong = clocks.iter().filter(|clock| millis(clock, "ahead_ms").unsigned_abs() >= NOTABLE_MS);
    let wrong = wrong.map(|clock| {
        let ahead = millis(clock, "ahead_ms");
        let side = if ahead > 0 { "ahead" } else { "behind" };
        format!("{} is {:.1} s {side}", text(&clock["name"]), ahead.unsigned_abs() as f64 / 1_000.0)
    });
    let wrong: Vec<String> = wrong.collect();
    if !wrong.is_empty() {
        notes.push(format!("clocks differ, and times are corrected: {}", some_of(&wrong)));
    }
    if clocks.len() > 1 {
        let error = clocks.iter().map(|clock| millis(clock, "error_ms")).max().unwrap_or_default();
        notes.push(format!("times are by the clock of {}, and those of other nodes are right to within {error} ms", text(&page["by"])));
    }
    let forgotten = page["forgotten"].as_object().into_iter().flatten();
    let forgotten: Vec<String> = forgotten.map(|(kind, until)| format!("{kind} until {}", text(until))).collect();
    if !forgotten.is_empty() {
        notes.push(format!("older events had to make room: {}", forgotten.join(", ")));
    }
    notes
}

fn some_of(names: &[String]) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    let named = names[..names.len() - more].join(", ");
    if more > 0 { format!("{named} and {more} more") } else { named }
}

fn at(item: &Value) -> u64 {
    item["ts_ms"].as_u64().unwrap_or_default()
}

/// Control characters are escaped, so that names and errors from elsewhere cannot reach the terminal with them.
fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().chars().flat_map(|c| if c.is_control() { c.escape_default().collect() } else { vec![c] }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(ts: &str, nodes: &[&str], text: &str) -> Value {
        let ids: Vec<String> = nodes.iter().map(|node| format!("{node}/{ts}")).collect();
        json!({ "ts": ts, "ids": ids, "nodes": nodes, "kind": "member", "text": text, "refused": null })
    }

    #[test]
    fn events_are_a_table_in_the_order_of_time() {
        let limit = json!({ "ts": "2026-01-02T03:05:00.000Z", "nodes": ["a", "b"], "kind": "limit", "text": "limit x refuses no more", "refused": 12 });
        let gone = item("2026-01-02T03:04:05.678Z", &["a", "b", "c"], "member d is gone\u{1b}[2J");
        let page = json!({ "clocks": [{}, {}, {}] });
        let expected = "\
time          seen by  kind    what happened
03:04:05.678  all 3    member  member d is gone\\u{1b}[2J
03:05:00.000  a, b     limit   limit x refuses no more: 12 refused
";
        assert_eq!(table(&[&gone, &limit], &page), expected);
        let older = item("2026-01-01T03:04:05.678Z", &["a"], "member d has joined");
        assert!(table(&[&older, &gone], &page).contains("\n2026-01-01 03:04:05.678  a "));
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
            "clocks differ, and times are corrected: b is 3.2 s behind",
            "times are by the clock of a, and those of other nodes are right to within 4 ms",
            "older events had to make room: endpoint until 2026-01-02T03:04:05.678Z",
        ];
        assert_eq!(notes(&page), expected);
        assert!(notes(&json!({ "by": "a", "clocks": [{ "name": "a" }], "forgotten": {} })).is_empty());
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
