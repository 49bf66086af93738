//! `shoal limits`: the counters of all limits, the usage of one key, and the most that a limit
//! admits during a partition.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    actors::format_duration,
    admin_client::{AdminClient, percent_encoded},
    cluster_pages::report_silent,
    table::aligned,
};
use api::{
    ByMember, List, Page,
    limits::{
        LimitKeyAccount, LimitKeyReset, LimitKeyStatus, LimitKeyToReset, LimitLease, LimitReport,
        LimitRequests, LimitTotals, RefusedLimitKey,
    },
};
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{collections::BTreeMap, fmt::Write as _};

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// With `-o json`, print each node's response. Text output always shows cluster-wide totals.
    #[arg(long)]
    cluster: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Show a key's usage on this node and across the cluster.
    Status {
        /// Limit name, as shown by `shoal limits`.
        limit: String,
        /// One value per component of the limit's key, in order, such as an IP address for
        /// `client_ip`.
        key: Vec<String>,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Show the keys that a limit rejected most often on one node in the last few minutes.
    Top {
        /// Limit name, as shown by `shoal limits`.
        limit: String,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Reset a key's usage to zero.
    Reset {
        /// Limit name, as shown by `shoal limits`.
        limit: String,
        /// One value per component of the limit's key, in order, such as an IP address for
        /// `client_ip`.
        key: Vec<String>,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Show each limit's worst-case rate per key during a network partition between regions or
    /// nodes.
    Predict {
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
}

/// One member's reply to a request for its limits: a page of them, or an error.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum MemberLimits {
    Page(Page<LimitReport>),
    /// An error in place of a member's list of limits. `-o json` prints it unchanged.
    Other(Value),
}

impl MemberLimits {
    fn page(&self) -> Option<&Page<LimitReport>> {
        if let Self::Page(page) = self {
            Some(page)
        } else {
            None
        }
    }
}

const ALL_LIMITS: &str = "/v1/limits?limit=500";

pub(super) fn limits(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    match &args.verb {
        Some(Verb::Status {
            limit,
            key,
            admin,
            output,
        }) => {
            let keys: String = key
                .iter()
                .map(|value| format!("&key={}", percent_encoded(value)))
                .collect();
            let status = admin.fetch::<LimitKeyStatus>(
                &format!("/ratelimit/status?limit={}{keys}", percent_encoded(limit)),
                context,
            )?;

            match (output, status.concurrent) {
                (OutputFormat::Json, _) => writeln!(terminal.out, "{:#}", status.json)?,
                (OutputFormat::Text, Some(slots)) => {
                    write!(terminal.out, "{}", slots_text(&status, slots))?
                }
                (OutputFormat::Text, None) => write!(terminal.out, "{}", usage_text(&status))?,
            }
        }
        Some(Verb::Top {
            limit,
            admin,
            output,
        }) => {
            let top = admin.fetch::<List<RefusedLimitKey>>(
                &format!("/v1/limits/{}/keys", percent_encoded(limit)),
                context,
            )?;

            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", top.json)?,
                OutputFormat::Text => write!(terminal.out, "{}", refused_text(&top.items))?,
            }
        }
        Some(Verb::Reset {
            limit,
            key,
            admin,
            output,
        }) => return reset(limit, key, admin, *output, context, terminal),
        Some(Verb::Predict { admin, output }) => {
            let all = admin.fetch_all::<LimitReport>(ALL_LIMITS, context)?;
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{:#}", all.json)?,
                OutputFormat::Text => write!(terminal.out, "{}", predicted(&all))?,
            }
        }
        None => list(args, context, terminal)?,
    }

    Ok(Exit::Ok)
}

fn reset(
    limit: &str,
    key: &[String],
    admin: &AdminClient,
    output: OutputFormat,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let path = format!("/v1/limits/{}/reset", percent_encoded(limit));
    let done = admin.submit::<LimitKeyReset>(
        Method::POST,
        &path,
        &LimitKeyToReset { key: key.to_vec() },
        context,
    )?;
    if output == OutputFormat::Json {
        writeln!(terminal.out, "{:#}", done.json)?;
    }

    if !done.reset {
        writeln!(
            terminal.err,
            "cannot reset the key in the backing store of limit `{limit}`: the store is not \
             responding"
        )?;
        return Ok(Exit::Failed);
    }

    if let Some(warning) = &done.warning {
        writeln!(terminal.err, "warning: {warning}")?;
    }
    if done.was_unused {
        writeln!(
            terminal.err,
            "warning: limit `{limit}` had no recorded usage for this key; run \
             `shoal limits top {limit}` to list rejected keys"
        )?;
    }

    for node in &done.unheard {
        writeln!(
            terminal.err,
            "{node} did not confirm; it will reset the key once it is reachable again"
        )?;
    }

    if output == OutputFormat::Text {
        writeln!(
            terminal.out,
            "limit {limit} was reset for {}",
            if key.is_empty() {
                "all".into()
            } else {
                key.join(" ")
            }
        )?;
    }

    Ok(Exit::Ok)
}

fn list(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<(), CliError> {
    let admin = &args.admin;
    if args.output == OutputFormat::Json {
        let all = if args.cluster {
            json!(limits_by_member(admin, context)?)
        } else {
            admin.fetch_all::<LimitReport>(ALL_LIMITS, context)?.json
        };
        writeln!(terminal.out, "{all:#}")?;
        return Ok(());
    }

    let mut all = admin.fetch_all::<LimitReport>(ALL_LIMITS, context)?.content;

    // Without the totals, the node's own counters are shown.
    let totals = admin.fetch::<ByMember<LimitTotals>>("/v1/cluster/limit-totals", context);
    if let Ok(by_member) = totals {
        let sums = sums_of_members(&by_member);
        for limit in &mut all {
            if let Some(sum) = sums.get(limit.name.as_str()) {
                limit.requests = sum.clone();
            }
        }

        report_silent(&by_member.silent, terminal)?;
    }

    write!(terminal.out, "{}", counters_text(&all))?;
    Ok(())
}

/// All limits of all members, in the form of one page of `/v1/cluster/limits`.
fn limits_by_member(
    admin: &AdminClient,
    context: &CliContext,
) -> Result<ByMember<MemberLimits>, CliError> {
    // A cursor is a name, and sorts like it. Members may have different limits, so the one that is
    // furthest behind decides.
    let cursor = |page: &ByMember<MemberLimits>| {
        page.members
            .values()
            .filter_map(|answer| answer.page()?.next.clone())
            .min()
    };

    let mut all: ByMember<MemberLimits> = admin.fetch("/v1/cluster/limits", context)?.content;
    let mut next = cursor(&all);
    while let Some(after) = next {
        let page: ByMember<MemberLimits> = admin
            .fetch(
                &format!("/v1/cluster/limits?limit=500&cursor={after}"),
                context,
            )?
            .content;
        next = cursor(&page).filter(|next| *next > after);

        for (member, further) in page.members {
            let (Some(MemberLimits::Page(known)), MemberLimits::Page(further)) =
                (all.members.get_mut(&member), further)
            else {
                continue;
            };

            let last = known.items.last().map(|limit| limit.name.clone());
            known.items.extend(
                further
                    .items
                    .into_iter()
                    .filter(|limit| Some(&limit.name) > last.as_ref()),
            );
            known.next = further.next;
        }

        for member in page.silent {
            if all.silent.iter().all(|known| known.name != member.name) {
                all.silent.push(member);
            }
        }
    }

    Ok(all)
}

/// The requests that each limit granted and refused on all nodes, by limit.
fn sums_of_members(by_member: &ByMember<LimitTotals>) -> BTreeMap<&str, LimitRequests> {
    let mut sums = BTreeMap::<&str, LimitRequests>::new();
    for (name, [granted, refused, shadow_refused, overflowed]) in
        by_member.members.values().flatten()
    {
        let sum = sums.entry(name).or_default();
        sum.granted += granted;
        sum.refused += refused;
        sum.shadow_refused += shadow_refused;
        sum.overflowed += overflowed;
    }

    sums
}

fn counters_text(limits: &[LimitReport]) -> String {
    let heads = [
        "limit",
        "allows",
        "burst",
        "counted by",
        "mode",
        "granted",
        "refused",
    ];

    let row = |limit: &LimitReport| {
        let requests = &limit.requests;
        let refused = requests.refused + requests.shadow_refused;
        let by = match (
            &*limit.backend,
            &*limit.scope,
            limit.strict.as_ref().map(|strict| &*strict.within),
        ) {
            ("redis", ..) => "redis",
            (.., Some("region")) => "one node per region",
            (.., Some(_)) => "one node",
            (_, "cluster", _) => "the cluster",
            _ => "each node",
        };

        let (allows, burst) = match (&limit.quota, limit.concurrent) {
            (Some(quota), _) => (quota.clone(), "-".into()),
            (None, Some(slots)) => (format!("{slots} concurrent"), "-".into()),
            (None, None) => (
                limit.rate.as_deref().unwrap_or("-").into(),
                burst_text(limit.burst),
            ),
        };

        [
            limit.name.clone(),
            allows,
            burst,
            by.to_string(),
            limit.mode.clone(),
            requests.granted.to_string(),
            refused.to_string(),
        ]
    };

    table(heads, limits.iter().map(row))
}

/// Formats the burst of a limit, or `-` for a limit with a fixed verdict, which has none.
fn burst_text(burst: u64) -> String {
    if burst == 0 {
        "-".into()
    } else {
        burst.to_string()
    }
}

fn refused_text(callers: &[RefusedLimitKey]) -> String {
    if callers.is_empty() {
        return "no requests were rejected in the last few minutes\n".into();
    }

    let row = |RefusedLimitKey {
                   key,
                   refused,
                   at_least,
               }: &RefusedLimitKey| {
        [
            key.join(" "),
            if refused == at_least {
                refused.to_string()
            } else {
                format!("{at_least} to {refused}")
            },
        ]
    };

    table(["key", "refused"], callers.iter().map(row))
}

fn predicted(limits: &[LimitReport]) -> String {
    let heads = [
        "limit",
        "normal",
        "region partition",
        "long partition",
        "all nodes isolated",
        "burst",
    ];

    let row = |limit: &LimitReport| {
        let worst = limit.at_worst.clone();
        [
            limit.name.clone(),
            worst.connected,
            worst.regions_apart,
            worst.regions_lost,
            worst.nodes_apart,
            burst_text(worst.burst),
        ]
    };

    let mut out = table(heads, limits.iter().map(row));
    if let Some(worst) = limits.first().map(|limit| &limit.at_worst) {
        writeln!(out, "nodes: {}, regions: {}", worst.nodes, worst.regions)
            .expect("writing to a string cannot fail");
    }

    out
}

fn table<const COLUMNS: usize>(
    heads: [&str; COLUMNS],
    rows: impl Iterator<Item = [String; COLUMNS]>,
) -> String {
    let rows: Vec<_> = std::iter::once(heads.map(str::to_string))
        .chain(rows)
        .collect();
    aligned(&rows)
}

fn usage_text(status: &LimitKeyStatus) -> String {
    let mut out = String::new();
    let mut line = |topic: &str, text: String| {
        writeln!(out, "{topic:<9}{text}").expect("writing to a string cannot fail")
    };

    let quota = status.quota.as_ref().and_then(Option::as_deref);
    let allows = quota.map_or_else(
        || {
            format!(
                "{} burst {}",
                status.rate.as_deref().unwrap_or("-"),
                status.burst
            )
        },
        str::to_string,
    );

    line(
        "limit",
        format!("{}  {allows}  {}", status.limit, status.key.join(" ")),
    );

    if let Some(shown) = status
        .shown_as
        .as_ref()
        .filter(|shown| **shown != status.key)
    {
        line("shown as", shown.join(" "));
    }

    let here = &status.here;
    let lease = match here.lease.clone().flatten() {
        Some(LimitLease {
            rate: Some(rate), ..
        }) => format!(", may admit {rate:.1}/s"),
        Some(LimitLease {
            portion: Some(part),
            ..
        }) => format!(", may admit {:.0}% of requests", f64::from(part) * 100.0),
        _ if quota.is_some() => format!(
            ", fully refilled in {}",
            seconds_text(status.reset_s.unwrap_or_default())
        ),
        _ => String::new(),
    };

    let asked = here
        .asked
        .flatten()
        .map(|asked| format!(" of {asked}"))
        .unwrap_or_default();
    line(
        "here",
        format!(
            "{}: admitted {}{asked}, {} left{lease}",
            here.node,
            here.admitted.unwrap_or_default(),
            status.remaining
        ),
    );

    let Some(cluster) = &status.cluster else {
        let counts = if status.backend.as_deref() == Some("redis") {
            "counted in Redis; showing the values known to this node"
        } else {
            "each node counts independently"
        };
        line("cluster", counts.into());
        return out;
    };

    let owner = cluster.owner.as_deref().unwrap_or("-");
    if let Some(why) = &cluster.unknown {
        line(
            "cluster",
            format!("unknown: cannot query {owner}, which holds this key's counter: {why}"),
        );
        return out;
    }

    let admitted = cluster.admitted.unwrap_or_default();
    if quota.is_some() {
        line(
            "cluster",
            format!(
                "admitted {admitted} on {}; counted by {owner}",
                nodes_text(cluster)
            ),
        );
        return out;
    }

    let since = cluster
        .since_s
        .map(|since| format!(" in {}", seconds_text(since)))
        .unwrap_or_default();
    line(
        "cluster",
        format!(
            "admitted {admitted}{since}, plus up to {} not yet reported; counted by {owner}",
            cluster.may_exceed_by.unwrap_or_default()
        ),
    );

    if cluster.partitioned == Some(true) {
        line(
            "",
            "a region is unreachable; this region is capped at its share of the limit".into(),
        );
    }

    for region in cluster.regions.iter().flatten() {
        line(
            "",
            format!(
                "{}: admitted {}, reported {} ago",
                region.region,
                region.admitted,
                format_duration(region.age_ms)
            ),
        );
    }

    out
}

/// Formats the usage of one key of a concurrency limit.
fn slots_text(status: &LimitKeyStatus, slots: u64) -> String {
    let of_all = status.cluster.as_ref().map_or_else(
        || "each node counts independently".to_string(),
        slots_in_cluster,
    );

    let limit = format!(
        "{}  {slots} concurrent  {}",
        status.limit,
        status.key.join(" ")
    );

    let here = &status.here;
    let (in_flight, share) = (
        here.in_flight.unwrap_or_default(),
        here.share.unwrap_or_default(),
    );

    format!(
        "limit    {limit}\nhere     {}: {in_flight} in flight, up to {share} allowed\n\
         cluster  {of_all}\n",
        here.node
    )
}

fn slots_in_cluster(account: &LimitKeyAccount) -> String {
    let owner = account.owner.as_deref().unwrap_or("-");
    if let Some(why) = &account.unknown {
        return format!("unknown: cannot query {owner}, which holds this key's counter: {why}");
    }

    let divided = if account.divided == Some(true) {
        ", which divides the concurrency limit among the nodes"
    } else {
        ""
    };

    format!(
        "{} in flight on {}; counted by {owner}{divided}",
        account.in_flight.unwrap_or_default(),
        nodes_text(account)
    )
}

fn nodes_text(account: &LimitKeyAccount) -> String {
    match account.nodes.unwrap_or_default() {
        1 => "1 node".to_string(),
        nodes => format!("{nodes} nodes"),
    }
}

fn seconds_text(seconds: f64) -> String {
    format_duration((seconds * 1e3) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_of_a_key_is_shown_with_its_uncertainty() {
        let usage_text =
            |status: &Value| usage_text(&LimitKeyStatus::deserialize(status).expect("a status"));
        let mut status = json!({
            "limit": "partner",
            "key": ["192.0.2.1"],
            "rate": "100/s",
            "burst": 20,
            "remaining": 3,
            "here": { "node": "eu-1", "admitted": 37, "asked": 90, "lease": { "rate": 20.0 } },
            "cluster": {
                "owner": "eu-2",
                "admitted": 61,
                "may_exceed_by": 12,
                "since_s": 4.0,
                "partitioned": true,
                "regions": [{ "region": "us", "admitted": 24, "age_ms": 90 }],
            },
        });

        assert_eq!(
            usage_text(&status),
            "limit    partner  100/s burst 20  192.0.2.1\n\
             here     eu-1: admitted 37 of 90, 3 left, may admit 20.0/s\n\
             cluster  admitted 61 in 4s, plus up to 12 not yet reported; \
             counted by eu-2\n         a region is unreachable; this region is capped at its \
             share of the limit\n         us: admitted 24, reported 90ms ago\n"
        );

        let callers = json!([
            { "key": ["192.0.2.1", "#01020304"], "refused": 12, "at_least": 12 },
            { "key": ["192.0.2.2", "-"], "refused": 9, "at_least": 7 },
        ]);
        let top = refused_text(&Vec::deserialize(callers).expect("keys"));
        assert_eq!(
            top,
            "key                  refused\n192.0.2.1 #01020304  12\n192.0.2.2 -          7 to 9\n"
        );

        let monthly = json!({
            "limit": "partner",
            "key": ["acme"],
            "quota": "1000/month",
            "remaining": 900,
            "reset_s": 7200.0,
            "here": { "node": "eu-1", "admitted": 37, "asked": null, "lease": null },
            "cluster": { "owner": "eu-2", "admitted": 100, "nodes": 2 },
        });

        assert_eq!(
            usage_text(&monthly),
            "limit    partner  1000/month  acme\n\
             here     eu-1: admitted 37, 900 left, fully refilled in 2h00m\n\
             cluster  admitted 100 on 2 nodes; counted by eu-2\n"
        );

        status["cluster"] = json!({ "owner": "eu-2", "unknown": "it does not answer" });
        assert!(usage_text(&status).ends_with(
            "cluster  unknown: cannot query eu-2, which holds this key's counter: it does \
             not answer\n"
        ));

        status["cluster"] = Value::Null;
        assert!(usage_text(&status).ends_with("cluster  each node counts independently\n"));
    }
}
