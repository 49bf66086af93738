//! Commands for the members of a cluster: `shoal members`, `join`, `leave`, `drain`, `force-leave`
//! and `force-ready`.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    actors::format_duration,
    admin_client::{AdminClient, Received, SendFailure},
    error, pause,
    queues::backlog_lines,
    table::aligned,
};
use ::config::SeedAddress;
use api::{
    configuration::{ConfigDescription, NodeDescription},
    documents::ConfigConflicts,
    members::{
        ClusterMember, ForceReadyReport, ForgottenMembers, GoneMembers, JoinReport, JoinRequest,
        LeaveReport, LeaveRequest, MemberViews,
    },
};
use api::{members::ReadinessObstacle, queues::NodeQueues};
use http::Method;
use serde_json::{Value, json};
use std::{
    io,
    time::{Duration, Instant},
};

/// The interval of `--watch` and `--wait`.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// How often `--wait` polls a draining node that still has queued messages. It is short because the
/// node reports its final message counts only for a moment before it ends.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(100);

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Show which members can reach each other.
    #[arg(long)]
    views: bool,
    /// Show only members in this region.
    #[arg(long, value_name = "REGION", conflicts_with = "views")]
    region: Option<String>,
    /// Refresh every second until interrupted.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
pub(super) struct JoinArgs {
    /// Peer address of any cluster member: `host:port`, or any other form that `[cluster] join`
    /// accepts.
    #[arg(value_name = "ADDR", value_parser = seed)]
    seed: SeedAddress,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
pub(super) struct ForceReadyArgs {
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
pub(super) struct LeaveArgs {
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
pub(super) struct DrainArgs {
    /// Wait until the node has exited.
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = super::duration, requires = "wait")]
    timeout: Duration,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
#[group(id = "whom", required = true, multiple = false, args = ["name", "region"])]
pub(super) struct ForceLeaveArgs {
    /// Name of the permanently failed member to remove.
    name: Option<String>,
    /// Remove all members of this permanently failed region.
    #[arg(long)]
    region: Option<String>,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

fn seed(text: &str) -> Result<SeedAddress, String> {
    SeedAddress::parse(text)
        .ok_or_else(|| "expected `host:port`, `dns:name:port` or `srv:_name._tcp.domain`".into())
}

pub(super) fn members(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    loop {
        let shown = match args.views {
            true => views_text(args, context)?,
            false => members_text(args, context)?,
        };

        // With --watch, each table replaces the previous one on the screen.
        let clear = if args.watch && args.output == OutputFormat::Text {
            "\x1b[H\x1b[2J"
        } else {
            ""
        };

        write!(terminal.out, "{clear}{shown}")?;
        terminal.out.flush()?;
        if !args.watch {
            return Ok(Exit::Ok);
        }
        pause(REFRESH_INTERVAL);
    }
}

/// How long a draining node must be unreachable before it counts as ended, once its last deadline
/// has passed.
const GONE_AFTER: Duration = Duration::from_secs(10);

#[expect(clippy::disallowed_methods, reason = "the command measures real time")]
fn now() -> Instant {
    Instant::now()
}

fn members_text(args: &Args, context: &CliContext) -> Result<String, CliError> {
    let is_wanted = |member: &Received<ClusterMember>| {
        args.region
            .as_ref()
            .is_none_or(|region| member.region == *region)
    };

    let members: Received<Vec<ClusterMember>> = fetch_members(&args.admin, context)?
        .into_items()
        .filter(is_wanted)
        .collect();

    if let (Some(region), true) = (&args.region, members.is_empty()) {
        return Err(CliError {
            exit: Exit::Failed,
            code: error::NO_MEMBER,
            message: format!("no members found in region `{region}`"),
            help: Some("run `shoal members` to list all members".into()),
        });
    }

    Ok(match args.output {
        OutputFormat::Json => format!("{:#}\n", members.json),
        OutputFormat::Text => {
            // The list is of use without the notes, too.
            let conflicts = args
                .admin
                .fetch::<ConfigConflicts>("/v1/config/conflicts", context)
                .map(|page| page.content)
                .unwrap_or_default();
            table(&members) + &super::documents::member_lines(&conflicts.members)
        }
    })
}

/// Fetches the members of the cluster. A node without a cluster is returned as the only member.
pub(super) fn fetch_members(
    admin: &AdminClient,
    context: &CliContext,
) -> Result<Received<Vec<ClusterMember>>, CliError> {
    match admin.fetch_all("/v1/members?limit=500", context) {
        Err(alone) if alone.code == error::known_code("E9030") => {
            Ok(Received::from_iter([lone_node(admin, context)?]))
        }
        members => members,
    }
}

/// A node without a cluster, in the form of a member. Its JSON has only the fields that such a node
/// has.
fn lone_node(
    admin: &AdminClient,
    context: &CliContext,
) -> Result<Received<ClusterMember>, CliError> {
    let ConfigDescription {
        revision,
        node: NodeDescription {
            name, region, zone, ..
        },
        ..
    } = admin.fetch("/v1/config", context)?.content;

    let is_draining = admin
        .get_text("/readyz", context)?
        .lines()
        .any(|line| line.parse() == Ok(ReadinessObstacle::Draining));
    let state = if is_draining { "draining" } else { "serving" };
    let json = json!({
        "name": name,
        "self": true,
        "region": region,
        "zone": zone,
        "state": state,
        "seen": "alive",
        "gone_for_ms": null,
        "address": null,
        "configuration": revision,
        "configuration_differs": false,
        "link": null,
    });

    let content = ClusterMember {
        name,
        is_self: true,
        region,
        zone,
        state: state.into(),
        seen: "alive".into(),
        address: "-".into(),
        configuration: revision,
        ..ClusterMember::default()
    };

    Ok(Received { content, json })
}

fn views_text(args: &Args, context: &CliContext) -> Result<String, CliError> {
    let views = args.admin.fetch::<MemberViews>("/v1/views", context)?;
    Ok(match args.output {
        OutputFormat::Json => format!("{:#}\n", views.json),
        OutputFormat::Text => matrix(&views),
    })
}

/// Prints the result of a command: the node's reply for JSON output, or else `line`.
fn print_result(
    output: OutputFormat,
    reply: &Value,
    line: &str,
    terminal: &mut Terminal<'_>,
) -> io::Result<()> {
    match output {
        OutputFormat::Json => writeln!(terminal.out, "{reply:#}"),
        OutputFormat::Text => writeln!(terminal.out, "{line}"),
    }
}

/// Prints lines that follow the result. With JSON output, they go to standard error.
fn print_notes(output: OutputFormat, lines: &str, terminal: &mut Terminal<'_>) -> io::Result<()> {
    match output {
        OutputFormat::Json => write!(terminal.err, "{lines}"),
        OutputFormat::Text => write!(terminal.out, "{lines}"),
    }
}

pub(super) fn join(
    args: &JoinArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let request = JoinRequest {
        address: args.seed.to_string(),
    };
    let answer =
        args.admin
            .submit::<JoinReport>(Method::POST, "/v1/members/join", &request, context)?;
    let line = format!(
        "connecting to {}; run `shoal members` to see the discovered members",
        args.seed
    );
    print_result(args.output, &answer.json, &line, terminal)?;

    Ok(Exit::Ok)
}

pub(super) fn force_ready(
    args: &ForceReadyArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let answer = args.admin.submit::<ForceReadyReport>(
        Method::POST,
        "/v1/force-ready",
        &serde_json::json!({}),
        context,
    )?;
    let name = &answer.name;
    let (line, exit) = match (answer.overridden, answer.obstacles.is_empty()) {
        (true, _) => (
            format!(
                "{name} stopped waiting for cluster data; it may be missing API keys and \
                 revocations"
            ),
            Exit::Ok,
        ),
        (false, true) => (format!("{name} is already ready"), Exit::Ok),
        (false, false) => (
            format!(
                "cannot mark {name} ready: {}; run `shoal status` for details",
                answer.obstacles.join(", ")
            ),
            Exit::Failed,
        ),
    };

    print_result(args.output, &answer.json, &line, terminal)?;
    Ok(exit)
}

pub(super) fn leave(
    args: &LeaveArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let backlog = backlog_now(&args.admin, context);
    let answer = args.admin.submit::<LeaveReport>(
        Method::POST,
        "/v1/leave",
        &LeaveRequest { wait: false },
        context,
    )?;
    let line = format!(
        "{} is leaving and will exit once in-flight requests finish",
        answer.name
    );
    print_result(args.output, &answer.json, &line, terminal)?;
    print_notes(args.output, &backlog, terminal)?;

    Ok(Exit::Ok)
}

/// Describes the queued messages that a node has on its disk before it leaves.
fn backlog_now(admin: &AdminClient, context: &CliContext) -> String {
    match admin.fetch::<NodeQueues>("/v1/queues", context) {
        Ok(page) => backlog_lines(&page.items, |_, counts| {
            Some(format!(
                "the node still holds {counts}; undelivered messages will remain in its `state_dir`"
            ))
        }),
        Err(error) => format!(
            "cannot check the node for queued messages: {}\n",
            error.message
        ),
    }
}

pub(super) fn drain(
    args: &DrainArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let backlog = backlog_now(&args.admin, context);
    let answer = args.admin.submit::<LeaveReport>(
        Method::POST,
        "/v1/leave",
        &LeaveRequest { wait: true },
        context,
    )?;

    let name = &answer.name;
    let line = format!(
        "{name} is draining: it now reports not ready and will exit once in-flight requests finish"
    );
    print_result(args.output, &answer.json, &line, terminal)?;
    print_notes(args.output, &backlog, terminal)?;
    if !args.wait {
        return Ok(Exit::Ok);
    }
    let began = now();

    // The latest time by which the node ends, whatever is still in flight.
    let within = answer.within_ms.map_or(args.timeout, Duration::from_millis);
    let mut silent = None;
    let mut left_behind = String::new();
    while began.elapsed() < args.timeout {
        let looked = args.admin.try_fetch::<NodeQueues>("/v1/queues", context);

        // A short silence does not mean that the node has ended. But its machine may have been shut
        // down together with it.
        let left = match looked {
            Err(SendFailure::ConnectionRefused(_)) => true,
            Err(SendFailure::Other(CliError {
                exit: Exit::Unreachable,
                ..
            })) => {
                let silent_for = silent.get_or_insert_with(now).elapsed();
                silent_for >= GONE_AFTER && began.elapsed() >= within
            }
            answered => {
                silent = None;
                if let Ok(page) = answered {
                    left_behind =
                        backlog_lines(&page.items, |report, counts| match report.is_final {
                            true => Some(format!(
                                "{counts} remain in the node's `state_dir`; start a node with that \
                                 directory to deliver them"
                            )),
                            false => Some(format!(
                                "the node last reported {counts}; check its log for the final \
                                 counts"
                            )),
                        });
                }

                false
            }
        };

        if left {
            let after = format_duration(began.elapsed().as_millis() as u64);
            print_notes(
                args.output,
                &format!("{name} left after {after}\n{left_behind}"),
                terminal,
            )?;
            return Ok(Exit::Ok);
        }

        pause(if left_behind.is_empty() {
            REFRESH_INTERVAL
        } else {
            BACKLOG_INTERVAL
        });
    }

    Err(CliError {
        exit: Exit::TimedOut,
        code: error::STILL_THERE,
        message: match silent {
            Some(_) => format!("{name} is no longer reachable; cannot confirm that it exited"),
            None => format!(
                "{name} is still running after {}",
                format_duration(args.timeout.as_millis() as u64)
            ),
        },
        help: silent
            .is_none()
            .then(|| "in-flight requests can delay shutdown by up to `[node] drain.bound`".into()),
    })
}

pub(super) fn force_leave(
    args: &ForceLeaveArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let request = GoneMembers {
        name: args.name.clone(),
        region: args.region.clone(),
    };
    let answer = args.admin.submit::<ForgottenMembers>(
        Method::POST,
        "/v1/members/forget",
        &request,
        context,
    )?;

    let gone = &answer.forgotten;
    let names = if gone.is_empty() {
        "none".into()
    } else {
        gone.join(", ")
    };

    print_result(
        args.output,
        &answer.json,
        &format!("removed members: {names}; a removed member can still rejoin normally"),
        terminal,
    )?;

    let is_meant = |node: &str| gone.iter().chain(&args.name).any(|name| name == node);
    let lines = backlog_lines(
        &args
            .admin
            .fetch::<NodeQueues>("/v1/queues", context)?
            .stranded,
        |report, counts| {
            is_meant(&report.node).then(|| {
                format!(
                    "{} last reported {counts}; these remain listed in `shoal queues`",
                    report.node
                )
            })
        },
    );
    print_notes(args.output, &lines, terminal)?;

    Ok(Exit::Ok)
}

const HEADS: [&str; 9] = [
    "member",
    "region",
    "zone",
    "state",
    "seen",
    "config",
    "round trip",
    "clock",
    "address",
];

fn table(members: &[ClusterMember]) -> String {
    let mut rows = vec![HEADS.map(str::to_string)];
    rows.extend(members.iter().map(row));
    let mut out = aligned(&rows);
    let differ: Vec<&str> = members
        .iter()
        .filter(|member| member.configuration_differs)
        .map(|member| member.name.as_str())
        .collect();

    if !differ.is_empty() {
        out += &format!(
            "members with a different configuration: {}\n",
            differ.join(", ")
        );
    }

    out
}

fn row(member: &ClusterMember) -> [String; HEADS.len()] {
    let link = member.link.as_ref();
    let mark = if member.is_self { "*" } else { "" };
    let seen = match member.gone_for_ms {
        Some(gone) => format!("{} for {}", member.seen, format_duration(gone)),
        None => member.seen.clone(),
    };

    let round_trip = link
        .and_then(|link| link.round_trip_ms)
        .map_or("-".into(), |millis| format!("{millis:.1}ms"));
    let clock = link
        .and_then(|link| link.clock_offset_ms)
        .map_or("-".into(), |millis| format!("{millis:+.1}ms"));

    [
        format!("{}{mark}", member.name),
        member.region.clone(),
        member.zone.clone(),
        member.state.clone(),
        seen,
        member.configuration.chars().take(12).collect(),
        round_trip,
        clock,
        member.address.clone(),
    ]
}

/// Formats which members see each other: a row for each member's view, and a column for each member
/// that it may see.
fn matrix(views: &MemberViews) -> String {
    let mut head = vec!["sees".to_string()];
    head.extend(views.members.iter().cloned());
    head.push("reported by".into());

    let mut rows = vec![head];
    for view in &views.views {
        let mut row = vec![view.by.clone()];
        row.extend(views.members.iter().map(|member| {
            let mark = match view
                .sees
                .as_ref()
                .and_then(|sees| sees.get(member))
                .map(String::as_str)
            {
                Some("alive") => "yes",
                Some("gone") => "no",
                Some("left") => "left",
                _ => "?",
            };

            mark.to_string()
        }));

        let why = view
            .why
            .as_ref()
            .map_or(String::new(), |why| format!(" ({why})"));
        row.push(format!(
            "{}{why}",
            view.told_by.as_deref().unwrap_or("none")
        ));
        rows.push(row);
    }

    let mut out = aligned(&rows);
    let disagree: Vec<String> = views
        .disagree
        .iter()
        .map(|pair| format!("{} does not see {}", pair.by, pair.not))
        .collect();
    if !disagree.is_empty() {
        out += &format!("views disagree: {}\n", disagree.join(", "));
    }

    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_a_table() {
        let members = [
            json!({
                "name": "eu-1",
                "region": "eu",
                "zone": "eu-1a",
                "state": "serving",
                "seen": "alive",
                "gone_for_ms": null,
                "self": true,
                "configuration": "a1f3c9d2e5",
                "configuration_differs": false,
                "address": "10.0.0.1:7900",
                "link": null,
            }),
            json!({
                "name": "us-1",
                "region": "us",
                "zone": "us-1a",
                "state": "draining",
                "seen": "gone",
                "gone_for_ms": 12_000,
                "self": false,
                "configuration": "b2",
                "configuration_differs": true,
                "address": "10.1.0.1:7900",
                "link": { "round_trip_ms": 81.25, "clock_offset_ms": -3.1 },
            }),
        ];

        let expected = "\
member  region  zone   state     seen          config      round trip  clock   address
eu-1*   eu      eu-1a  serving   alive         a1f3c9d2e5  -           -       10.0.0.1:7900
us-1    us      us-1a  draining  gone for 12s  b2          81.2ms      -3.1ms  10.1.0.1:7900
members with a different configuration: us-1
";
        assert_eq!(
            table(&members.map(|member| serde_json::from_value(member).expect("a member"))),
            expected
        );
    }

    #[test]
    fn views_are_a_matrix() {
        let views = json!({
            "members": ["a", "b", "c"],
            "views": [
                {
                    "by": "a",
                    "told_by": "itself",
                    "sees": { "a": "alive", "b": "alive", "c": "gone" },
                },
                {
                    "by": "b",
                    "told_by": "itself",
                    "sees": { "a": "alive", "b": "alive", "c": "alive" },
                },
                { "by": "c", "told_by": null, "sees": null, "why": "it does not answer in time" },
            ],
            "disagree": [{ "by": "a", "not": "c" }],
        });

        let expected = "\
sees  a    b    c    reported by
a     yes  yes  no   itself
b     yes  yes  yes  itself
c     ?    ?    ?    none (it does not answer in time)
views disagree: a does not see c
";
        assert_eq!(
            matrix(&serde_json::from_value(views).expect("views")),
            expected
        );
    }
}
