//! `shoal-sim`: runs whole nodes on a simulated network with a simulated clock, determined by a
//! seed.
//!
//! `shoal-sim smoke --seed 7` runs one seed and prints its trace. `sweep` runs many seeds, each
//! twice, and compares the traces. `meta` also checks that different seeds give different traces.
//! This is a separate binary, so that the shim which replaces the C library's clock is never part
//! of the product.
//!
//! `scenarios` has the runs and `faults` their link faults. `world` is the simulated environment of
//! a node, and `shim` replaces clock and entropy for all other code. `gossip_network` connects
//! gossip without nodes, `limit_cluster` limiters without nodes. `history` records a run,
//! `invariants` checks it, and `trace` is compared between runs.
//! `mistakes` checks that the invariants can fail. `fuzz` tests decoders and runs no nodes.

// Without the shim, which needs Linux, no scenario can be played.
#![cfg(any(target_os = "linux", not(test)))]

mod faults;
mod fuzz;
mod gossip_network;
mod history;
mod invariants;
mod limit_cluster;
mod mistakes;
mod rng;
mod scenarios;
mod shim;
mod sweep;
mod trace;
mod world;

use clap::{
    ArgMatches, Args, Command, FromArgMatches, Parser, Subcommand, builder::TypedValueParser,
};
use scenarios::{ClusterSize, DEFAULT_SIZE, RunResult, SCENES, Scenario, Scene, TrialOptions};
use std::{
    collections::HashMap,
    fmt,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    thread,
};
use sweep::SeedRange;

#[derive(Parser)]
#[command(
    name = "shoal-sim",
    about = "Runs shoal on a simulated network and clock, determined by a seed",
    max_term_width = 100
)]
struct Cli {
    #[command(subcommand)]
    command: SimCommand,
}

#[derive(Subcommand)]
enum SimCommand {
    /// Run one node, one service and a few callers
    Smoke(OneSeedArgs),
    /// Run one node with endpoints that crash, are slow, flap and are cut off, while actors are
    /// killed and stalled
    Upstreams(OneSeedArgs),
    /// Run a cluster in two or three regions with network partitions, crashes and restarts
    Cuts(OneSeedArgs),
    /// Run five nodes with half-used quotas, and restart one, two and all of them
    Quotas(OneSeedArgs),
    /// Run five nodes with a limit on requests at once, and kill one of them
    Concurrent(OneSeedArgs),
    /// Run three nodes with limits on the connections of tunnels, through a partition
    Tunnels(OneSeedArgs),
    /// Run three nodes with a queue, during power cuts, full disks and an outage of the service
    Queue(OneSeedArgs),
    /// Run three nodes that renew a certificate by ACME, through a cut and restarts
    Acme(OneSeedArgs),
    /// Run five nodes that count a known load, through a cut, restarts, new pods and a kill
    Usage(OneSeedArgs),
    /// Run nodes that are replaced or die, with broken links, connections in one direction and slow
    /// lines
    Churn(OneSeedArgs),
    /// Run three years with rotations, lock-outs and returning nodes, during kills and partitions
    Years(OneSeedArgs),
    /// Run imports, withdrawals and rotations of the pepper, during partitions, kills and restores
    Keys(OneSeedArgs),
    /// Run three to five nodes whose operators change documents during cuts and kills
    Documents(OneSeedArgs),
    /// Run three nodes with a change that crashes them, at load or five minutes later
    CrashingChange(OneSeedArgs),
    /// Run four to seven nodes with a cache, and purges during fetches, cuts and kills
    Cache(OneSeedArgs),
    /// Run ten nodes of a region with 1,000 misses at once, and kill or freeze one of them during a
    /// fetch
    Stampede(OneSeedArgs),
    /// Run one to three nodes whose routes have random features, with callers of all kinds and what
    /// operators do
    Mixed(OneSeedArgs),
    /// Run many members with gossip only, and measure convergence and traffic
    Membership(MembershipArgs),
    /// Run one or ten nodes in front of a service that is asked for three times its capacity, with
    /// and without faults
    Overload(OverloadArgs),
    /// Run one limit in clusters of all sizes, and print promised and measured values
    Limits(LimitsArgs),
    /// Run limits for simulated weeks, and print promised and measured values
    Weeks(OneSeedArgs),
    /// Run callers that are within their limit, and check that none is refused
    WithinLimit(OneSeedArgs),
    #[command(flatten)]
    Trial(TrialCommand),
    /// Run many seeds, each twice in separate processes, and compare the traces byte by byte
    Sweep(SweepArgs),
    /// Remove faults from a failing seed as long as it still fails
    Shrink(ShrinkArgs),
    /// Check that deliberate mistakes are found, in a build that has them
    Mistakes(MistakesArgs),
    /// Copy the source of this clone, and put the deliberate mistakes into the copy
    Plant(PlantArgs),
    /// Run a few seeds like a sweep, and check that different seeds differ
    Meta(MetaArgs),
    /// Fuzz everything that reads bytes from a peer
    Fuzz(FuzzArgs),
}

#[derive(Args)]
struct MistakesArgs {
    /// Only these mistakes of simulations/mistakes.toml
    names: Vec<String>,
}

#[derive(Args)]
struct PlantArgs {
    /// A new folder for the copy
    folder: PathBuf,
}

#[derive(Args)]
struct OneSeedArgs {
    #[arg(long)]
    seed: u64,
    /// Indexes of faults to leave out
    #[arg(long, value_name = "N,…", value_delimiter = ',')]
    without: Vec<usize>,
    /// File for the trace; `-` is standard output
    #[arg(long, value_name = "FILE", default_value = "-")]
    trace: PathBuf,
}

#[derive(Args)]
struct MembershipArgs {
    #[command(flatten)]
    one: OneSeedArgs,
    #[arg(long, default_value_t = DEFAULT_SIZE.nodes, value_parser = clap::value_parser!(u16).range(2..=5_000))]
    nodes: u16,
    #[arg(long, default_value_t = DEFAULT_SIZE.regions, value_parser = clap::value_parser!(u8).range(1..=16))]
    regions: u8,
}

#[derive(Args)]
struct OverloadArgs {
    #[command(flatten)]
    one: OneSeedArgs,
    /// Run this many nodes, whatever the seed has
    #[arg(long, value_parser = clap::value_parser!(u8).range(2..=100))]
    nodes: Option<u8>,
}

#[derive(Args)]
struct LimitsArgs {
    #[command(flatten)]
    one: OneSeedArgs,
    /// Run only an overload, in a cluster with this many nodes
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    nodes: Option<u16>,
    #[arg(long, requires = "nodes", default_value_t = DEFAULT_SIZE.regions, value_parser = clap::value_parser!(u8).range(1..=16))]
    regions: u8,
}

/// A scene that runs on an operator's configuration.
struct TrialCommand {
    scene: &'static Scene,
    args: TrialArgs,
}

#[derive(Args)]
struct TrialArgs {
    /// Directory of documents to run
    #[arg(value_name = "DIR")]
    documents: Option<PathBuf>,
    /// Configuration to run, or with a directory the file of a node; the default is an example
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    file: Option<PathBuf>,
    /// Determines all random choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Nodes in each region
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=4))]
    nodes: u8,
    /// File for the picture; the list of events is written beside it [default: SCENE-SEED.svg]
    #[arg(long, value_name = "FILE")]
    picture: Option<PathBuf>,
    /// File for the trace; `-` is standard output, which then has no summary
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Indexes of faults to leave out
    #[arg(long, value_name = "N,…", value_delimiter = ',')]
    without: Vec<usize>,
}

impl FromArgMatches for TrialCommand {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let found = matches.subcommand().and_then(|(name, matches)| {
            Some((SCENES.iter().find(|scene| scene.name == name)?, matches))
        });
        let (scene, matches) =
            found.ok_or_else(|| clap::Error::new(clap::error::ErrorKind::InvalidSubcommand))?;
        Ok(Self {
            scene,
            args: TrialArgs::from_arg_matches(matches)?,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Subcommand for TrialCommand {
    fn augment_subcommands(command: Command) -> Command {
        let with = |command: Command, scene: &Scene| {
            command.subcommand(TrialArgs::augment_args(
                Command::new(scene.name).about(scene.about),
            ))
        };
        SCENES.iter().fold(command, with)
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        SCENES.iter().any(|scene| scene.name == name)
    }
}

fn scenario() -> impl TypedValueParser<Value = Scenario> {
    let names = clap::builder::PossibleValuesParser::new(Scenario::all().map(Scenario::name));
    names.map(|name| {
        Scenario::all()
            .find(|scenario| scenario.name() == name)
            .expect("no other values are possible")
    })
}

#[derive(Args)]
struct SweepArgs {
    #[arg(value_parser = scenario(), default_value = "smoke")]
    scenario: Scenario,
    /// First and last seed
    #[arg(long, value_name = "FIRST..LAST", default_value = "1..50")]
    seeds: SeedRange,
    /// Run each seed once: twice as fast, but determinism is not checked
    #[arg(long)]
    once: bool,
}

#[derive(Args)]
struct ShrinkArgs {
    #[arg(value_parser = scenario())]
    scenario: Scenario,
    #[arg(long)]
    seed: u64,
}

#[derive(Args)]
struct MetaArgs {
    #[arg(value_parser = scenario(), default_value = "smoke")]
    scenario: Scenario,
    /// First and last seed
    #[arg(long, value_name = "FIRST..LAST", default_value = "1..3")]
    seeds: SeedRange,
}

#[derive(Args)]
struct FuzzArgs {
    /// Target to fuzz; the default is all, one after the other
    target: Option<fuzz::TargetName>,
    /// CPU time for each target
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// End each target after this many inputs, which are the same for the same seed
    #[arg(long)]
    runs: Option<u64>,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Read only this input, in hexadecimal digits; `-` is standard input
    #[arg(long, value_name = "HEX", requires = "target", conflicts_with_all = ["seconds", "runs", "seed"])]
    input: Option<String>,
}

/// Why the simulator fails. The exit code is 1, except for `File`.
pub(crate) enum SimError {
    /// An invariant was broken, or two runs of a seed differ.
    Broken(String),
    /// The configuration cannot be used. The exit code is 3, as in all commands that read
    /// configurations.
    File(String),
    /// Input or output failed, or a process could not be started.
    Io(io::Error),
    /// The linker has not installed the shim.
    Shim(&'static str),
}

impl From<io::Error> for SimError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl fmt::Display for SimError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broken(what) | Self::File(what) => f.write_str(what),
            Self::Io(error) => error.fmt(f),
            Self::Shim(why) => write!(f, "runs would not be deterministic: {why}"),
        }
    }
}

fn main() -> ExitCode {
    let done = match Cli::parse().command {
        SimCommand::Smoke(one) => run_scenario(&one, Scenario::Smoke),
        SimCommand::Upstreams(one) => run_scenario(&one, Scenario::Upstreams),
        SimCommand::Cuts(one) => run_scenario(&one, Scenario::Cuts),
        SimCommand::Quotas(one) => {
            let without = one.without.clone();
            run_and_print(&one, move |seed| scenarios::quotas(seed, &without))
        }
        SimCommand::Queue(one) => run_and_print(&one, scenarios::queue),
        SimCommand::Acme(one) => run_and_print(&one, scenarios::acme),
        SimCommand::Usage(one) => run_and_print(&one, scenarios::usage),
        SimCommand::Churn(one) => run_and_print(&one, scenarios::churn),
        SimCommand::Years(one) => run_and_print(&one, scenarios::years),
        SimCommand::Keys(one) => run_and_print(&one, scenarios::keys),
        SimCommand::Concurrent(one) => run_and_print(&one, scenarios::concurrent),
        SimCommand::Tunnels(one) => run_and_print(&one, scenarios::tunnels),
        SimCommand::Documents(one) => {
            let without = one.without.clone();
            run_and_print(&one, move |seed| scenarios::documents(seed, &without))
        }
        SimCommand::CrashingChange(one) => run_and_print(&one, scenarios::crashing_change),
        SimCommand::Cache(one) => {
            let without = one.without.clone();
            run_and_print(&one, move |seed| scenarios::cache(seed, &without))
        }
        SimCommand::Mixed(one) => {
            let without = one.without.clone();
            run_and_print(&one, move |seed| scenarios::mixed(seed, &without))
        }
        SimCommand::Stampede(one) => run_and_print(&one, scenarios::stampede),
        SimCommand::Trial(trial) => run_trial(trial),
        SimCommand::Limits(LimitsArgs {
            one,
            nodes,
            regions,
        }) => run_and_print(&one, move |seed| {
            scenarios::limits(seed, nodes.map(|nodes| ClusterSize { nodes, regions }))
        }),
        SimCommand::Overload(OverloadArgs { one, nodes }) => run_and_print(&one, move |seed| {
            scenarios::overload(seed, nodes.map(usize::from))
        }),
        SimCommand::Weeks(one) => run_and_print(&one, scenarios::weeks),
        SimCommand::WithinLimit(one) => run_and_print(&one, scenarios::within_limit),
        SimCommand::Membership(MembershipArgs {
            one,
            nodes,
            regions,
        }) => run_and_print(&one, move |seed| {
            scenarios::membership(seed, ClusterSize { nodes, regions })
        }),
        SimCommand::Sweep(many) => sweep::sweep(many.scenario, &many.seeds, many.once),
        SimCommand::Shrink(shrink) => sweep::shrink(shrink.scenario, shrink.seed),
        SimCommand::Mistakes(chosen) => mistakes::mistakes(&chosen.names),
        SimCommand::Plant(copy) => mistakes::plant(&copy.folder),
        SimCommand::Meta(few) => sweep::meta(few.scenario, &few.seeds),
        SimCommand::Fuzz(FuzzArgs {
            target: Some(target),
            input: Some(input),
            ..
        }) => fuzz::read_one(target, &input),
        SimCommand::Fuzz(FuzzArgs {
            target,
            seconds,
            runs,
            seed,
            ..
        }) => fuzz::fuzz(&fuzz::FuzzOptions {
            target,
            seconds,
            runs,
            seed,
        }),
    };

    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // If standard error is closed, the text is lost.
            let _ = writeln!(io::stderr(), "shoal-sim: {failure}");
            if matches!(failure, SimError::File(_)) {
                ExitCode::from(3)
            } else {
                ExitCode::FAILURE
            }
        }
    }
}

fn run_scenario(one: &OneSeedArgs, scenario: Scenario) -> Result<(), SimError> {
    let without = one.without.clone();
    run_and_print(one, move |seed| scenario.run(seed, &without))
}

fn run_and_print(
    one: &OneSeedArgs,
    scenario: impl FnOnce(u64) -> RunResult + Send + 'static,
) -> Result<(), SimError> {
    let run_result = run_with_seed(one.seed, scenario)?;
    let mut out = io::stdout().lock();
    if one.trace.as_os_str() != "-" {
        write(&one.trace, &run_result.trace)?;
        return print_result(&mut out, one.seed, &run_result);
    }

    out.write_all(run_result.trace.as_bytes())?;
    print_result(&mut out, one.seed, &run_result)
}

/// Runs an operator's configuration, prints a summary, and writes the picture and the events.
fn run_trial(TrialCommand { scene, args }: TrialCommand) -> Result<(), SimError> {
    let options = TrialOptions::read(
        scene,
        (args.documents.as_deref(), args.file.as_deref()),
        environment(),
        args.nodes.into(),
        args.without,
    );
    let options = options.map_err(SimError::File)?;
    let (run_result, report) =
        run_with_seed(args.seed, move |seed| scenarios::run_trial(seed, options))?;

    let mut out = io::stdout().lock();
    if args
        .trace
        .as_ref()
        .is_some_and(|trace| trace.as_os_str() == "-")
    {
        out.write_all(run_result.trace.as_bytes())?;
        return print_result(&mut out, args.seed, &run_result);
    }

    if let Some(trace) = &args.trace {
        write(trace, &run_result.trace)?;
    }

    let beside = args.trace.map(|trace| trace.with_extension("svg"));
    let picture = args
        .picture
        .or(beside)
        .unwrap_or_else(|| format!("{}-{}.svg", scene.name, args.seed).into());
    write!(out, "{}", report.summary)?;
    write(&picture, &report.picture)?;

    let events = picture.with_extension("events.txt");
    write(&events, &report.events)?;
    writeln!(
        out,
        "picture   {}, and every event in {}",
        picture.display(),
        events.display()
    )?;

    let broken = run_result.violations.len();
    if broken == 0 {
        Ok(())
    } else {
        Err(SimError::Broken(format!("{broken} promises were broken")))
    }
}

/// Environment variables that are valid UTF-8.
fn environment() -> HashMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

fn write(path: &Path, text: &str) -> Result<(), SimError> {
    let with_path = |error: io::Error| {
        io::Error::new(
            error.kind(),
            format!("{} cannot be written: {error}", path.display()),
        )
    };

    Ok(std::fs::File::create(path)
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(with_path)?)
}

/// Runs a scenario on its own thread with the seed's clock and entropy.
fn run_with_seed<T: Send + 'static>(
    seed: u64,
    scenario: impl FnOnce(u64) -> T + Send + 'static,
) -> Result<T, SimError> {
    shim::prove().map_err(SimError::Shim)?;
    Ok(run_on_new_thread(seed, move || scenario(seed)))
}

fn print_result(out: &mut impl Write, seed: u64, run_result: &RunResult) -> Result<(), SimError> {
    let RunResult {
        trace,
        hash,
        summary,
        violations,
        lasted,
    } = run_result;
    for violation in violations {
        writeln!(out, "{violation}")?;
    }

    writeln!(
        out,
        "hash {hash:016x}, {} lines, {:.1} s; answers {summary}",
        trace.lines().count(),
        lasted.as_secs_f64()
    )?;

    if violations.is_empty() {
        Ok(())
    } else {
        Err(SimError::Broken(format!(
            "seed {seed} breaks {} invariants",
            violations.len()
        )))
    }
}

/// Name of the thread that runs the simulation.
pub(crate) const SIMULATION: &str = "simulation";

/// Runs `work` on a new thread with the seed's entropy and clock.
pub(crate) fn run_on_new_thread<T: Send + 'static>(
    seed: u64,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    // hyper inside turmoil inside tokio needs a deep stack in unoptimised builds.
    let thread = thread::Builder::new()
        .name(SIMULATION.to_owned())
        .stack_size(8 << 20)
        .spawn(move || {
            shim::enable_on_thread(seed);
            work()
        });
    let finished = thread.expect("a new process can start a thread").join();
    finished.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
