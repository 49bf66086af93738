//! `shoal limits`: the counters of all limits, the usage of one key, and the most that a limit admits during a partition.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    actors::format_duration,
    admin_client::{AdminClient, percent_encoded},
    table::aligned,
    upstreams::report_silent,
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, fmt::Write as _};

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// With `-o json`: the answers of all nodes, by node. Text has the sums of all nodes anyway.
    #[arg(long)]
    cluster: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Show the usage of one key on this node and in the cluster.
    Status {
        /// The name of the limit, as in `shoal limits`.
        limit: String,
        /// One value for each part of the limit's key, in the same order, such as an address for client_ip.
        key: Vec<String>,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Show the keys that a limit refused most often in the last minutes, on one node.
    Top {
        /// The name of the limit, as in `shoal limits`.
        limit: String,
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Reset one key, as if it had used nothing.
    Reset {
        /// The name of the limit, as in `shoal limits`.
        limit: String,
        /// One value for each part of the limit's key, in the same order, such as an address for client_ip.
        key: Vec<String>,
        #[command(flatten)]
        admin: AdminClient,
    },
    /// Show the most that each limit admits for one key if regions or nodes cannot reach each other.
    Predict {
        #[command(flatten)]
        admin: AdminClient,
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
}

pub(super) fn limits(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let (admin, output, to_text): (_, _, fn(&[Value]) -> String) = match &args.verb {
        Some(Verb::Status { limit, key, admin, output }) => {
            let keys: String = key.iter().map(|value| format!("&key={}", percent_encoded(value))).collect();
            let status = admin.get(&format!("/ratelimit/status?limit={}{keys}", percent_encoded(limit)), context)?;
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{status:#}")?,
                OutputFormat::Text if status["concurrent"].is_u64() => write!(terminal.out, "{}", places_text(&status))?,
                OutputFormat::Text => write!(terminal.out, "{}", usage_text(&status))?,
            }
            return Ok(Exit::Ok);
        }
        Some(Verb::Top { limit, admin, output }) => {
            let top = admin.get(&format!("/v1/limits/{}/keys", percent_encoded(limit)), context)?;
            match output {
                OutputFormat::Json => writeln!(terminal.out, "{top:#}")?,
                OutputFormat::Text => write!(terminal.out, "{}", refused_text(&top))?,
            }
            return Ok(Exit::Ok);
        }
        Some(Verb::Reset { limit, key, admin }) => {
            let done = admin.post(&format!("/v1/limits/{}/reset", percent_encoded(limit)), &json!({ "key": key }), context)?;
            if done["reset"] != true {
                writeln!(terminal.err, "the store that counts {limit} does not answer, so the key is not reset there")?;
                return Ok(Exit::Failed);
            }
            for node in done["unheard"].as_array().into_iter().flatten() {
                writeln!(terminal.err, "{} did not confirm; it resets the key once it is reachable again", word(node))?;
            }
            writeln!(terminal.out, "{limit} counts {} from the beginning", if key.is_empty() { "all".into() } else { key.join(" ") })?;
            return Ok(Exit::Ok);
        }
        Some(Verb::Predict { admin, output }) => (admin, output, predicted),
        None => (&args.admin, &args.output, done),
    };
    if args.verb.is_none() && args.cluster && args.output == OutputFormat::Json {
        writeln!(terminal.out, "{:#}", limits_by_member(admin, context)?)?;
        return Ok(Exit::Ok);
    }
    let mut all = admin.list("/v1/limits?limit=500", context)?;
    if args.verb.is_none()
        && *output == OutputFormat::Text
        // A node of an earlier release does not have this page.
        && let Ok(page) = limits_by_member(admin, context)
    {
        let sums = sums_of_members(&page);
        for limit in &mut all {
            if let Some(sum) = limit["name"].as_str().and_then(|name| sums.get(name)) {
                limit["requests"] = json!(sum);
            }
        }
        report_silent(&page, terminal)?;
    }
    match output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", json!(all))?,
        OutputFormat::Text => write!(terminal.out, "{}", to_text(&all))?,
    }
    Ok(Exit::Ok)
}

/// All limits of all members, in the form of one page of `/v1/cluster/limits`.
fn limits_by_member(admin: &AdminClient, context: &CliContext) -> Result<Value, CliError> {
    // A cursor is a name, and sorts like it. Members may have different limits, so the one that is furthest behind decides.
    let cursor = |page: &Value| page["members"].as_object()?.values().filter_map(|of| of["next"].as_str()).min().map(String::from);
    let mut all = admin.get("/v1/cluster/limits", context)?;
    let mut next = cursor(&all);
    while let Some(after) = next {
        let mut page = admin.get(&format!("/v1/cluster/limits?limit=500&cursor={after}"), context)?;
        next = cursor(&page).filter(|next| *next > after);
        for (member, known) in all["members"].as_object_mut().into_iter().flatten() {
            let (Some(items), Some(further)) = (known["items"].as_array_mut(), page["members"].get_mut(member)) else { continue };
            let last = items.last().and_then(|limit| limit["name"].as_str()).map(String::from);
            let new = further["items"].as_array_mut().map(std::mem::take).unwrap_or_default();
            items.extend(new.into_iter().filter(|limit| limit["name"].as_str() > last.as_deref()));
            known["next"] = further["next"].take();
        }
        if let (Some(silent), Some(later)) = (all["silent"].as_array_mut(), page["silent"].as_array()) {
            let new: Vec<Value> =
                later.iter().filter(|member| silent.iter().all(|known| known["name"] != member["name"])).cloned().collect();
            silent.extend(new);
        }
    }
    Ok(all)
}

/// The requests that each limit granted and refused on all nodes, by limit and outcome.
fn sums_of_members(page: &Value) -> BTreeMap<&str, BTreeMap<&str, u64>> {
    let members = page["members"].as_object().into_iter().flatten();
    let mut sums: BTreeMap<&str, BTreeMap<&str, u64>> = BTreeMap::new();
    for limit in members.flat_map(|(_, page)| page["items"].as_array().into_iter().flatten()) {
        let sum = sums.entry(limit["name"].as_str().unwrap_or_default()).or_default();
        for (outcome, count) in limit["requests"].as_object().into_iter().flatten() {
            *sum.entry(outcome).or_default() += count.as_u64().unwrap_or_default();
        }
    }
    sums
}

fn done(limits: &[Value]) -> String {
    let heads = ["limit", "allows", "burst", "counted by", "mode", "granted", "refused"];
    let row = |limit: &Value| {
        let requests = &limit["requests"];
        let refused = requests["refused"].as_u64().unwrap_or_default() + requests["shadow_refused"].as_u64().unwrap_or_default();
        let by = match (limit["backend"].as_str(), limit["scope"].as_str(), limit["strict"]["within"].as_str()) {
            (Some("redis"), ..) => "redis",
            (.., Some("region")) => "one of a region",
            (.., Some(_)) => "one of all",
            (_, Some("cluster"), _) => "the cluster",
            _ => "each node",
        };
        let (allows, burst) = match (limit["quota"].as_str(), limit["concurrent"].as_u64()) {
            (Some(quota), _) => (quota.to_string(), "-".into()),
            (None, Some(places)) => (format!("{places} at once"), "-".into()),
            (None, None) => (word(&limit["rate"]), burst_text(&limit["burst"])),
        };
        [word(&limit["name"]), allows, burst, by.to_string(), word(&limit["mode"]), requests["granted"].to_string(), refused.to_string()]
    };
    table(heads, limits.iter().map(row))
}

/// A limit with a fixed verdict has none.
fn burst_text(burst: &Value) -> String {
    if *burst == 0 { "-".into() } else { burst.to_string() }
}

fn refused_text(top: &Value) -> String {
    let callers = top["items"].as_array().map(Vec::as_slice).unwrap_or_default();
    if callers.is_empty() {
        return "no request was refused in the last minutes\n".into();
    }
    let row = |caller: &Value| {
        let key: Vec<String> = caller["key"].as_array().into_iter().flatten().map(word).collect();
        let exact = caller["refused"] == caller["at_least"];
        let refused = if exact { caller["refused"].to_string() } else { format!("{} to {}", caller["at_least"], caller["refused"]) };
        [key.join(" "), refused]
    };
    table(["key", "refused"], callers.iter().map(row))
}

fn predicted(limits: &[Value]) -> String {
    let heads = ["limit", "one key gets", "regions apart", "for minutes", "all nodes apart", "at once"];
    let row = |limit: &Value| {
        let worst = &limit["at_worst"];
        let [connected, apart, lost, alone] = ["connected", "regions_apart", "regions_lost", "nodes_apart"].map(|name| word(&worst[name]));
        [word(&limit["name"]), connected, apart, lost, alone, burst_text(&worst["burst"])]
    };
    let mut out = table(heads, limits.iter().map(row));
    if let Some(worst) = limits.first().map(|limit| &limit["at_worst"]) {
        writeln!(out, "nodes: {}, regions: {}", worst["nodes"], worst["regions"]).expect("writing to a string cannot fail");
    }
    out
}

fn table<const COLUMNS: usize>(heads: [&str; COLUMNS], rows: impl Iterator<Item = [String; COLUMNS]>) -> String {
    let rows: Vec<_> = std::iter::once(heads.map(str::to_string)).chain(rows).collect();
    aligned(&rows)
}

fn usage_text(status: &Value) -> String {
    let mut out = String::new();
    let mut line = |topic: &str, text: String| writeln!(out, "{topic:<9}{text}").expect("writing to a string cannot fail");
    let key: Vec<String> = status["key"].as_array().into_iter().flatten().map(word).collect();
    let quota = status["quota"].as_str();
    let allows = quota.map_or_else(|| format!("{} burst {}", word(&status["rate"]), status["burst"]), str::to_string);
    line("limit", format!("{}  {allows}  {}", word(&status["limit"]), key.join(" ")));
    if let Some(shown) = status["shown_as"].as_array().filter(|_| status["shown_as"] != status["key"]) {
        line("shown as", shown.iter().map(word).collect::<Vec<_>>().join(" "));
    }
    let here = &status["here"];
    let lease = match (&here["lease"]["rate"], &here["lease"]["portion"]) {
        (Value::Number(rate), _) => format!(", may admit {:.1}/s", rate.as_f64().unwrap_or_default()),
        (_, Value::Number(part)) => format!(", may admit {:.0} % of what it is asked for", part.as_f64().unwrap_or_default() * 100.0),
        _ if quota.is_some() => {
            format!(", all of it again in {}", format_duration(status["reset_s"].as_f64().map_or(0, |seconds| (seconds * 1e3) as u64)))
        }
        _ => String::new(),
    };
    let asked = here["asked"].as_u64().map(|asked| format!(" of {asked}")).unwrap_or_default();
    line("here", format!("{}: admitted {}{}, {} left{lease}", word(&here["node"]), here["admitted"], asked, status["remaining"]));
    let cluster = &status["cluster"];
    if cluster.is_null() {
        let counts = if status["backend"] == "redis" {
            "counted in Redis; these are the numbers that this node knows"
        } else {
            "each node counts for itself"
        };
        line("cluster", counts.into());
        return out;
    }
    if let Some(why) = cluster["unknown"].as_str() {
        line("cluster", format!("unknown: {} owns the key, and {why}", word(&cluster["owner"])));
        return out;
    }
    if quota.is_some() {
        let nodes = if cluster["nodes"] == 1 { "1 node".to_string() } else { format!("{} nodes", cluster["nodes"]) };
        line("cluster", format!("admitted {} at {nodes}; counted by {}", cluster["admitted"], word(&cluster["owner"])));
        return out;
    }
    let since = cluster["since_s"].as_f64().map(|since| format!(" in {}", format_duration((since * 1e3) as u64))).unwrap_or_default();
    line(
        "cluster",
        format!("admitted {}{since}, at most {} more; owned by {}", cluster["admitted"], cluster["may_exceed_by"], word(&cluster["owner"])),
    );
    if cluster["partitioned"] == true {
        line("", "a region cannot be reached: this one admits only its share".into());
    }
    for region in cluster["regions"].as_array().into_iter().flatten() {
        let age = format_duration(region["age_ms"].as_u64().unwrap_or_default());
        line("", format!("{}: admitted {}, heard {age} ago", word(&region["region"]), region["admitted"]));
    }
    out
}

/// The usage of a key of a limit on requests at once.
fn places_text(status: &Value) -> String {
    let key: Vec<String> = status["key"].as_array().into_iter().flatten().map(word).collect();
    let (here, cluster) = (&status["here"], &status["cluster"]);
    let owner = word(&cluster["owner"]);
    let of_all = match cluster["unknown"].as_str() {
        _ if cluster.is_null() => "each node counts for itself".to_string(),
        Some(why) => format!("unknown: {owner} owns the key, and {why}"),
        None => {
            let nodes = if cluster["nodes"] == 1 { "1 node".to_string() } else { format!("{} nodes", cluster["nodes"]) };
            let divided = if cluster["divided"] == true { ", which divides the places among the nodes" } else { "" };
            format!("{} in flight at {nodes}; owned by {owner}{divided}", cluster["in_flight"])
        }
    };
    let limit = format!("{}  {} at once  {}", word(&status["limit"]), status["concurrent"], key.join(" "));
    format!(
        "limit    {limit}\nhere     {}: {} in flight, may have {}\ncluster  {of_all}\n",
        word(&here["node"]),
        here["in_flight"],
        here["share"]
    )
}

fn word(value: &Value) -> String {
    value.as_str().unwrap_or("-").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_of_a_key_is_shown_with_its_uncertainty() {
        let mut status = json!({
            "limit": "partner", "key": ["192.0.2.1"], "rate": "100/s", "burst": 20, "remaining": 3,
            "here": { "node": "eu-1", "admitted": 37, "asked": 90, "lease": { "rate": 20.0 } },
            "cluster": {
                "owner": "eu-2", "admitted": 61, "may_exceed_by": 12, "since_s": 4.0, "partitioned": true,
                "regions": [{ "region": "us", "admitted": 24, "age_ms": 90 }],
            },
        });
        assert_eq!(
            usage_text(&status),
            "limit    partner  100/s burst 20  192.0.2.1\n\
             here     eu-1: admitted 37 of 90, 3 left, may admit 20.0/s\n\
             cluster  admitted 61 in 4s, at most 12 more; owned by eu-2\n         \
             a region cannot be reached: this one admits only its share\n         \
             us: admitted 24, heard 90ms ago\n"
        );
        let callers = json!([
            { "key": ["192.0.2.1", "#01020304"], "refused": 12, "at_least": 12 },
            { "key": ["192.0.2.2", "-"], "refused": 9, "at_least": 7 },
        ]);
        let top = refused_text(&json!({ "items": callers }));
        assert_eq!(top, "key                  refused\n192.0.2.1 #01020304  12\n192.0.2.2 -          7 to 9\n");
        let monthly = json!({
            "limit": "partner", "key": ["acme"], "quota": "1000/month", "remaining": 900, "reset_s": 7200.0,
            "here": { "node": "eu-1", "admitted": 37, "asked": null, "lease": null },
            "cluster": { "owner": "eu-2", "admitted": 100, "nodes": 2 },
        });
        assert_eq!(
            usage_text(&monthly),
            "limit    partner  1000/month  acme\n\
             here     eu-1: admitted 37, 900 left, all of it again in 2h00m\n\
             cluster  admitted 100 at 2 nodes; counted by eu-2\n"
        );
        status["cluster"] = json!({ "owner": "eu-2", "unknown": "it does not answer" });
        assert!(usage_text(&status).ends_with("cluster  unknown: eu-2 owns the key, and it does not answer\n"));
        status["cluster"] = Value::Null;
        assert!(usage_text(&status).ends_with("cluster  each node counts for itself\n"));
    }
}
