//! A fuzzer for everything that reads bytes from a peer.
//!
//! Each [target](targets) starts with valid inputs, which a seed mutates (`mutation`). The target
//! reads each input as a node would, and checks that nothing panics, that memory stays below four
//! times the input plus 64 KiB, that reading is fast, and that a decoded value encodes to something
//! that decodes to the same value. An input that breaks a check is reduced (`smallest`) and printed
//! with the command that repeats it.
//!
//! Inputs that are accepted, or that reach new code in an instrumented build (`coverage`), are
//! mutated further.

mod coverage;
mod meter;
mod mutation;
mod smallest;
mod structure;
mod targets;

pub(crate) use targets::TargetName;

use crate::{SimError, rng::SeededRng, run_on_new_thread, shim};
use cluster::lock;
use coverage::CoverageMap;
use mutation::Mutator;
use std::{
    cell::Cell,
    io::{self, Read, Write},
    panic::{self, AssertUnwindSafe},
    process,
    sync::{
        Mutex, MutexGuard,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};
use targets::{FuzzTarget, ReadResult, TargetReader};

/// Memory that reading an input may take: this factor of its length, plus this many bytes.
const MEMORY_FACTOR: usize = 4;
const MEMORY_EXTRA: usize = 64 << 10;

/// CPU time for one input. Unoptimised builds take some tens of milliseconds for the longest
/// inputs.
const CPU_TIME_MAX: Duration = Duration::from_secs(1);

/// CPU time for reducing one input.
const REDUCTION_TIME_MAX: Duration = Duration::from_secs(30);

/// Wall-clock time after which an input counts as endless.
const ENDLESS_AFTER: Duration = Duration::from_secs(60);

/// Most inputs that are kept for further mutation.
const CORPUS_MAX: usize = 4_096;

/// Length in bytes that most inputs do not exceed.
const SHORT_LENGTH: usize = 4_096;

/// Longest input, in hexadecimal digits, that is printed as part of a command.
const COMMAND_MAX: usize = 2_048;

/// Options of the command `fuzz`.
pub(crate) struct FuzzOptions {
    /// All targets if `None`.
    pub(crate) target: Option<TargetName>,
    /// CPU time for each target, so that a busy machine does not shorten the run.
    pub(crate) seconds: u64,
    pub(crate) runs: Option<u64>,
    pub(crate) seed: u64,
}

/// Fuzzes the chosen targets. Fails if any check was broken.
pub(crate) fn fuzz(options: &FuzzOptions) -> Result<(), SimError> {
    shim::prove().map_err(SimError::Shim)?;
    let chosen: Vec<&'static FuzzTarget> = targets::ALL
        .iter()
        .filter(|target| options.target.is_none_or(|name| name.is(target)))
        .collect();

    let mut broken = Vec::new();
    for target in chosen {
        if !fuzz_target(target, options)? {
            broken.push(target.name);
        }
    }

    if broken.is_empty() {
        Ok(())
    } else {
        Err(SimError::Broken(format!(
            "something was found in {}",
            broken.join(", ")
        )))
    }
}

/// Reads one input and prints the result. The input is hexadecimal digits, or `-` for standard
/// input.
pub(crate) fn read_one(name: TargetName, hex: &str) -> Result<(), SimError> {
    shim::prove().map_err(SimError::Shim)?;
    let mut digits = hex.to_owned();
    if hex == "-" {
        digits.clear();
        io::stdin().read_to_string(&mut digits)?;
    }

    let input = hex::decode(digits.trim()).map_err(|_| {
        SimError::Broken("the input must be pairs of hexadecimal digits".to_owned())
    })?;
    let target = name.target();
    let verdict = run_on_new_thread(0, move || {
        catch_panic_messages();
        TargetRun::new(target).read(&input)
    });
    let mut out = io::stdout().lock();

    match verdict {
        Ok(accepted) => writeln!(
            out,
            "{}: {}",
            target.name,
            if accepted { "taken" } else { "refused" }
        )
        .map_err(SimError::Io),
        Err(why) => Err(SimError::Broken(format!("{}: {why}", target.name))),
    }
}

/// Statistics of one target.
#[derive(Default)]
struct FuzzStatistics {
    /// CPU time.
    lasted: Duration,
    inputs: u64,
    accepted: u64,
    corpus: usize,
    blocks_reached: usize,
    slowest: Duration,
    most: usize,
    found: Option<(String, Vec<u8>)>,
}

/// Fuzzes one target. Returns whether all checks held.
fn fuzz_target(target: &'static FuzzTarget, options: &FuzzOptions) -> Result<bool, SimError> {
    let (stop_watcher, stopped) = mpsc::channel();
    let watcher = thread::Builder::new()
        .name("watch".to_owned())
        .spawn(move || watch(&stopped))?;

    let seed = options.seed;
    let runs = options.runs;
    let limit = Duration::from_secs(options.seconds);
    let statistics = run_on_new_thread(SeededRng::named(seed, target.name).draw(), move || {
        catch_panic_messages();
        run(target, seed, runs, limit)
    });
    drop(stop_watcher);

    // The watcher has no result: if it finds an endless input, it ends the process.
    let _ = watcher.join();

    let mut out = io::stdout().lock();
    let FuzzStatistics {
        lasted,
        inputs,
        accepted,
        corpus,
        blocks_reached,
        slowest,
        most,
        found,
    } = statistics;

    let seen = if blocks_reached > 0 {
        format!(", {blocks_reached} places")
    } else {
        String::new()
    };

    writeln!(
        out,
        "{:<14} {inputs:>9} inputs in {:>6.1} s, {accepted:>9} taken, {corpus:>4} kept{seen}; \
         slowest {:.1} ms, most held {} KiB",
        target.name,
        lasted.as_secs_f64(),
        slowest.as_secs_f64() * 1e3,
        most.div_ceil(1_024),
    )?;

    match found {
        None => Ok(true),
        Some((why, input)) => {
            out.write_all(describe_finding(target, &why, &input).as_bytes())?;
            Ok(false)
        }
    }
}

fn run(
    target: &'static FuzzTarget,
    seed: u64,
    runs: Option<u64>,
    limit: Duration,
) -> FuzzStatistics {
    let begun = shim::spent();
    let mut rng = SeededRng::named(seed, target.name);
    let mut target_run = TargetRun::new(target);
    let mut corpus = target_run.reader.seeds.clone();
    let mut statistics = FuzzStatistics::default();
    let mut map = CoverageMap::default();

    for seed in corpus.clone() {
        let verdict = statistics.count(&mut target_run, &seed);
        map.grows();
        let why = match verdict {
            Ok(true) => continue,
            Ok(false) => "a valid input is refused".to_owned(),
            Err(why) => why,
        };

        statistics.found = Some((why, seed));
        return statistics;
    }

    while runs.is_none_or(|runs| statistics.inputs < runs) {
        statistics.lasted = shim::spent().saturating_sub(begun);
        if statistics.lasted >= limit {
            break;
        }

        // The inputs that were kept last have been mutated least.
        let newest = rng.one_in(3);
        let from = if newest {
            corpus.len().saturating_sub(16)
        } else {
            0
        };

        let at = rng.between(from as u64..=corpus.len() as u64 - 1) as usize;
        let FuzzTarget {
            structure,
            dictionary,
            ..
        } = *target;

        // Long inputs are slow, and short ones reach most of the same code.
        let length_max = if rng.one_in(32) {
            target.length_max
        } else {
            target.length_max.min(SHORT_LENGTH)
        };

        let input = Mutator {
            rng: &mut rng,
            structure,
            dictionary,
            length_max,
            others: &corpus,
        }
        .mutate(&corpus[at]);

        let verdict = statistics.count(&mut target_run, &input);
        match verdict {
            Ok(accepted) => {
                // Without coverage data, small accepted inputs are the best starting points.
                let without_coverage = map.blocks_reached() == 0 && accepted && rng.one_in(64);
                if (map.grows() || without_coverage)
                    && (input.len() <= SHORT_LENGTH || rng.one_in(16))
                {
                    if corpus.len() < CORPUS_MAX {
                        corpus.push(input);
                    } else {
                        let at = rng
                            .between(target_run.reader.seeds.len() as u64..=corpus.len() as u64 - 1)
                            as usize;
                        corpus[at] = input;
                    }
                }
            }
            Err(why) => {
                let until = shim::spent() + REDUCTION_TIME_MAX;
                statistics.found = Some(smallest::shrink(input, why, |input| {
                    if shim::spent() < until {
                        target_run.read(input).err()
                    } else {
                        None
                    }
                }));

                break;
            }
        }
    }

    (statistics.corpus, statistics.blocks_reached) = (corpus.len(), map.blocks_reached());
    statistics
}

/// A target with its reader, and the cost of the last input.
struct TargetRun {
    target: &'static FuzzTarget,
    reader: TargetReader,
    took: Duration,
    held: usize,
}

impl TargetRun {
    fn new(target: &'static FuzzTarget) -> Self {
        current().target = Some(target);
        Self {
            target,
            reader: (target.open)(),
            took: Duration::ZERO,
            held: 0,
        }
    }

    /// Whether the target accepted the input. An error names the broken check.
    fn read(&mut self, input: &[u8]) -> ReadResult {
        {
            let mut current = current();
            current.input.clear();
            current.input.extend(input);
            current.number += 1;
        }

        let first = self.once(input)?;
        if self.took > CPU_TIME_MAX {
            let before = self.took;
            self.once(input)?;
            if self.took.min(before) > CPU_TIME_MAX {
                return Err(format!("it takes {} ms", self.took.min(before).as_millis()));
            }
        }

        Ok(first)
    }

    fn once(&mut self, input: &[u8]) -> ReadResult {
        meter::take_peak();
        PANIC_MESSAGE.take();
        coverage::reset();
        let before = shim::spent();
        IS_READING.set(true);

        let verdict = panic::catch_unwind(AssertUnwindSafe(|| (self.reader.read)(input)));
        IS_READING.set(false);
        self.took = shim::spent().saturating_sub(before);
        self.held = meter::take_peak();
        if let Some(panic) = PANIC_MESSAGE.take() {
            // A panic may have left the reader in an inconsistent state.
            self.reader = (self.target.open)();
            return Err(panic);
        }

        let accepted = verdict.unwrap_or_else(|_| Err("it unwinds".to_owned()))?;
        let holds_max = MEMORY_FACTOR * input.len() + MEMORY_EXTRA + self.target.extra_memory;
        if self.held > holds_max {
            return Err(format!(
                "it holds {} bytes where {holds_max} are allowed",
                self.held
            ));
        }

        Ok(accepted)
    }
}

impl FuzzStatistics {
    fn count(&mut self, target_run: &mut TargetRun, input: &[u8]) -> ReadResult {
        let verdict = target_run.read(input);
        self.inputs += 1;
        self.accepted += u64::from(verdict == Ok(true));
        self.slowest = self.slowest.max(target_run.took);
        self.most = self.most.max(target_run.held);
        verdict
    }
}

/// Ends the process if one input never ends. Time in which the whole process was stopped does not
/// count.
#[expect(
    clippy::disallowed_methods,
    reason = "the watcher needs real time to notice an endless input"
)]
fn watch(stop_watcher: &mpsc::Receiver<()>) {
    const TICK: Duration = Duration::from_millis(20);

    let mut last = 0;
    let mut looked = Instant::now();
    let mut stuck = Duration::ZERO;
    while stop_watcher.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
        let now = Instant::now();
        let number = current().number;
        stuck = if number == last {
            stuck + (now - looked).min(50 * TICK)
        } else {
            Duration::ZERO
        };

        (last, looked) = (number, now);
        if stuck > ENDLESS_AFTER {
            abort_with_finding("it does not end");
        }
    }
}

/// The input that is being read.
struct CurrentInput {
    target: Option<&'static FuzzTarget>,
    input: Vec<u8>,
    /// Counts the inputs of this process.
    number: u64,
}

static CURRENT: Mutex<CurrentInput> = Mutex::new(CurrentInput {
    target: None,
    input: Vec::new(),
    number: 0,
});

thread_local! {
    static IS_READING: Cell<bool> = const { Cell::new(false) };
    static PANIC_MESSAGE: Cell<Option<String>> = const { Cell::new(None) };
}

fn current() -> MutexGuard<'static, CurrentInput> {
    lock(&CURRENT)
}

/// Keeps the first panic instead of printing it, including panics that the reader catches.
fn catch_panic_messages() {
    panic::set_hook(Box::new(|info| {
        if !IS_READING.get() {
            // This is a bug of the fuzzer. If standard error is closed, the text is lost.
            let _ = writeln!(io::stderr(), "{info}");
            return;
        }

        let place = info.location().map(ToString::to_string).unwrap_or_default();
        let text = info.payload().downcast_ref::<&str>().copied();
        let what = text
            .or_else(|| info.payload().downcast_ref::<String>().map(String::as_str))
            .unwrap_or("something that is not text");
        let first = PANIC_MESSAGE
            .take()
            .unwrap_or_else(|| format!("it panics at {place}: {what}"));
        PANIC_MESSAGE.set(Some(first));
    }));
}

/// Prints the current input and ends the process, where it cannot continue.
fn abort_with_finding(why: &str) -> ! {
    let current = current();
    let text = current
        .target
        .map(|target| describe_finding(target, why, &current.input))
        .unwrap_or_default();

    // If standard output is closed, the text is lost.
    let _ = io::stdout().write_all(text.as_bytes());
    process::exit(1)
}

fn describe_finding(target: &FuzzTarget, why: &str, input: &[u8]) -> String {
    let hex = hex::encode(input);
    let name = target.name;
    let command = match hex.len() {
        0 => format!("shoal-sim fuzz {name} --input ''"),
        1..=COMMAND_MAX => format!("shoal-sim fuzz {name} --input {hex}"),
        _ => format!("shoal-sim fuzz {name} --input - < FILE-WITH-THE-DIGITS"),
    };

    format!(
        "{name}, which reads {}: {why}\ninput of {} bytes: {hex}\nto repeat it: {command}\n",
        target.reads,
        input.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_input_can_be_read_again() {
        let printed = describe_finding(&targets::ALL[0], "it panics", &[0, 0x1f, 0xff]);
        let hex = printed
            .trim()
            .rsplit(' ')
            .next()
            .expect("the command ends in the input");
        assert_eq!(hex::decode(hex), Ok(vec![0, 0x1f, 0xff]));
    }

    /// Trusts the length in the first byte.
    fn trust_length(input: &[u8]) -> ReadResult {
        Ok(input
            .split_first()
            .is_none_or(|(count, rest)| rest[..usize::from(*count)].len() < 256))
    }

    /// Panics on an `x`.
    fn panic_on_x(input: &[u8]) -> ReadResult {
        assert!(!input.contains(&b'x'), "an x");
        Ok(true)
    }

    /// Allocates as much as the input announces.
    fn allocate_announced(input: &[u8]) -> ReadResult {
        let Some(count) = input.first_chunk() else {
            return Ok(false);
        };
        Ok(meter::with_memory_count(|| {
            Vec::<u64>::with_capacity(usize::from(u16::from_le_bytes(*count)))
        })
        .is_empty())
    }

    const fn planted(name: &'static str, open: fn() -> TargetReader) -> FuzzTarget {
        FuzzTarget {
            name,
            reads: "nothing",
            structure: structure::InputStructure::Plain,
            dictionary: &[],
            length_max: 64,
            extra_memory: 0,
            open,
        }
    }

    fn reader(seed: &[u8], read: fn(&[u8]) -> ReadResult) -> TargetReader {
        TargetReader {
            seeds: vec![seed.to_vec()],
            read: Box::new(read),
        }
    }

    static LENGTH: FuzzTarget = planted("length", || reader(&[2, 1, 1], trust_length));
    static PANIC: FuzzTarget = planted("panic", || reader(b"b123", panic_on_x));
    static MEMORY: FuzzTarget = planted("memory", || reader(&[1, 0], allocate_announced));

    #[test]
    fn planted_faults_are_found_and_reduced() {
        for (target, why) in [
            (&LENGTH, "range end index"),
            (&PANIC, "an x"),
            (&MEMORY, "it holds"),
        ] {
            let found = run_on_new_thread(1, move || {
                catch_panic_messages();
                let found = run(target, 1, Some(200_000), Duration::MAX).found;
                let _ = panic::take_hook();
                found
            });
            let (finding, input) = found.unwrap_or_else(|| panic!("{} is not found", target.name));
            assert!(
                finding.contains(why) && input.len() <= 3,
                "{}: {finding} {input:?}",
                target.name
            );
        }
    }
}
