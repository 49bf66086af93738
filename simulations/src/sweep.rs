//! Runs many seeds, each twice in separate processes, and compares the outputs byte by byte.
//!
//! Separate processes are needed because statics of the standard library and of dependencies would
//! carry state from one seed to the next.

use crate::{
    SimError,
    scenarios::{Coverage, Scenario},
    trace::{PLAN, PLANNED},
};
use cluster::lock;
use std::{
    collections::{BTreeMap, HashMap},
    io::{self, Write},
    num::NonZero,
    ops::RangeInclusive,
    process::{Child, Command, Stdio},
    sync::{Mutex, PoisonError},
    thread,
    time::Instant,
};

/// An inclusive range of seeds: `7`, or `1..50`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SeedRange(RangeInclusive<u64>);

impl std::str::FromStr for SeedRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| {
            text.parse()
                .map_err(|_| format!("{text:?} is not a number; write 7, or 1..50 for fifty seeds"))
        };

        let (first, last) = match text.split_once("..") {
            Some((first, last)) => (number(first)?, number(last.trim_start_matches('='))?),
            None => (number(text)?, number(text)?),
        };

        if first > last {
            return Err(format!("there is no seed between {first} and {last}"));
        }

        Ok(Self(first..=last))
    }
}

/// Runs all seeds in parallel on all processors. Fails if one breaks an invariant or, without
/// `once`, if its two runs differ.
pub(crate) fn sweep(scenario: Scenario, seeds: &SeedRange, once: bool) -> Result<(), SimError> {
    run_seeds(scenario, seeds, once).map(|_| ())
}

/// Like `sweep`, but returns the hash of each trace by its seed.
#[expect(
    clippy::disallowed_methods,
    reason = "measures the real duration of a sweep"
)]
fn run_seeds(
    scenario: Scenario,
    seeds: &SeedRange,
    once: bool,
) -> Result<BTreeMap<u64, String>, SimError> {
    let begun = Instant::now();
    let next = Mutex::new(seeds.0.clone());
    let found = Mutex::new(Vec::new());
    let coverage = matches!(scenario, Scenario::Mixed).then(Mutex::<Coverage>::default);
    let workers = thread::available_parallelism().map_or(1, NonZero::get);

    let work = || -> Result<(), SimError> {
        loop {
            let seed = lock(&next).next();
            let Some(seed) = seed else { return Ok(()) };
            let result = run_seed(scenario, seed, once, coverage.as_ref())?;
            let mut found = lock(&found);
            writeln!(
                io::stdout(),
                "[{}/{}] {result}",
                found.len() + 1,
                seeds.count()
            )?;
            found.push(result);
        }
    };

    thread::scope(|scope| {
        let working: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        working.into_iter().try_for_each(|worker| {
            worker
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })?;

    let mut found = found.into_inner().unwrap_or_else(PoisonError::into_inner);
    found.sort_by_key(|result| result.seed);
    let hours = found.iter().map(SeedResult::simulated).sum::<f64>() / 3_600.0;
    writeln!(
        io::stdout(),
        "{} seeds of {scenario}, {hours:.2} h simulated in {:.0} s",
        seeds.count(),
        begun.elapsed().as_secs_f64()
    )?;

    let (covered, is_covered) =
        coverage.map_or((String::new(), true), |coverage| lock(&coverage).report());
    write!(io::stdout(), "{covered}")?;

    let replays: Vec<String> = found
        .iter()
        .filter(|result| !result.passed())
        .map(|result| format!("  {}", replay(scenario, result.seed)))
        .collect();
    if replays.is_empty() && !is_covered {
        return Err(SimError::Broken(
            "the seeds have not covered all combinations, or a known failure is gone and still \
             listed"
                .into(),
        ));
    }

    if replays.is_empty() {
        return Ok(found
            .iter()
            .map(|result| (result.seed, result.hash().to_owned()))
            .collect());
    }

    Err(SimError::Broken(format!(
        "{} of {} seeds failed; to replay them:\n{}",
        replays.len(),
        seeds.count(),
        replays.join("\n")
    )))
}

/// Removes one fault after the other, as long as the same invariant is still broken.
pub(crate) fn shrink(scenario: Scenario, seed: u64) -> Result<(), SimError> {
    let run_seeds = |without: &[usize]| -> Result<String, SimError> {
        Ok(
            String::from_utf8_lossy(&start(scenario, seed, without)?.wait_with_output()?.stdout)
                .into_owned(),
        )
    };

    let mut smallest = run_seeds(&[])?;
    let Some(first) = smallest
        .lines()
        .find(|line| line.starts_with("invariant "))
        .map(str::to_owned)
    else {
        return Err(SimError::Broken(format!(
            "seed {seed} of {scenario} breaks nothing, so there is nothing to make smaller"
        )));
    };

    // The promises of `mixed` can be broken in several ways, each of which has its symptom before
    // the evidence.
    let same: String = match first
        .split_once(": at ")
        .filter(|_| matches!(scenario, Scenario::Mixed))
    {
        Some((with_symptom, _)) => format!("{with_symptom}:"),
        None => first.split_inclusive(' ').take(2).collect(),
    };

    let planned = smallest
        .lines()
        .find_map(|line| line.split_once(PLANNED)?.1.parse().ok())
        .unwrap_or(0);
    let mut out = io::stdout().lock();
    let mut without = Vec::new();
    writeln!(out, "{first}")?;

    for fault in 0..planned {
        without.push(fault);
        let output = run_seeds(&without)?;
        if output.lines().any(|line| line.starts_with(&same)) {
            writeln!(out, "fails without fault {fault}, too")?;
            smallest = output;
        } else {
            without.pop();
        }
    }

    let numbers: Vec<String> = without.iter().map(usize::to_string).collect();
    writeln!(out, "\nwhat is left of the plan:")?;
    let described = format!(" {PLAN:<8} ");
    for line in smallest.lines() {
        match line.split_once(&described) {
            Some((_, text)) => writeln!(out, "{text}")?,
            None if line.contains(" network ") || line.starts_with(&same) => {
                writeln!(out, "{line}")?
            }
            None => {}
        }
    }

    let rest = if numbers.is_empty() {
        String::new()
    } else {
        format!(" --without {}", numbers.join(","))
    };
    writeln!(out, "\n{}{rest}", replay(scenario, seed))?;

    Ok(())
}

/// Sweeps a few seeds, and checks that no two of them have the same trace.
pub(crate) fn meta(scenario: Scenario, seeds: &SeedRange) -> Result<(), SimError> {
    let hashes = run_seeds(scenario, seeds, false)?;
    let mut known: HashMap<&str, u64> = HashMap::new();
    for (seed, hash) in &hashes {
        if let Some(other) = known.insert(hash, *seed) {
            return Err(SimError::Broken(format!(
                "seeds {other} and {seed} leave the same trace: the seed decides nothing"
            )));
        }
    }

    writeln!(
        io::stdout(),
        "the traces of {} seeds all differ",
        seeds.count()
    )?;

    Ok(())
}

impl SeedRange {
    fn count(&self) -> u64 {
        self.0.end() - self.0.start() + 1
    }
}

struct SeedResult {
    scenario: Scenario,
    seed: u64,
    last_line: String,
    broken: Vec<String>,
    difference: Option<TraceDifference>,
}

impl SeedResult {
    fn passed(&self) -> bool {
        self.broken.is_empty() && self.difference.is_none()
    }

    /// The hash of the whole trace, from the last line.
    fn hash(&self) -> &str {
        self.last_line.split(',').next().unwrap_or_default()
    }

    /// Simulated seconds, from the last line.
    fn simulated(&self) -> f64 {
        let seconds = self
            .last_line
            .split(", ")
            .find_map(|part| part.split_once(" s;")?.0.parse().ok());
        seconds.unwrap_or_default()
    }
}

impl std::fmt::Display for SeedResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {:>6}: {}", self.scenario, self.seed, self.last_line)?;
        for line in &self.broken {
            write!(f, "\n  {line}")?;
        }

        if let Some(difference) = &self.difference {
            write!(
                f,
                "\n  the same seed gave two traces; they part at line {}:",
                difference.line
            )?;
            write!(f, "\n    {}\n    {}", difference.one, difference.other)?;
        }

        Ok(())
    }
}

/// A run that broke an invariant, with the line that says so.
pub(crate) struct BrokenRun {
    pub(crate) scenario: &'static str,
    pub(crate) seed: u64,
    pub(crate) line: String,
}

/// Runs a seed with a deliberate mistake.
pub(crate) fn run_with_mistake(
    scenario: &'static str,
    seed: u64,
    mistake: &str,
) -> Result<Option<BrokenRun>, SimError> {
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args([scenario, "--seed", &seed.to_string(), "--trace", "-"])
        .env("SHOAL_PLANTED", mistake);

    let output = command
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text
        .lines()
        .find(|line| line.starts_with("invariant "))
        .map(str::to_owned);

    // A run that ends without a result counts as a finding, too.
    let line = line
        .or_else(|| (!output.status.success()).then(|| format!("run broken: {}", output.status)));
    Ok(line.map(|line| BrokenRun {
        scenario,
        seed,
        line,
    }))
}

fn run_seed(
    scenario: Scenario,
    seed: u64,
    once: bool,
    coverage: Option<&Mutex<Coverage>>,
) -> Result<SeedResult, SimError> {
    // The two runs use different directories at the same time: neither the directory nor the load
    // may matter.
    let (one, other) = thread::scope(|scope| {
        let elsewhere = || {
            command(scenario, seed, &[])?
                .current_dir(std::env::temp_dir())
                .output()
        };

        let other = (!once).then(|| scope.spawn(elsewhere));
        let one = start(scenario, seed, &[])?.wait_with_output()?;
        let other = other
            .map(|other| {
                other
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
            .transpose()?;
        Ok::<_, io::Error>((one, other))
    })?;
    let text = String::from_utf8_lossy(&one.stdout);
    if let Some(coverage) = coverage {
        lock(coverage).add(&text);
    }

    let mut broken: Vec<String> = text
        .lines()
        .filter(|line| line.starts_with("invariant "))
        .map(str::to_owned)
        .collect();
    if !one.status.success() && broken.is_empty() {
        broken.push(format!(
            "{}: {}",
            one.status,
            String::from_utf8_lossy(&one.stderr).trim()
        ));
    }

    Ok(SeedResult {
        scenario,
        seed,
        last_line: text.lines().last().unwrap_or_default().to_owned(),
        broken,
        difference: other.and_then(|other| TraceDifference::between(&one.stdout, &other.stdout)),
    })
}

fn start(scenario: Scenario, seed: u64, without: &[usize]) -> io::Result<Child> {
    command(scenario, seed, without)?.spawn()
}

fn command(scenario: Scenario, seed: u64, without: &[usize]) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args([scenario.name(), "--seed", &seed.to_string(), "--trace", "-"]);
    if !without.is_empty() {
        let numbers: Vec<String> = without.iter().map(usize::to_string).collect();
        command.args(["--without", &numbers.join(",")]);
    }

    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    Ok(command)
}

fn replay(scenario: Scenario, seed: u64) -> String {
    format!("cargo sim {scenario} --seed {seed}")
}

/// The first difference between two traces.
#[derive(PartialEq, Eq, Debug)]
struct TraceDifference {
    /// Line number, from one.
    line: usize,
    one: String,
    other: String,
}

impl TraceDifference {
    fn between(one: &[u8], other: &[u8]) -> Option<Self> {
        if one == other {
            return None;
        }

        let mut ones = one.split(|byte| *byte == b'\n');
        let mut others = other.split(|byte| *byte == b'\n');
        for line in 1.. {
            let pair = (ones.next(), others.next());
            if pair.0 != pair.1 || pair == (None, None) {
                let text = |line: Option<&[u8]>| {
                    line.map_or("(it has ended)".to_owned(), |line| {
                        String::from_utf8_lossy(line).into_owned()
                    })
                };

                return Some(Self {
                    line,
                    one: text(pair.0),
                    other: text(pair.1),
                });
            }
        }

        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_written_as_one_number_or_as_first_and_last() {
        for (text, seeds) in [
            ("7", Some(7..=7)),
            ("1..50", Some(1..=50)),
            ("1..=50", Some(1..=50)),
            ("5..4", None),
            ("x", None),
            ("1..", None),
        ] {
            assert_eq!(text.parse().ok(), seeds.map(SeedRange), "{text}");
        }
    }

    #[test]
    fn the_first_line_that_differs_is_named() {
        for (one, other, line) in [
            ("a\nb\n", "a\nb\n", None),
            ("a\nb\n", "a\nc\n", Some(2)),
            ("a\n", "a\nb\n", Some(2)),
            ("", "a", Some(1)),
        ] {
            assert_eq!(
                TraceDifference::between(one.as_bytes(), other.as_bytes())
                    .map(|difference| difference.line),
                line,
                "{one:?} {other:?}"
            );
        }
    }
}
