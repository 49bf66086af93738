//! `shoal check`: validates a configuration, and prints its problems, or a summary if there are
//! none.
//!
//! A configuration without errors also goes through the preparation steps of a node's startup, so
//! that problems such as an unusable certificate are found before the node is restarted.
//!
//! A directory of documents is checked as a whole, alone or as the node of a given file would serve
//! it. No node is asked, so a new release can check what an earlier one has exported. Then the
//! configuration's tests run.

mod junit;
mod route_tests;

use super::{
    CliContext, CliError, Exit, OutputFormat, ProblemCounts, Terminal, count,
    documents::{names, write_file},
    offline::{Loaded, Offline, OfflineArgs},
};
use ::config::{
    AuthProvider, ConfigProblem, GatewayConfig, HostPattern, Limit, LimitBackend, LimitMode,
    LimitScope, Route, SourceLocation, format_duration,
};
use data_plane::request::values::limit_keys::key_text::key_part_name;
use lifecycle::dry_run::check_files;
use live::start_error::StartProblem;
use route_tests::TestReport;
use serde_json::{Value, json};
use std::{
    collections::{BTreeSet, HashSet},
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The configuration file, or a directory of documents from `shoal config export`. Default:
    /// ./shoal.toml.
    file: Option<PathBuf>,
    #[command(flatten)]
    offline: OfflineArgs,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
    /// Treat warnings as errors.
    #[arg(long)]
    strict: bool,
    /// Also write the results of the tests to this file, as JUnit XML.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

/// All that `shoal check` has found.
struct Findings<'a> {
    offline: &'a Offline,
    /// Those of the configuration and its files, without failed tests.
    problems: Vec<ConfigProblem>,
    /// What would keep a node from starting.
    obstacles: Vec<(Option<SourceLocation>, CliError)>,
    tests: TestReport,
    summary: Option<ConfigSummary>,
}

pub(super) fn check(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let offline = args.offline.load(args.file.as_ref(), context, terminal)?;
    let findings = Findings::new(&offline, context);
    match args.output {
        OutputFormat::Text => text(&findings, terminal.out)?,
        OutputFormat::Json => writeln!(terminal.out, "{:#}", json(&findings))?,
    }
    if let Some(file) = &args.junit {
        write_file(file, junit::report(&findings).as_bytes(), context)?;
    }

    let tally = findings.tally();
    let bad = tally.errors > 0 || (args.strict && tally.warnings > 0);
    Ok(if bad { Exit::Errors } else { Exit::Ok })
}

impl<'a> Findings<'a> {
    fn new(offline: &'a Offline, context: &CliContext) -> Self {
        let gateway = offline.gateway.as_ref();
        let mut referenced = match gateway {
            Some(it) if offline.has_secrets() => check_files(context.world.clone(), it.clone()),
            _ => Default::default(),
        };

        let mut tests = TestReport::default();
        if let Some(gateway) = gateway
            && referenced.problems.is_empty()
        {
            match TestReport::run(gateway, offline, context) {
                Ok(report) => tests = report,
                Err(error) => referenced
                    .problems
                    .push(StartProblem { place: None, error }),
            }
        }

        let problems = offline.problems.iter().cloned().chain(referenced.warnings);
        let problems = problems.chain(std::mem::take(&mut tests.mistakes));
        let obstacle = |StartProblem { mut place, error }| {
            if let Some(place) = &mut place {
                offline.move_to_disk(place);
            }
            (place, CliError::from(error))
        };

        Self {
            offline,
            problems: problems.map(|it| offline.on_disk(it)).collect(),
            obstacles: referenced.problems.into_iter().map(obstacle).collect(),
            tests,
            summary: gateway.map(|it| ConfigSummary::new(it, offline.what)),
        }
    }

    fn tally(&self) -> ProblemCounts {
        let mut tally = ProblemCounts::from_problems(&self.problems);
        tally.errors += self.obstacles.len() + self.tests.failures().count();
        tally
    }

    fn obstacle_texts(&self) -> impl Iterator<Item = String> {
        self.obstacles
            .iter()
            .map(|(place, CliError { code, message, .. })| {
                let file = || self.offline.path.display().to_string();
                let place = place.as_ref().map_or_else(file, ToString::to_string);
                format!("{place}  {code} {message}\n   help: shoal error {code}\n")
            })
    }
}

fn text(findings: &Findings<'_>, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
    let (file, tally) = (findings.offline.path.display(), findings.tally());
    for problem in findings.problems.iter().chain(findings.tests.failures()) {
        write!(out, "{problem}")?;
    }
    for obstacle in findings.obstacle_texts() {
        write!(out, "{obstacle}")?;
    }

    let shape = findings.summary.as_ref();
    match shape {
        Some(shape) if tally.errors == 0 => {
            let verdict = match shape.routes {
                _ if shape.checked == Loaded::Documents => {
                    "is good (add `-c FILE` to check it with a node's listeners and secrets)"
                }
                _ if shape.has_documents && !shape.listeners.is_empty() => {
                    "is good (routes come from the cluster; check them with `shoal diff`)"
                }
                routes if routes == 0 || shape.listeners.is_empty() => {
                    "is valid but serves no traffic"
                }
                // Scripts look for these words.
                _ => "is good",
            };

            writeln!(
                out,
                "{file} {verdict}: {}, revision {}",
                count(tally.warnings, "warning"),
                shape.revision
            )?;
            shape.write(out)?;
        }
        _ => writeln!(out, "{tally}")?,
    }

    if let Some(summary) = findings.tests.summary() {
        writeln!(out, "  {summary}")?;
    }
    match &findings.offline.unchecked()[..] {
        unchecked @ [_, ..] if shape.is_some() => {
            writeln!(out, "  not checked: {}", names(unchecked))
        }
        _ => Ok(()),
    }
}

fn json(findings: &Findings<'_>) -> Value {
    let (file, tally) = (
        findings.offline.path.display().to_string(),
        findings.tally(),
    );
    let (shape, tests) = (findings.summary.as_ref(), &findings.tests);
    let problems = findings.problems.iter().chain(tests.failures());
    let mut diagnostics: Vec<Value> = problems.map(ConfigProblem::to_json).collect();
    for (place, failure) in &findings.obstacles {
        let (uri, at) = match place {
            Some(place) => (
                place.file.display().to_string(),
                json!({ "line": place.line - 1, "character": place.column - 1 }),
            ),
            None => (file.to_string(), json!({ "line": 0, "character": 0 })),
        };

        diagnostics.push(json!({
            "uri": uri,
            "range": { "start": at, "end": at },
            "severity": 1,
            "code": failure.code,
            "source": "shoal",
            "message": failure.message,
            "relatedInformation": [],
        }));
    }

    json!({
        "file": file,
        "errors": tally.errors,
        "warnings": tally.warnings,
        "problems": diagnostics,
        "tests": { "run": tests.run.len(), "failed": tests.failures().count(), "skipped": tests.skipped },
        "unchecked": findings.offline.unchecked(),
        "revision": shape.map(|shape| &shape.revision),
        "listeners": shape.map(|shape| {
            shape
                .listeners
                .iter()
                .map(|(name, _)| name)
                .collect::<Vec<_>>()
        }),
        "services": shape.map(|shape| shape.services),
        "routes": shape.map(|shape| shape.routes),
        "logins": shape.map(|shape| {
            shape
                .logins
                .iter()
                .map(|(name, at)| json!({ "name": name, "redirect_uri": format!("{at}/callback") }))
                .collect::<Vec<_>>()
        }),
        "limits": shape.map(|shape| {
            shape
                .limits
                .iter()
                .map(|(name, worst)| json!({ "name": name, "worst_case": worst }))
                .collect::<Vec<_>>()
        }),
    })
}

/// What `shoal check` prints about a configuration without errors.
struct ConfigSummary {
    revision: String,
    listeners: Vec<(String, String)>,
    services: usize,
    endpoints: usize,
    routes: usize,
    routes_text: String,
    checked: Loaded,
    /// Whether the routes are in documents that were not checked.
    has_documents: bool,
    limits: Vec<(String, String)>,
    /// Each login provider with the base URLs of its pages.
    logins: Vec<(String, String)>,
}

impl ConfigSummary {
    fn new(gateway: &GatewayConfig, checked: Loaded) -> Self {
        let routes = gateway
            .routes
            .iter()
            .flat_map(|route| [route].into_iter().chain(route.inner_routes()));
        let costs: Vec<_> = routes
            .filter_map(|route| route.reported_cost.as_deref())
            .collect();
        let listeners = gateway.listeners.iter().map(|listener| {
            (
                listener.name.to_string(),
                super::banner::listens(listener, gateway),
            )
        });

        Self {
            revision: gateway.revision.to_string(),
            listeners: listeners.collect(),
            services: gateway.services.len(),
            endpoints: gateway
                .services
                .iter()
                .map(|service| service.endpoints.len())
                .sum(),
            routes: gateway.routes.len(),
            routes_text: super::banner::routes_and_tunnels(gateway),
            checked,
            has_documents: checked == Loaded::File
                && gateway.config.source == ::config::ConfigOrigin::Cluster,
            limits: limits(gateway)
                .map(|limit| {
                    (
                        limit.name.to_string(),
                        worst_case(limit) + &overshoot(limit, &costs),
                    )
                })
                .collect(),
            logins: gateway
                .providers
                .iter()
                .flat_map(|provider| login_addresses(provider, gateway))
                .collect(),
        }
    }

    fn write(&self, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
        let named =
            |out: &mut dyn Write, what: &str, parts: &[(String, String)]| -> io::Result<()> {
                writeln!(out, "  {}", count(parts.len(), what))?;
                let width = parts
                    .iter()
                    .map(|(name, _)| name.chars().count())
                    .max()
                    .unwrap_or(0)
                    .min(40);

                parts
                    .iter()
                    .try_for_each(|(name, about)| writeln!(out, "    {name:<width$}  {about}"))
            };

        let mut out = out;
        named(&mut out, "listener", &self.listeners)?;
        writeln!(
            out,
            "  {}, {}",
            count(self.services, "service"),
            count(self.endpoints, "endpoint")
        )?;
        writeln!(out, "  {}", self.routes_text)?;
        named(&mut out, "limit", &self.limits)?;

        for (name, address) in &self.logins {
            writeln!(out, "  login {name}: register these URLs with the issuer")?;
            for (purpose, page) in [
                ("redirect URI", "callback"),
                ("post-logout URI", "done"),
                ("back-channel logout", "backchannel"),
            ] {
                writeln!(out, "    {purpose:<19}  {address}/{page}")?;
            }
        }

        Ok(())
    }
}

/// Returns the base URL of a provider's login pages for each host of its routes. The scheme and
/// port that browsers use are known only for a listener on loopback.
fn login_addresses(provider: &AuthProvider, gateway: &GatewayConfig) -> BTreeSet<(String, String)> {
    let Some(login) = provider.login() else {
        return BTreeSet::new();
    };

    let address = |route: &Arc<Route>| {
        let named = &route.matcher.listeners;
        let mut listeners = gateway
            .listeners
            .iter()
            .filter(|listener| named.is_empty() || named.contains(&listener.name));
        let local = match (listeners.next(), listeners.next()) {
            (Some(only), None) if only.bind.iter().all(|it| it.ip().is_loopback()) => Some(only),
            _ => None,
        };

        let origin = match (
            &route.matcher.host,
            local.and_then(|only| Some((only.bind.first()?, only.tls.is_some()))),
        ) {
            (HostPattern::Any, Some((address, is_tls))) => {
                format!("http{}://{address}", if is_tls { "s" } else { "" })
            }
            (HostPattern::Any, None) => "https://HOST".into(),
            (host, _) => format!("https://{host}"),
        };

        (provider.name.to_string(), format!("{origin}{}", login.path))
    };

    gateway.routes_of_provider(provider).map(address).collect()
}

/// Every limit once: first the named ones, then those that are defined on a route.
fn limits(gateway: &GatewayConfig) -> impl Iterator<Item = &Arc<Limit>> {
    let mut seen = HashSet::new();
    let inline = gateway
        .routes
        .iter()
        .flat_map(|route| [route].into_iter().chain(route.inner_routes()))
        .flat_map(|route| &route.limits);
    gateway
        .limits
        .iter()
        .chain(inline)
        .filter(move |limit| seen.insert(limit.name.as_str()))
}

/// Returns a note on how far a caller can exceed a limit that counts the costs which responses
/// report.
fn overshoot(limit: &Limit, costs: &[&::config::ReportedCost]) -> String {
    let most = costs
        .iter()
        .filter(|cost| cost.limits.contains(&limit.name))
        .map(|cost| cost.max - cost.min)
        .max();
    most.map(|most| {
        format!(
            "; a request's cost is known only from its response, so each in-flight request may \
             exceed the limit by up to {most}"
        )
    })
    .unwrap_or_default()
}

/// Describes the most that a limit admits for one key while all nodes can reach each other: the
/// burst, the rate, and what a caller can get in addition by using all nodes at once. After a
/// restart all token buckets are full.
fn worst_case(limit: &Limit) -> String {
    let key: Vec<String> = limit.key.iter().map(key_part_name).collect();
    let key = match &limit.envoy {
        Some(envoy) if envoy.verdict.is_some() && limit.mode == LimitMode::Enforce => {
            return format!(
                "allows {} for a descriptor in Envoy domain {}",
                limit.rate_text(),
                envoy.domain
            );
        }
        Some(envoy) => {
            let counted = envoy
                .counted()
                .map(|entry| &*entry.key)
                .collect::<Vec<_>>()
                .join(",");
            format!(
                "{} in Envoy domain {}",
                if counted.is_empty() {
                    "descriptor"
                } else {
                    &counted
                },
                envoy.domain
            )
        }
        None => key.join(","),
    };

    let rule = format!("{} per {key}", limit.rate_text());
    if limit.mode == LimitMode::Shadow {
        return format!("{rule}: not enforced (shadow mode)");
    }

    let place = match (limit.backend, limit.scope) {
        (LimitBackend::Redis, _) => "while Redis is available",
        (_, LimitScope::Cluster) => "across the cluster",
        (_, LimitScope::Node) => "on this node",
    };

    let burst = limit.burst;
    let predict = "run `shoal limits predict` to see the limits during a partition";
    if let Some(places) = limit.concurrent {
        let apart = format!(
            ", plus one request per additional node; until the nodes have synchronized, each may \
             allow a caller {places} requests; {predict}"
        );
        return format!(
            "{rule}: at most {places} in flight {place}{}",
            if limit.scope == LimitScope::Cluster {
                &apart
            } else {
                ""
            }
        );
    }

    if let Some(quota) = limit.quota {
        let apart = if limit.scope == LimitScope::Cluster {
            format!("; {predict}")
        } else {
            String::new()
        };

        return format!(
            "{rule}: at most {} per {} {place}{apart}",
            quota.count, quota.window
        );
    }

    let most = burst.saturating_add(limit.rate.count);
    let each =
        format_duration(limit.rate.per / u32::try_from(limit.rate.count).unwrap_or(u32::MAX));
    let apart = match (limit.backend, limit.scope, limit.strict) {
        (LimitBackend::Memory, LimitScope::Cluster, None) => {
            format!(
                "; a caller using all nodes at once may be allowed up to {burst} more per node; \
                 {predict}"
            )
        }
        (LimitBackend::Memory, LimitScope::Cluster, Some(_)) => format!("; {predict}"),
        _ => String::new(),
    };

    format!(
        "{rule}: {burst} at once, then one every {each}; at most {most} in any {} window \
         {place}{apart}",
        format_duration(limit.rate.per)
    )
}
