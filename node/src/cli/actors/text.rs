//! Formats actors as text.

use api::actors::{ActorHistory, ActorMailbox, ActorReport, InspectedActor};
use serde_json::Value;
use std::fmt::Write;

/// The tree with one indented line for each actor. `actors` have to be in the order of the tree.
pub(super) fn tree_text(actors: &[ActorReport]) -> String {
    let top = actors.first().map_or(0, |actor| actor.depth);
    let names: Vec<String> = actors
        .iter()
        .enumerate()
        .map(|(at, actor)| match actor.depth - top {
            0 => actor.id.clone(),
            below => {
                let rails: String = (1..below)
                    .map(|level| {
                        if has_next_sibling(&actors[at + 1..], top + level) {
                            "│ "
                        } else {
                            "  "
                        }
                    })
                    .collect();

                let branch = if has_next_sibling(&actors[at + 1..], top + below) {
                    "├ "
                } else {
                    "└ "
                };

                format!(
                    "{rails}{branch}{}",
                    actor.id.rsplit('/').next().unwrap_or_default()
                )
            }
        })
        .collect();

    columns(&names, actors)
}

/// Formats actors with the same columns as [`tree_text`], but as a flat list with full ids.
pub(super) fn table_text(actors: &[ActorReport]) -> String {
    columns(
        &actors
            .iter()
            .map(|actor| actor.id.clone())
            .collect::<Vec<_>>(),
        actors,
    )
}

/// Whether another actor at `level` follows before the tree returns to a higher level.
fn has_next_sibling(after: &[ActorReport], level: usize) -> bool {
    after
        .iter()
        .map(|actor| actor.depth)
        .take_while(|depth| *depth >= level)
        .any(|depth| depth == level)
}

fn columns(names: &[String], actors: &[ActorReport]) -> String {
    let width = names
        .iter()
        .map(|name| name.chars().count())
        .max()
        .unwrap_or_default()
        .max(5);

    let mut out = format!(
        "{:width$}  {:<12} {:>8} {:>9}  busy\n",
        "actor", "state", "restarts", "mailbox"
    );

    for (name, actor) in names.iter().zip(actors) {
        let mailbox = match actor.mailbox.bound {
            // The actor takes no messages.
            0 => "-".to_string(),
            bound => format!("{}/{bound}", actor.mailbox.depth),
        };

        let state = state(&actor.state, actor.again_in_ms);
        let line = format!(
            "{name:width$}  {state:<12} {} {mailbox:>9}  {}",
            actor.restarts,
            activity(actor)
        );
        out += line.trim_end();
        out.push('\n');
    }

    out
}

/// Formats one actor with its state.
pub(super) fn actor_text(
    InspectedActor {
        actor,
        inside,
        told_last,
    }: &InspectedActor,
) -> String {
    let mut out = format!("{}  {}\n", actor.id, actor.kind);
    let mut line = |name: &str, text: String| {
        if !text.is_empty() {
            writeln!(out, "  {name:<9}{text}").expect("writing to a string cannot fail");
        }
    };

    line("state", state(&actor.state, actor.again_in_ms));
    line(
        "life",
        format!("{}, {} restarts", actor.incarnation, actor.restarts),
    );
    line("busy", activity(actor));
    line("last", actor.last.clone().unwrap_or_default());

    let ActorMailbox {
        depth,
        bound,
        handled,
        refused,
        dropped,
        replaced,
    } = actor.mailbox;

    line(
        "mailbox",
        format!(
            "{depth} queued, capacity {bound}; {handled} handled, {refused} rejected, {dropped} \
             dropped, {replaced} replaced"
        ),
    );

    if let Some(failure) = &actor.failure {
        line(
            "failed",
            format!(
                "{} ago: {}",
                format_duration(failure.ms_ago),
                failure.exit.text
            ),
        );
    }

    match (inside, told_last) {
        (Value::Null, Some(earlier)) => {
            line(
                "inside",
                format!(
                    "actor is not responding; last state, reported {} ago:",
                    format_duration(earlier.ms_ago)
                ),
            );
            out += &indented(&earlier.inside);
        }
        (Value::Null, None) => line("inside", "actor is not responding".to_string()),
        (inside, _) => {
            out += "  inside\n";
            out += &indented(inside);
        }
    }

    out
}

/// Formats an actor's history: one line for each time that it was started, with how long it ran and
/// how it ended, the latest last.
pub(super) fn history_text(history: &ActorHistory) -> String {
    let mut out = format!("{}  {}\n", history.id, history.kind);
    if history.lives.is_empty() {
        out += "  actor has not started yet\n";
    }

    for life in &history.lives {
        let lasted = format_duration(life.lasted_ms);
        let text = match life.ended_ms_ago.zip(life.exit.as_ref()) {
            None => format!("running for {lasted}"),
            Some((ago, exit)) => format!(
                "{} ago, after {lasted}: {}",
                format_duration(ago),
                exit.text
            ),
        };

        writeln!(out, "  life {:<4} {text}", life.incarnation)
            .expect("writing to a string cannot fail");
    }

    // The actor does not run: its supervisor restarts it later, or has given up.
    if history.lives.last().is_none_or(|life| life.exit.is_some()) {
        writeln!(
            out,
            "  now       {}",
            state(&history.state, history.again_in_ms)
        )
        .expect("writing to a string cannot fail");
    }

    out
}

fn indented(value: &Value) -> String {
    format!("{value:#}")
        .lines()
        .map(|line| format!("    {line}\n"))
        .collect()
}

/// Formats an actor's state, such as `running` or `backing off 40ms`.
fn state(state: &str, again_in_ms: Option<u64>) -> String {
    let again = again_in_ms
        .map(|millis| format!(" {}", format_duration(millis)))
        .unwrap_or_default();
    format!("{state}{again}")
}

/// Formats what an actor is busy with, such as `stall, for 12s`. Empty for an idle actor.
fn activity(actor: &ActorReport) -> String {
    actor
        .busy
        .as_ref()
        .map(|busy| format!("{}, for {}", busy.with, format_duration(busy.for_ms)))
        .unwrap_or_default()
}

/// Formats milliseconds with at most two units: `40ms`, `12s`, `3m05s`, `2h10m`, `4d06h`.
pub(crate) fn format_duration(millis: u64) -> String {
    let (seconds, minutes, hours) = (millis / 1_000, millis / 60_000, millis / 3_600_000);
    match hours {
        24.. => format!("{}d{:02}h", hours / 24, hours % 24),
        1.. => format!("{hours}h{:02}m", minutes % 60),
        0 if minutes > 0 => format!("{minutes}m{:02}s", seconds % 60),
        0 if seconds > 0 => format!("{seconds}s"),
        0 => format!("{millis}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    fn shown(id: &str, depth: u64) -> Value {
        json!({
            "id": id,
            "kind": "pool",
            "depth": depth,
            "state": "running",
            "again_in_ms": null,
            "incarnation": 1,
            "restarts": 0,
            "busy": null,
            "last": null,
            "failure": null,
            "inside": null,
            "mailbox": {
                "depth": 0,
                "bound": 1,
                "handled": 0,
                "refused": 0,
                "dropped": 0,
                "replaced": 0,
            },
        })
    }

    #[test]
    fn a_tree_is_drawn_with_its_branches() {
        let mut actors = vec![
            shown("root", 0),
            shown("root/limits", 1),
            shown("root/limits/shard:00", 2),
            shown("root/services", 1),
            shown("root/services/shop", 2),
            shown("root/services/shop/pool:[::1]:80", 3),
        ];
        actors[2]["busy"] = json!({ "with": "stall", "for_ms": 12_345 });
        actors[4]["state"] = json!("backing off");
        actors[4]["again_in_ms"] = json!(40);
        actors[4]["restarts"] = json!(3);

        let actors: Vec<ActorReport> = from_value(actors.into()).expect("actors");
        let expected = "\
actor                    state        restarts   mailbox  busy
root                     running             0       0/1
├ limits                 running             0       0/1
│ └ shard:00             running             0       0/1  stall, for 12s
└ services               running             0       0/1
  └ shop                 backing off 40ms        3       0/1
    └ pool:[::1]:80      running             0       0/1
";

        let squeezed = |text: &str| {
            text.lines()
                .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
                .collect::<Vec<_>>()
        };
        assert_eq!(squeezed(&tree_text(&actors)), squeezed(expected));

        // A subtree starts without indentation.
        assert!(
            tree_text(&actors[3..])
                .lines()
                .nth(1)
                .is_some_and(|line| line.starts_with("root/services "))
        );
    }

    #[test]
    fn an_unresponsive_actor_is_shown_with_its_activity() {
        let mut stalled = shown("root/limits/shard:00", 2);
        stalled["busy"] = json!({ "with": "stall", "for_ms": 61_000 });
        stalled["told_last"] = json!({ "ms_ago": 70_000, "inside": { "keys": 7 } });

        let text = actor_text(&from_value(stalled).expect("an actor"));
        for part in [
            "busy     stall, for 1m01s",
            "actor is not responding; last state, reported 1m10s ago",
            "\"keys\": 7",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn a_history_has_a_line_for_each_start() {
        let exit = json!({
            "how": "panicked",
            "failed": true,
            "during": "look",
            "text": "panicked during look: index out of bounds",
        });

        let history = json!({
            "id": "root/limits",
            "kind": "supervisor",
            "state": "running",
            "again_in_ms": null,
            "lives": [
                {
                    "incarnation": 1,
                    "started_ms_ago": 9_000,
                    "lasted_ms": 4_000,
                    "ended_ms_ago": 5_000,
                    "exit": exit,
                },
                {
                    "incarnation": 2,
                    "started_ms_ago": 4_990,
                    "lasted_ms": 4_990,
                    "ended_ms_ago": null,
                    "exit": null,
                },
            ],
        });

        let mut history: ActorHistory = from_value(history).expect("a history");
        let expected = "\
root/limits  supervisor
  life 1    5s ago, after 4s: panicked during look: index out of bounds
  life 2    running for 4s
";
        assert_eq!(history_text(&history), expected);

        history.lives.truncate(1);
        history.state = "down".into();
        history.again_in_ms = Some(31_000);
        assert!(
            history_text(&history).ends_with("index out of bounds\n  now       down 31s\n"),
            "{}",
            history_text(&history)
        );
    }

    #[test]
    fn durations_have_two_units() {
        for (millis, expected) in [
            (0, "0ms"),
            (999, "999ms"),
            (59_999, "59s"),
            (185_000, "3m05s"),
            (7_800_000, "2h10m"),
            (367_200_000, "4d06h"),
        ] {
            assert_eq!(format_duration(millis), expected);
        }
    }
}
