//! `shoal check`: validates a configuration, and prints its problems, or a summary if there are
//! none.
//!
//! A configuration without errors also goes through the preparation steps of a node's startup, so
//! that problems such as an unusable certificate are found before the node is restarted.
//!
//! A directory of documents is checked as a whole, alone or as the node of a given file would serve
//! it. No node is asked, so a new release can check what an earlier one has exported.

use super::{CliContext, CliError, Exit, OutputFormat, ProblemCounts, Terminal, count};
use ::config::{
    AuthProvider, ConfigProblem, Document, GatewayConfig, HostPattern, Limit, LimitBackend,
    LimitMode, LimitScope, Route, SourceLocation, format_duration,
};
use config_reader::{Assembler, LoadResult};
use data_plane::request::values::limit_keys::key_text::key_part_name;
use lifecycle::dry_run::check_files;
use live::start_error::StartProblem;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The configuration file, or a directory of documents from `shoal config export`. Default:
    /// ./shoal.toml.
    file: Option<PathBuf>,
    /// The configuration file. With a directory, the file of a node that is to serve its documents.
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
    /// Treat warnings as errors.
    #[arg(long)]
    strict: bool,
    /// Do not read the environment variables, secrets and certificates that the file references.
    /// Useful in builds where they are unavailable.
    #[arg(long)]
    without_secrets: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Checked {
    File,
    /// A directory, without what differs between nodes, such as listeners and secrets.
    Documents,
    DocumentsOfNode,
}

/// The folder that each document was read from, by its name.
type Folders = BTreeMap<Arc<str>, PathBuf>;

pub(super) fn check(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let world = &*context.world;
    let directory = args
        .file
        .as_ref()
        .filter(|it| world.disk().list(it).is_ok());
    let (path, mut loaded, folders) = match directory {
        Some(directory) => {
            let (loaded, folders) = load_directory(directory, args, context, terminal)?;
            (directory.clone(), loaded, folders)
        }
        None => {
            let (path, loaded) = load_file(args, context)?;
            (path, loaded, Folders::new())
        }
    };

    let checked = match (directory, &args.config) {
        (None, _) => Checked::File,
        (Some(_), Some(_)) => Checked::DocumentsOfNode,
        (Some(_), None) => Checked::Documents,
    };
    let reads_files = !args.without_secrets && checked != Checked::Documents;
    let shape = loaded
        .gateway
        .as_ref()
        .map(|it| ConfigSummary::new(it, checked));
    let referenced = match loaded.gateway.take() {
        Some(gateway) if reads_files => check_files(context.world.clone(), gateway),
        _ => Default::default(),
    };
    loaded.problems.extend(referenced.warnings);
    let mut obstacles = referenced.problems;

    for problem in &mut loaded.problems {
        for place in [&mut problem.place].into_iter().chain(&mut problem.also) {
            move_to_disk(place, &folders);
        }
    }
    for place in obstacles.iter_mut().flat_map(|it| &mut it.place) {
        move_to_disk(place, &folders);
    }

    let mut tally = ProblemCounts::from_problems(&loaded.problems);
    tally.errors += obstacles.len();
    let file = path.display().to_string();
    match args.output {
        OutputFormat::Text => text(
            &file,
            &loaded.problems,
            shape.as_ref(),
            obstacles,
            tally,
            terminal.out,
        )?,
        OutputFormat::Json => {
            let json = json(&file, &loaded.problems, shape.as_ref(), obstacles, tally);
            writeln!(terminal.out, "{json:#}")?;
        }
    }

    let bad = tally.errors > 0 || (args.strict && tally.warnings > 0);
    Ok(if bad { Exit::Errors } else { Exit::Ok })
}

fn load_file(args: &Args, context: &CliContext) -> Result<(PathBuf, LoadResult), CliError> {
    if args.file.is_some() && args.config.is_some() {
        return Err(CliError::usage(
            "`--config` can be combined only with a directory",
            "name one file, or a directory from `shoal config export`",
        ));
    }

    let path = context.file(args.file.as_ref().or(args.config.as_ref()))?;
    let files = context.files(&path);
    let loaded = if args.without_secrets {
        files.load_without_secrets(&*context.world)
    } else {
        files.load(&*context.world)
    };

    Ok((path, loaded))
}

fn load_directory(
    path: &Path,
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<(LoadResult, Folders), CliError> {
    let (directory, folders) = super::documents::read_listed(path, context, terminal)?;
    let mut documents = Vec::new();
    for (name, files) in directory.documents {
        let content = Arc::new(files.decode().expect("the files were just encoded"));
        documents.push(Document { name, content });
    }

    let loaded = match &args.config {
        Some(own) => {
            let files = context.files(own);
            files.load_with_documents(&*context.world, &documents, !args.without_secrets)
        }
        None => Assembler::default().check_documents(&documents),
    };

    Ok((loaded, folders))
}

/// Turns a place in a document into one in the file that it was read from, which an editor opens.
fn move_to_disk(place: &mut SourceLocation, folders: &Folders) {
    if let Some(folder) = place.document().and_then(|name| folders.get(name))
        && let Some(file) = place.file_in_document()
    {
        place.file = Arc::new(folder.join(file));
    }
}

fn text(
    file: &str,
    problems: &[ConfigProblem],
    shape: Option<&ConfigSummary>,
    obstacles: Vec<StartProblem>,
    tally: ProblemCounts,
    out: &mut (impl Write + ?Sized),
) -> io::Result<()> {
    for problem in problems {
        write!(out, "{problem}")?;
    }

    for StartProblem { place, error } in obstacles {
        let failure = CliError::from(error);
        let place = place.map_or_else(|| file.to_string(), |place| place.to_string());
        writeln!(
            out,
            "{place}  {} {}\n   help: shoal error {}",
            failure.code, failure.message, failure.code
        )?;
    }

    match shape {
        Some(shape) if tally.errors == 0 => {
            let verdict = match shape.routes {
                _ if shape.checked == Checked::Documents => {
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
            shape.write(out)
        }
        _ => writeln!(out, "{tally}"),
    }
}

fn json(
    file: &str,
    problems: &[ConfigProblem],
    shape: Option<&ConfigSummary>,
    obstacles: Vec<StartProblem>,
    tally: ProblemCounts,
) -> Value {
    let mut diagnostics: Vec<Value> = problems.iter().map(ConfigProblem::to_json).collect();
    for StartProblem { place, error } in obstacles {
        let failure = CliError::from(error);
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
    checked: Checked,
    /// Whether the routes are in documents that were not checked.
    has_documents: bool,
    limits: Vec<(String, String)>,
    /// Each login provider with the base URLs of its pages.
    logins: Vec<(String, String)>,
}

impl ConfigSummary {
    fn new(gateway: &GatewayConfig, checked: Checked) -> Self {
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
            has_documents: checked == Checked::File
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
