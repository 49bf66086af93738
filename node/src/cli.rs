//! The command line: one file for each command, and what all commands share.
//!
//! A command writes its result to standard output and everything else to standard error, and ends
//! with an [`Exit`]. A command that fails returns a `CliError`: a sentence, a code that
//! `shoal error` explains, and the next step.

mod actors;
mod admin;
mod admin_client;
mod auth;
mod backup;
mod backup_files;
mod banner;
mod bans;
mod cache;
mod certificates;
mod check;
mod cluster;
mod cluster_pages;
mod completions;
mod config;
mod configured_node;
mod console;
mod convert;
mod demo;
mod documents;
mod drill;
mod error;
mod events;
mod explain;
mod health;
mod help;
mod installation;
mod keyring;
mod keys;
mod kubernetes;
mod limits;
mod local_node;
mod log;
mod man;
mod members;
mod mirror;
mod offline;
mod password;
mod proxy;
mod queues;
mod received_items;
mod reload;
mod requests;
mod routes;
mod run;
mod serve;
mod signals;
mod sim;
mod status;
mod systemd;
mod table;
mod traffic;
mod upstreams;
mod usage;
mod users;
mod version;
mod versions;

pub use error::meaning as explain_error;
pub use help::grouped_command;

use ::{cluster::World, config::ConfigProblem};
use clap::{Command, FromArgMatches, Parser, Subcommand, ValueEnum};
use lifecycle::problem_counts::{ProblemCounts, count};
use live::start_error::StartError;
use outbound::key_vault::KeyVault;
use real_world::{InheritedSockets, RealWorld};
use std::{
    collections::HashMap,
    ffi::OsString,
    fmt,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

/// The configuration file if none is named.
const FILE: &str = "shoal.toml";

#[derive(Parser, Debug)]
#[command(name = "shoal", version, about, disable_help_subcommand = true)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand, Debug)]
enum Verb {
    /// Run a node in the foreground.
    Run(run::Args),
    /// Show cluster problems and what to check next.
    Status(status::Args),
    /// Show help for a command.
    Help(help::Args),
    /// Check a configuration file without starting a node.
    Check(check::Args),
    /// Show how a change would affect recent requests.
    Diff(documents::DiffArgs),
    /// Validate a change, try it on one node, then roll it out to all.
    Apply(documents::ApplyArgs),
    /// Show who changed the cluster's configuration, when and why.
    History(documents::HistoryArgs),
    /// Roll back a configuration document immediately.
    Rollback(documents::RollbackArgs),
    /// Show the effective configuration, its documents or its schema.
    #[command(subcommand)]
    Config(config::Verb),
    /// Reload a node's configuration file and show what changed.
    Reload(reload::Args),
    /// Convert from nginx, Kong, ingress-nginx, OpenAPI and others.
    Convert(convert::Args),
    /// List the routes in a configuration file.
    Routes(routes::Args),
    /// Show how a request would be handled, without sending it.
    Explain(explain::Args),
    /// Show auth providers and issuer keys, or sign a user out.
    #[command(subcommand)]
    Auth(auth::Verb),
    /// Show the actors that manage services, connections and limits.
    #[command(subcommand)]
    Actors(actors::Verb),
    /// Inject a crash or a stall into an actor on a running node.
    #[command(subcommand)]
    Drill(drill::Verb),
    /// Show endpoint health, or take an endpoint out of service.
    Upstreams(upstreams::Args),
    /// Show rate limit counters, or a key's remaining allowance.
    Limits(limits::Args),
    /// List, add or lift bans.
    Bans(bans::Args),
    /// Show how a mirror's responses differ from the primary's.
    Mirror(mirror::Args),
    /// Show cache hits and memory use, or purge responses.
    Cache(cache::Args),
    /// Show queues, pause them, or replay dead letters.
    Queues(queues::Args),
    /// Show requests per second, latencies and errors by route.
    Traffic(traffic::Args),
    /// Show recent failed or slow requests, or the details of one.
    Requests(requests::Args),
    /// Show cluster events in chronological order.
    Events(events::Args),
    /// Show or temporarily change log levels.
    Log(log::Args),
    /// Show when certificates expire, or renew one.
    Certificates(certificates::Args),
    /// Show client usage over time.
    Usage(usage::Args),
    /// Show which clients use each version of an API.
    Versions(versions::Args),
    /// Print a link to the web console.
    Console(console::Args),
    /// List cluster members as seen by one node.
    Members(members::Args),
    /// Connect a node to another member of its cluster.
    Join(members::JoinArgs),
    /// Stop a node gracefully, without waiting for load balancers.
    Leave(members::LeaveArgs),
    /// Stop a node gracefully, after waiting for load balancers.
    Drain(members::DrainArgs),
    /// Remove dead members from the member list.
    ForceLeave(members::ForceLeaveArgs),
    /// Mark a node ready without waiting for cluster data.
    ForceReady(members::ForceReadyArgs),
    /// Create a cluster, issue join tokens and manage its secrets.
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// Run the jobs of the Helm chart: create Secrets, check a rollback.
    #[command(subcommand)]
    Kubernetes(kubernetes::Verb),
    /// Manage admin API tokens and show the audit log.
    #[command(subcommand)]
    Admin(admin::Verb),
    /// Create, show, change and revoke API keys.
    #[command(subcommand)]
    Keys(keys::Verb),
    /// Manage clients, which own API keys and secrets.
    #[command(subcommand)]
    Clients(keys::ClientVerb),
    /// Manage users, who sign in with a password.
    #[command(subcommand)]
    Users(users::Verb),
    /// Sign in to the admin API as a user and print a token.
    Login(users::LoginArgs),
    /// Show and rotate the secrets shared by all cluster nodes.
    #[command(subcommand)]
    Keyring(keyring::Verb),
    /// Back up a node's state to an encrypted file.
    Backup(backup::BackupArgs),
    /// Restore a node's state from a backup.
    Restore(backup::restore::RestoreArgs),
    /// Proxy all requests to one address, without a configuration file.
    Proxy(proxy::Args),
    /// Check whether a node is ready, for health probes.
    Health(health::Args),
    /// Run an offline demo cluster with sample services and traffic.
    Demo(demo::Args),
    /// Simulate a cluster with partitions, restarts and other faults.
    Sim(sim::Args),
    /// Explain an error code.
    Error(error::Args),
    /// Print a shell completion script.
    Completions(completions::Args),
    /// Print the man page, or generate man pages for all commands.
    Man(man::Args),
    /// Print the version.
    Version(version::Args),
}

/// The exit code of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    Ok = 0,
    Failed = 1,
    Usage = 2,
    /// A configuration has errors.
    Errors = 3,
    /// The node has refused the command because the admin token was missing or wrong.
    Refused = 5,
    /// Something did not happen within the timeout.
    TimedOut = 7,
    /// The node does not reply.
    Unreachable = 8,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
enum OutputFormat {
    #[default]
    Text,
    Json,
}

/// What every CLI command gets: access to the clock, disk and network, the environment variables,
/// and secrets.
struct CliContext {
    world: Arc<dyn World>,
    environment: Arc<HashMap<String, String>>,
    /// The Key Vault client, whose secrets appear as files of `world`.
    key_vault: Arc<KeyVault>,
    /// The listening sockets that the process has inherited. Listeners that are opened through
    /// `world` use them.
    sockets: Arc<InheritedSockets>,
    /// The name with which the process was started, for commands in messages that users copy.
    program: String,
    /// Whether the command may use the file, the variables and the state of the node that systemd
    /// runs. `shoal run` gets them from its unit.
    knows_installation: bool,
}

/// Where a command writes. The handles are not locked, because the access log writes to standard
/// output too.
struct Terminal<'a> {
    out: &'a mut (dyn Write + Send),
    err: &'a mut (dyn Write + Send),
}

/// Why a command failed.
#[derive(Clone, Debug)]
struct CliError {
    exit: Exit,
    code: &'static str,
    /// The error message. Empty if the output is closed, so that there is nothing to print.
    message: String,
    help: Option<String>,
}

/// Runs the command line. The first argument is the name of the program.
pub fn main(
    arguments: impl IntoIterator<Item = OsString>,
    mut environment: HashMap<String, String>,
    sockets: InheritedSockets,
) -> Exit {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let program = arguments.first().map_or("shoal".to_string(), |program| {
        program.to_string_lossy().into_owned()
    });

    let mut command = without_empty(grouped_command(), &environment);
    let read = command
        .try_get_matches_from_mut(arguments)
        .and_then(|matches| Cli::from_arg_matches(&matches));
    let cli = match read.map_err(|error| error.format(&mut command)) {
        Ok(cli) => cli,
        Err(error) => {
            // clap returns help and version as errors too, and prints them to standard output.
            let _ = error.print();
            return if error.use_stderr() {
                Exit::Usage
            } else {
                Exit::Ok
            };
        }
    };

    // It has the help of all commands, which a node would keep for as long as it runs.
    drop(command);

    if let Verb::Run(run::Args {
        state_dir: Some(directory),
        ..
    }) = &cli.verb
    {
        environment.insert(
            ::config::STATE_DIR_VARIABLE.into(),
            directory.to_string_lossy().into(),
        );
    }

    let context = CliContext {
        knows_installation: !matches!(cli.verb, Verb::Run(_)),
        ..CliContext::new(environment, program, sockets)
    };
    let mut out = io::stdout();
    let mut err = io::stderr();
    let mut terminal = Terminal {
        out: &mut out,
        err: &mut err,
    };

    let outcome = cli.verb.perform(&context, &mut terminal);
    context.world.log().flush();

    match outcome {
        Ok(exit) => exit,
        Err(failure) => {
            // If standard error is closed too, the exit code is all that is left.
            let _ = write!(err, "{failure}");
            failure.exit
        }
    }
}

/// Ignores environment variables that are set but empty, which Compose files and systemd units
/// often leave.
fn without_empty(command: Command, environment: &HashMap<String, String>) -> Command {
    let is_empty = |arg: &clap::Arg| {
        let name = arg.get_env().and_then(|name| name.to_str());
        name.and_then(|name| environment.get(name))
            .is_some_and(String::is_empty)
    };

    let command = command.mut_args(|arg| {
        if is_empty(&arg) {
            arg.env(None::<&'static str>)
        } else {
            arg
        }
    });

    command.mut_subcommands(|verb| without_empty(verb, environment))
}

impl Verb {
    fn perform(self, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
        match self {
            Self::Run(args) => run::run(args, context, terminal),
            Self::Status(args) => status::status(&args, context, terminal),
            Self::Help(args) => help::help(&args, terminal),
            Self::Check(args) => check::check(&args, context, terminal),
            Self::Diff(args) => documents::diff(&args, context, terminal),
            Self::Apply(args) => documents::apply(&args, context, terminal),
            Self::History(args) => documents::history(&args, context, terminal),
            Self::Rollback(args) => documents::rollback(&args, context, terminal),
            Self::Config(verb) => config::perform(verb, context, terminal),
            Self::Reload(args) => reload::reload(&args, context, terminal),
            Self::Convert(args) => convert::convert(&args, context, terminal),
            Self::Routes(args) => routes::routes(&args, context, terminal),
            Self::Explain(args) => explain::explain(args, context, terminal),
            Self::Auth(verb) => auth::perform(&verb, context, terminal),
            Self::Actors(verb) => actors::perform(&verb, context, terminal),
            Self::Drill(verb) => drill::perform(&verb, context, terminal),
            Self::Upstreams(args) => upstreams::upstreams(&args, context, terminal),
            Self::Queues(args) => queues::queues(&args, context, terminal),
            Self::Mirror(args) => mirror::mirror(&args, context, terminal),
            Self::Bans(args) => bans::bans(&args, context, terminal),
            Self::Cache(args) => cache::cache(&args, context, terminal),
            Self::Limits(args) => limits::limits(&args, context, terminal),
            Self::Traffic(args) => traffic::traffic(&args, context, terminal),
            Self::Requests(args) => requests::requests(&args, context, terminal),
            Self::Events(args) => events::events(&args, context, terminal),
            Self::Log(args) => log::log(&args, context, terminal),
            Self::Certificates(args) => certificates::certificates(&args, context, terminal),
            Self::Usage(args) => usage::usage(&args, context, terminal),
            Self::Versions(args) => versions::versions(&args, context, terminal),
            Self::Console(args) => console::console(&args, context, terminal),
            Self::Members(args) => members::members(&args, context, terminal),
            Self::Join(args) => members::join(&args, context, terminal),
            Self::Leave(args) => members::leave(&args, context, terminal),
            Self::Drain(args) => members::drain(&args, context, terminal),
            Self::ForceReady(args) => members::force_ready(&args, context, terminal),
            Self::ForceLeave(args) => members::force_leave(&args, context, terminal),
            Self::Cluster(verb) => cluster::perform(verb, context, terminal),
            Self::Kubernetes(verb) => kubernetes::perform(verb, context, terminal),
            Self::Admin(verb) => admin::perform(&verb, context, terminal),
            Self::Keys(verb) => keys::keys(&verb, context, terminal),
            Self::Clients(verb) => keys::clients(&verb, context, terminal),
            Self::Users(verb) => users::perform(&verb, context, terminal),
            Self::Login(args) => users::login(&args, context, terminal),
            Self::Keyring(verb) => keyring::perform(verb, context, terminal),
            Self::Backup(args) => backup::backup(&args, context, terminal),
            Self::Restore(args) => backup::restore::restore(&args, context, terminal),
            Self::Proxy(args) => proxy::proxy(&args, context, terminal),
            Self::Health(args) => health::health(&args, context, terminal),
            Self::Demo(args) => demo::demo(&args, context, terminal),
            Self::Sim(args) => sim::sim(&args, context),
            Self::Error(args) => error::error(&args, terminal),
            Self::Completions(args) => completions::completions(&args, terminal),
            Self::Man(args) => man::man(&args, context, terminal),
            Self::Version(args) => version::version(&args, terminal),
        }
    }
}

impl CliContext {
    fn new(
        environment: HashMap<String, String>,
        program: String,
        sockets: InheritedSockets,
    ) -> Self {
        let environment = Arc::new(environment);
        let log = telemetry::log::to_standard_error();
        let key_vault = Arc::new(KeyVault::new(
            environment.clone(),
            config_reader::key_vault_access,
            log.clone(),
        ));
        let sockets = Arc::new(sockets);
        let world = Arc::new(
            RealWorld::with_remote_files(key_vault.clone())
                .with_sockets(sockets.clone())
                .with_log(log),
        );

        Self {
            world,
            environment,
            key_vault,
            sockets,
            program,
            knows_installation: false,
        }
    }

    /// The configuration file: `named`, or `shoal.toml` in the current directory, or that of
    /// `SHOAL_CONFIG`, or else the installed one.
    fn file(&self, named: Option<&PathBuf>) -> Result<PathBuf, CliError> {
        let disk = self.world.disk();

        // `sudo -u` stays in a directory that the other user may not enter, and none of its files
        // is meant.
        let here = || {
            (!disk.is_absent(Path::new(FILE)) && disk.stamp(Path::new(".")).is_ok())
                .then(|| FILE.into())
        };

        let of_variable = || {
            self.environment
                .get("SHOAL_CONFIG")
                .filter(|path| !path.is_empty())
                .map(PathBuf::from)
        };

        let installed =
            || Some(PathBuf::from(installation::FILE)).filter(|file| self.is_installed(file));
        named
            .cloned()
            .or_else(here)
            .or_else(of_variable)
            .or_else(installed)
            .ok_or_else(|| CliError {
                exit: Exit::Failed,
                code: error::NO_FILE,
                message: if disk.is_absent(Path::new(FILE)) {
                    format!("{FILE} not found in the current directory")
                } else {
                    "cannot read the current directory".into()
                },
                help: Some("specify a configuration file, or try `shoal demo`".to_string()),
            })
    }

    /// Reads a configuration file with all files that it refers to.
    fn load(&self, path: &Path) -> config_reader::LoadResult {
        self.files(path).load(&*self.world)
    }

    fn files(&self, path: &Path) -> lifecycle::reload::ConfigFiles {
        self.key_vault.use_settings_of(path);
        let mut environment = self.environment.clone();
        if self.is_installed(path)
            && let Err(error) =
                installation::add_variables(&*self.world.disk(), Arc::make_mut(&mut environment))
        {
            ::cluster::log!(
                self.world.log(),
                Warn,
                Config,
                "cannot read {}: {error}",
                installation::VARIABLES_FILE
            );
        }

        lifecycle::reload::ConfigFiles {
            path: path.to_path_buf(),
            environment,
        }
    }

    /// Whether this is the configuration file of the node that systemd runs.
    fn is_installed(&self, file: &Path) -> bool {
        self.knows_installation && installation::has_file(&*self.world.disk(), file)
    }

    /// The command that starts the node of this file.
    fn start_command(&self, file: &Path) -> String {
        if self.is_installed(file) {
            "systemctl restart shoal".into()
        } else {
            format!("{} run -c {}", self.program, file.display())
        }
    }
}

impl CliError {
    /// Creates the error for an invalid configuration. It only counts the problems, which have been
    /// printed already.
    fn problems(problems: &[ConfigProblem]) -> Self {
        let message = format!(
            "invalid configuration: {}",
            ProblemCounts::from_problems(problems)
        );
        Self {
            exit: Exit::Errors,
            code: error::PROBLEMS,
            message,
            help: None,
        }
    }

    fn usage(message: impl Into<String>, help: impl Into<String>) -> Self {
        Self {
            exit: Exit::Usage,
            code: error::USAGE,
            message: message.into(),
            help: Some(help.into()),
        }
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.message.is_empty() {
            return Ok(());
        }

        writeln!(f, "shoal: {} {}", self.code, self.message)?;
        let help = self
            .help
            .as_deref()
            .map(|help| format!("{help}.  "))
            .unwrap_or_default();
        writeln!(f, "   help: {help}shoal error {}", self.code)
    }
}

impl From<io::Error> for CliError {
    /// Converts a failed write to the terminal. Not for other I/O errors, which have to name their
    /// file or address.
    fn from(error: io::Error) -> Self {
        // A closed pipe is no error: `head` closes it after the first lines.
        let gone = error.kind() == io::ErrorKind::BrokenPipe;
        let message = if gone {
            String::new()
        } else {
            format!("cannot write output: {error}")
        };

        Self {
            exit: Exit::Failed,
            code: error::OUTPUT,
            message,
            help: None,
        }
    }
}

impl From<StartError> for CliError {
    fn from(error: StartError) -> Self {
        let code = match error {
            StartError::InDocument { error, .. } => return Self::from(*error),
            StartError::Bind { .. } | StartError::AddressConflict { .. } => error::BIND,
            StartError::Tls { .. } => error::TLS,
            StartError::Auth { .. } => error::AUTH,
            StartError::Definitions { .. } => error::DEFINITIONS,
            StartError::Panic { .. } => error::PANIC,
            StartError::Cluster(_) => error::CLUSTER,
            StartError::Memory(_) => error::MEMORY,
        };

        Self {
            exit: Exit::Failed,
            code,
            message: error.to_string(),
            help: None,
        }
    }
}

/// Parses a duration argument, which is written as in a configuration file.
fn duration(text: &str) -> Result<Duration, String> {
    ::config::parse_duration(text).map_err(|error| error.to_string())
}

#[expect(
    clippy::disallowed_methods,
    reason = "the command has nothing else to do"
)]
fn pause(time: Duration) {
    std::thread::sleep(time);
}

fn block_on<T>(future: impl Future<Output = T>) -> Result<T, CliError> {
    Ok(tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(future))
}

#[cfg(test)]
mod tests;
