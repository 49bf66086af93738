//! `shoal cache`: shows the contents and statistics of all nodes' response caches, and purges them.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::AdminClient,
    cluster_pages::report_silent,
    table::{aligned, escaped, size},
};
use api::cache::{ClusterCacheReport, MemberCacheState, PurgeOrder, PurgeReport, RouteCacheReport};
use cache::outcome::{CacheResult, NotStored};
use http::Method;
use std::{cmp::Reverse, fmt::Write as _};
use strum::VariantNames;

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
    /// Remove responses from the caches of all nodes.
    Purge(PurgeArgs),
}

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("purged").required(true).multiple(true))]
struct PurgeArgs {
    /// Purge this URL, or this path on all hosts. Without a query string, all query strings match.
    /// May be repeated.
    #[arg(long, group = "purged")]
    url: Vec<String>,
    /// Purge responses with this tag, set by a route's `tags` or by a Cache-Tag, Surrogate-Key or
    /// Cache-Groups header. May be repeated.
    #[arg(long, group = "purged")]
    tag: Vec<String>,
    /// Purge the responses of the route with this id. May be repeated.
    #[arg(long, group = "purged")]
    route: Vec<String>,
    /// Purge all cached responses.
    #[arg(long, group = "purged")]
    all: bool,
    /// Mark the responses as expired instead of removing them, so that they can be revalidated, or
    /// served stale where that is allowed.
    #[arg(long)]
    soft: bool,
    /// Exit with 0 instead of 7 if some members do not confirm.
    #[arg(long)]
    accept_missing: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn cache(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    if let Some(Verb::Purge(args)) = &args.verb {
        return purge(args, context, terminal);
    }

    let page = args
        .admin
        .fetch::<ClusterCacheReport>("/v1/cluster/cache", context)?;
    let routes = &page.routes;
    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", page.json)?,
        OutputFormat::Text if routes.is_empty() => writeln!(
            terminal.out,
            "no route has caching enabled; set `cache = true` in a `[[route]]` to enable it"
        )?,
        OutputFormat::Text => write!(
            terminal.out,
            "{}\n{}{}",
            routes_text(routes),
            not_stored_text(routes),
            nodes_text(&page.nodes)
        )?,
    }

    report_silent(&page.silent, terminal)?;
    Ok(Exit::Ok)
}

fn purge(
    args: &PurgeArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let order = PurgeOrder {
        tags: args.tag.clone(),
        urls: args.url.clone(),
        routes: args.route.clone(),
        all: args.all,
        soft: args.soft,
    };
    let done =
        args.admin
            .submit::<PurgeReport>(Method::POST, "/v1/cache/purge", &order, context)?;

    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", done.json)?,
        OutputFormat::Text => writeln!(
            terminal.out,
            "purged on {}",
            escaped(&done.confirmed.join(", "))
        )?,
    }

    for member in &done.unconfirmed {
        writeln!(
            terminal.err,
            "{} has not confirmed the purge ({}); it will purge once it is reachable again",
            escaped(&member.name),
            escaped(&member.why.to_string())
        )?;
    }

    Ok(if done.unconfirmed.is_empty() || args.accept_missing {
        Exit::Ok
    } else {
        Exit::TimedOut
    })
}

fn routes_text(routes: &[RouteCacheReport]) -> String {
    let words = || CacheResult::VARIANTS.iter().copied();
    let mut rows: Vec<Vec<String>> = vec![
        ["route", "per", "responses", "size", "spared"]
            .into_iter()
            .chain(words())
            .map(String::from)
            .collect(),
    ];

    for route in routes {
        let count = |word: &str| route.requests.get(word).copied().unwrap_or_default();
        let all: u64 = route.requests.values().sum();
        let spared = [
            CacheResult::Hit,
            CacheResult::Region,
            CacheResult::Collapsed,
            CacheResult::Stale,
        ]
        .map(|result| count(result.as_str()));

        let share = (100 * spared.iter().sum::<u64>())
            .checked_div(all)
            .map_or("-".into(), |percent| format!("{percent} %"));
        let first = [
            route.route.clone(),
            route.per.clone(),
            route.responses.to_string(),
            size(route.bytes),
            share,
        ];
        rows.push(
            first
                .into_iter()
                .chain(words().map(|word| count(word).to_string()))
                .collect(),
        );
    }

    aligned(&rows)
}

fn not_stored_text(routes: &[RouteCacheReport]) -> String {
    let mut reasons: Vec<_> = routes
        .iter()
        .flat_map(|route| {
            route
                .not_stored
                .iter()
                .map(|(word, count)| (&route.route, count, word))
        })
        .collect();
    reasons.sort_by_key(|(route, count, _)| (*route, Reverse(**count)));

    let mut rows = vec![["route", "not stored", "reason", ""].map(String::from)];
    for (route, count, word) in reasons {
        rows.push([
            route.clone(),
            count.to_string(),
            word.clone(),
            word.parse().map_or("", NotStored::text).to_string(),
        ]);
    }

    if rows.len() > 1 {
        aligned(&rows) + "\n"
    } else {
        String::new()
    }
}

fn nodes_text(nodes: &[MemberCacheState]) -> String {
    let mut rows = vec![["node", "used", "of", "shares"].map(String::from)];
    let mut notes = String::new();
    for MemberCacheState { name, state } in nodes {
        let name = escaped(name);
        let shares = match (state.peers, state.redis_connected) {
            (Some(1), _) => "with 1 peer".to_string(),
            (Some(peers), _) => format!("with {peers} peers"),
            (_, Some(true)) => "via Redis".to_string(),
            (_, Some(false)) => "nothing (Redis is unavailable; see the node's log)".to_string(),
            (None, None) => "nothing".to_string(),
        };

        if state.purge_collisions >= 0.05 {
            let percent = state.purge_collisions * 100.0;
            let _ = writeln!(
                notes,
                "{name} evicted {percent:.0}% of unrelated responses in the last minute as a \
                 side effect of a high purge rate"
            );
        }

        rows.push([name, size(state.used), size(state.memory), shares]);
    }

    aligned(&rows) + &notes
}
