//! `shoal traffic`: requests per second, latencies and errors by route, of the whole cluster.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal, admin_client::AdminClient,
    cluster_pages::report_silent, duration, pause, table::aligned,
};
use api::{
    ByMember,
    traffic::{NodeTraffic, RouteResponses},
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// How long to measure traffic.
    #[arg(long = "for", value_name = "DURATION", default_value = "2s", value_parser = duration)]
    span: Duration,
    /// Repeat the measurement until interrupted.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// A route's request rate, statuses and latencies between two readings of its counters, summed over
/// all nodes.
#[derive(Clone, PartialEq, Debug, Default)]
struct RouteTraffic {
    per_second: f64,
    /// All requests, the refused ones, and the failed ones.
    responses: [u64; 3],
    /// A cumulative histogram of response times: the count up to each bucket's limit, then the
    /// total.
    durations: Vec<u64>,
}

pub(super) fn traffic(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let look = || {
        args.admin
            .fetch::<ByMember<NodeTraffic>>("/v1/cluster/traffic", context)
    };

    let mut before = look()?;
    loop {
        pause(args.span);
        let now = look()?;
        report_silent(&now.silent, terminal)?;

        let (routes, bounds) = between(&before, &now);
        match args.output {
            OutputFormat::Json => writeln!(
                terminal.out,
                "{:#}",
                Value::Array(
                    routes
                        .iter()
                        .map(|(route, of)| route_json(route, of, &bounds))
                        .collect()
                )
            )?,
            OutputFormat::Text => {
                // With --watch, each table replaces the previous one on the screen.
                let clear = if args.watch { "\x1b[H\x1b[2J" } else { "" };
                write!(terminal.out, "{clear}{}", table(&routes, &bounds))?;
            }
        }

        terminal.out.flush()?;
        if !args.watch {
            return Ok(Exit::Ok);
        }
        before = now;
    }
}

/// Returns the traffic between two samples by route, and the limits of the duration buckets in
/// milliseconds. Nodes that did not answer both times, or have restarted meanwhile, are left out.
fn between(
    before: &ByMember<NodeTraffic>,
    now: &ByMember<NodeTraffic>,
) -> (BTreeMap<String, RouteTraffic>, Vec<f64>) {
    let mut routes = BTreeMap::<String, RouteTraffic>::new();
    let mut bounds = Vec::new();
    for (member, page) in &now.members {
        let Some(earlier) = before
            .members
            .get(member)
            .filter(|earlier| earlier.at_ms < page.at_ms)
        else {
            continue;
        };

        let seconds = (page.at_ms - earlier.at_ms) as f64 / 1e3;
        bounds = page.bounds_ms.iter().map(|bound| *bound as f64).collect();

        let earlier: BTreeMap<_, _> = earlier
            .routes
            .iter()
            .map(|known| (&known.route, known))
            .collect();

        for route in &page.routes {
            let known = earlier.get(&route.route);
            let responses = growth(
                &known.map_or([0; 3], |known| outcomes(known)),
                &outcomes(route),
            );

            let durations = growth(
                known.map_or(&[], |known| &known.durations),
                &route.durations,
            );
            let all = responses[0];
            if all == 0 {
                continue;
            }

            let total = routes
                .entry(route.route.as_deref().unwrap_or("(no route)").to_string())
                .or_default();
            total.per_second += all as f64 / seconds;
            total.durations.resize(durations.len(), 0);

            for (sum, more) in total
                .responses
                .iter_mut()
                .zip(responses)
                .chain(total.durations.iter_mut().zip(durations))
            {
                *sum += more;
            }
        }
    }

    (routes, bounds)
}

/// Returns the numbers of all responses, of refusals and of failures.
fn outcomes(route: &RouteResponses) -> [u64; 3] {
    [route.responses.iter().sum(), route.refused, route.failed]
}

/// By how much each counter has grown.
fn growth(before: &[u64], now: &[u64]) -> Vec<u64> {
    now.iter()
        .enumerate()
        .map(|(index, count)| count.saturating_sub(before.get(index).copied().unwrap_or_default()))
        .collect()
}

impl RouteTraffic {
    /// Returns a quantile of the response times in milliseconds, as the upper limit of its bucket.
    /// `None` beyond the last limit.
    fn quantile(&self, share: f64, bounds: &[f64]) -> Option<f64> {
        let all = *self.durations.last()?;
        let bucket = self
            .durations
            .iter()
            .position(|up_to| *up_to as f64 >= share * all as f64)?;
        bounds.get(bucket).copied()
    }

    fn percent(&self, index: usize) -> f64 {
        self.responses[index] as f64 * 100.0 / self.responses[0].max(1) as f64
    }
}

fn route_json(route: &str, of: &RouteTraffic, bounds: &[f64]) -> Value {
    json!({
        "route": route,
        "requests_per_second": of.per_second,
        "p50_ms_at_most": of.quantile(0.5, bounds),
        "p99_ms_at_most": of.quantile(0.99, bounds),
        "refused_percent": of.percent(1),
        "failed_percent": of.percent(2),
    })
}

fn table(routes: &BTreeMap<String, RouteTraffic>, bounds: &[f64]) -> String {
    if routes.is_empty() {
        return "no requests\n".to_string();
    }

    let mut sorted: Vec<_> = routes.iter().collect();
    sorted.sort_by(|a, b| b.1.per_second.total_cmp(&a.1.per_second));
    let quantile = |of: &RouteTraffic, share| match (of.quantile(share, bounds), bounds.last()) {
        (Some(bound), _) => format!("≤ {bound}ms"),
        (None, last) => format!("> {}ms", last.copied().unwrap_or_default()),
    };

    let mut rows =
        vec![["route", "per second", "p50", "p99", "refused", "failed"].map(String::from)];
    rows.extend(sorted.iter().map(|(route, of)| {
        [
            route.to_string(),
            format!("{:.1}", of.per_second),
            quantile(of, 0.5),
            quantile(of, 0.99),
            format!("{:.1}%", of.percent(1)),
            format!("{:.1}%", of.percent(2)),
        ]
    }));

    aligned(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(at: u64, answers: [u64; 5], durations: [u64; 3]) -> Value {
        json!({
            "at_ms": at,
            "bounds_ms": [1, 10],
            "routes": [{
                "route": "shop",
                "responses": answers,
                "durations": durations,
                "refused": answers[3],
                "failed": answers[4],
            }],
        })
    }

    #[test]
    fn the_rate_is_that_of_all_nodes_that_answered_twice() {
        let before = json!({
            "members": {
                "a": page(1_000, [0, 100, 0, 0, 0], [100, 100, 100]),
                "b": page(1_000, [0; 5], [0; 3]),
            },
        });

        let now = json!({ "members": {
            "a": page(3_000, [0, 190, 0, 0, 10], [190, 199, 200]),
            "b": page(3_000, [0, 100, 0, 0, 0], [0, 100, 100]),
            "c": page(3_000, [0, 9_000, 0, 0, 0], [0, 0, 9_000]),
        } });

        let [before, now] =
            [before, now].map(|page| serde_json::from_value(page).expect("traffic"));
        let (routes, bounds) = between(&before, &now);
        assert_eq!(
            table(&routes, &bounds),
            "route  per second  p50     p99     refused  failed\n\
             shop   100.0       ≤ 10ms  ≤ 10ms  0.0%     5.0%\n"
        );
        assert_eq!(table(&BTreeMap::new(), &[]), "no requests\n");
    }
}
