//! Measures one decision of the limiter with a million keys in memory, without the time to read the
//! clock.
//!
//! The result is the 99th percentile over batches of 64 consecutive decisions; each batch is timed
//! as a whole and divided by 64. Keys are requested by Zipf's law with exponent 1. Each case runs
//! twice: from the value of the key, including hashing, and with the hash at hand, as for a request
//! under several limits of one client. Further cases are keys requested uniformly, which miss all
//! caches; the time that this machine takes to read one number per such key; and a single hot key.
//! The program also prints the memory per key.
//!
//! There are 41 rounds, in which the cases take turns. The program prints the median round, and a
//! summary that uses each batch's median over all rounds. The summary excludes interruptions: they
//! hit one batch in a hundred, but never the same batch in most rounds.
//!
//! Pin the process to a core: `taskset -c 1 cargo bench -p shoal-actors`. Add ` -- together` for a
//! limit that two nodes count together, or ` -- invented` to see the effect of a flood of ten
//! million new keys.

#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a measuring program reads the clock and prints what it found"
)]

use cluster::{limits::KeyOwners, member::ClusterView};
use config::{Limit, LimitScope, Rate};
use shoal_actors::limiter::{
    KeyHash, LimitCheck, LimitPolicy, Limiter, LimiterOptions, SHARDS, ShardSync,
};
use std::{
    cell::Cell,
    hint::black_box,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// The allocator of the shoal binary, because it decides where in memory the cells are.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const KEYS: u32 = 1_000_000;
const BATCH: usize = 64;
const BATCHES: usize = 2_500;
const ROUNDS: usize = 41;

fn main() {
    let has_argument = |word: &str| std::env::args().any(|argument| argument == word);

    // `cargo test --benches` only checks that the program runs.
    let batches = if has_argument("--bench") {
        BATCHES
    } else {
        100
    };

    let scope = if has_argument("together") {
        LimitScope::Cluster
    } else {
        LimitScope::Node
    };

    let epoch = Instant::now();
    if has_argument("invented") {
        return invented(
            epoch,
            if has_argument("--bench") {
                10_000_000
            } else {
                10_000
            },
        );
    }

    let limiter = Limiter::new(LimiterOptions {
        capacity: KEYS as usize,
        seed: *b"0123456789abcdef",
        epoch,
    });
    let policy = limiter.policy(&limit(scope));

    let mut shards: Vec<ShardSync> = if scope == LimitScope::Cluster {
        (0..SHARDS)
            .map(|shard| shard_of_two_nodes(&limiter, shard, epoch))
            .collect()
    } else {
        Vec::new()
    };

    for keys in [10_000, 100_000, KEYS] {
        let resident = resident_bytes();
        let limiter = Limiter::new(LimiterOptions {
            capacity: KEYS as usize,
            seed: *b"0123456789abcdef",
            epoch,
        });
        let policy = limiter.policy(&limit(scope));
        assert!(
            (0..keys).all(|key| decide(&limiter, &policy, key, epoch)),
            "a new key has a full bucket"
        );

        let grown = resident_bytes().saturating_sub(resident) as f64 / f64::from(keys);
        let counted = limiter.memory().bytes as f64 / f64::from(keys);
        println!("{keys:>9} keys: {counted:5.1} bytes a key counted, {grown:5.1} by the kernel");
    }

    let mut random_bits = Chance(1);
    let zipf = Zipf::new(KEYS);
    let by_zipf: Vec<u32> = (0..2 * batches * BATCH)
        .map(|_| zipf.draw(&mut random_bits))
        .collect();
    let evenly: Vec<u32> = (0..2 * batches * BATCH)
        .map(|_| (random_bits.unit() * f64::from(KEYS)) as u32)
        .collect();

    // Keys get their cells in the order in which they are first requested; the others follow.
    let now = Instant::now();
    for key in by_zipf.iter().copied().chain(0..KEYS) {
        decide(&limiter, &policy, key, now);
    }

    // Has as many keys as possible counted together. The messages are dropped.
    for _ in 0..10 {
        for shard_sync in shards.iter_mut() {
            shard_sync.collect_messages(&limiter, || 0.5, |_| true, Instant::now());
        }
        for key in by_zipf.iter() {
            decide(&limiter, &policy, *key, Instant::now());
        }
    }

    let in_hand = |keys: &[u32]| {
        keys.iter()
            .map(|key| hash(&policy, *key))
            .collect::<Vec<_>>()
    };

    let zipf_in_hand = in_hand(&by_zipf);
    let evenly_in_hand = in_hand(&evenly);
    let with_hash = |key: &u32, now| decide(&limiter, &policy, *key, now);
    let without = |key: &KeyHash, now| admit(&limiter, &policy, *key, now);
    let mut cases = [
        Case::new("zipf 1.0 over 1,000,000 keys"),
        Case::new("  the same, key in hand"),
        Case::new("even over 1,000,000 keys"),
        Case::new("  the same, key in hand"),
        Case::new("one hot key"),
        Case::new("  the same, key in hand"),
        Case::new("to read a number of each, even"),
    ];
    let lines: Vec<Line> = (0..KEYS).map(|_| Line::default()).collect();

    // All values are zero, but the processor only knows that after reading them, so each read waits
    // for the one before.
    let last = Cell::new(0);
    let read = |key: &u32, _| last.replace(lines[*key as usize + last.get()].0.load(Relaxed)) == 0;
    for _ in 0..ROUNDS {
        cases[0].measure(&by_zipf, with_hash);
        cases[1].measure(&zipf_in_hand, without);
        cases[2].measure(&evenly, with_hash);
        cases[3].measure(&evenly_in_hand, without);
        cases[4].measure(&[by_zipf[0]; 2 * 64 * 1_000], with_hash);
        cases[5].measure(&[zipf_in_hand[0]; 2 * 64 * 1_000], without);
        cases[6].measure(&evenly, read);
    }

    println!(
        "{:<30}  median round: mean   p50   p90   p99 | by batch: mean   p50   p90   p99   ns",
        ""
    );
    cases.iter_mut().for_each(Case::print);
}

/// Creates half a million new keys a second under a limit whose buckets take twelve seconds to
/// refill, so that the table is always full. Under another limit, a thousand callers continue and
/// two hundred new ones arrive each second.
fn invented(epoch: Instant, keys: u32) {
    const STEP: Duration = Duration::from_millis(50);
    const CALLERS: u32 = 1_000;

    let before = resident_bytes();
    let limiter = Limiter::new(LimiterOptions {
        capacity: KEYS as usize,
        seed: *b"0123456789abcdef",
        epoch,
    });
    let policy = limiter.policy(&limit(LimitScope::Cluster));
    let mut shards: Vec<ShardSync> = (0..SHARDS)
        .map(|shard| shard_of_two_nodes(&limiter, shard, epoch))
        .collect();

    let logins = Rate {
        count: 5,
        per: Duration::from_secs(60),
    };
    let logins = limiter.policy(&Limit {
        scope: LimitScope::Cluster,
        ..Limit::new("logins".into(), logins, 5)
    });

    let mut now = epoch;
    let mut refused = 0;
    let mut newcomers = 0;
    let mut granted = 0;
    for first in (0..keys).step_by(25_000) {
        now += STEP;
        refused += (0..CALLERS)
            .filter(|caller| !decide(&limiter, &policy, *caller, now))
            .count();
        newcomers += (0..10)
            .filter(|caller| !decide(&limiter, &policy, CALLERS + first + caller, now))
            .count();
        granted += (first..keys.min(first + 25_000))
            .filter(|key| decide(&limiter, &logins, *key, now))
            .count();

        for shard_sync in shards.iter_mut() {
            shard_sync.collect_messages(&limiter, || 0.5, |_| true, now);
        }
    }

    let grown = (resident_bytes() - before) >> 20;
    let counted = limiter.memory().bytes >> 20;
    let seconds = (now - epoch).as_secs();
    println!(
        "{keys} invented keys in {seconds} s: {grown} MiB more by the kernel, {counted} MiB \
         counted; {granted} of them were granted"
    );
    println!(
        "{CALLERS} others, with 20/s of 100/s each: {refused} refused; 200 new ones a second: \
         {newcomers} refused"
    );
}

/// One cache line, the size of the limiter's state for one key.
#[derive(Default)]
#[repr(align(64))]
struct Line(AtomicUsize);

/// One case with the results of its rounds: nanoseconds per decision for each batch. The batches
/// are the same in every round.
struct Case {
    name: &'static str,
    rounds: Vec<Vec<f64>>,
}

/// Mean, p50, p90 and p99.
fn summary(mut nanos: Vec<f64>) -> [f64; 4] {
    let mean = nanos.iter().sum::<f64>() / nanos.len() as f64;
    nanos.sort_by(f64::total_cmp);
    let at = |share: f64| nanos[((nanos.len() - 1) as f64 * share) as usize];
    [mean, at(0.5), at(0.9), at(0.99)]
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}

impl Case {
    fn new(name: &'static str) -> Self {
        Self {
            name,
            rounds: Vec::new(),
        }
    }

    /// Runs the first half of `keys` without measuring, because the previous case has displaced
    /// this one's keys from the caches. The two halves are drawn independently, so rare keys are as
    /// cold as in a long run.
    fn measure<K>(&mut self, keys: &[K], decide: impl Fn(&K, Instant) -> bool) {
        let (before, keys) = keys.split_at(keys.len() / 2);
        for batch in before.as_chunks::<BATCH>().0 {
            let start = Instant::now();
            for key in batch {
                black_box(decide(key, start));
            }
        }

        let (batches, _) = keys.as_chunks::<BATCH>();
        let nanos = batches
            .iter()
            .map(|batch| {
                let start = Instant::now();
                for key in batch {
                    black_box(decide(key, start));
                }
                start.elapsed().as_nanos() as f64 / BATCH as f64
            })
            .collect();
        self.rounds.push(nanos);
    }

    fn print(&mut self) {
        let of_batch =
            |batch: usize| median(self.rounds.iter().map(|round| round[batch]).collect());
        let [qm, q50, q90, q99] = summary((0..self.rounds[0].len()).map(of_batch).collect());
        let mut rounds: Vec<[f64; 4]> = self.rounds.drain(..).map(summary).collect();
        rounds.sort_by(|a, b| a[3].total_cmp(&b[3]));

        let [m, p50, p90, p99] = rounds[rounds.len() / 2];
        println!(
            "{:<30} {m:18.1} {p50:5.1} {p90:5.1} {p99:5.1} | {qm:14.1} {q50:5.1} {q90:5.1} \
             {q99:5.1}",
            self.name
        );
    }
}

/// One decision about a key of 24 bytes, which is created here as if it had just been parsed.
fn decide(limiter: &Limiter, policy: &LimitPolicy, key: u32, now: Instant) -> bool {
    admit(limiter, policy, hash(policy, key), now)
}

fn admit(limiter: &Limiter, policy: &LimitPolicy, key: KeyHash, now: Instant) -> bool {
    black_box(limiter.admit(
        &[LimitCheck {
            policy,
            key,
            cost: 1,
        }],
        now,
    ))
    .is_granted()
}

fn hash(policy: &LimitPolicy, key: u32) -> KeyHash {
    let mut bytes = [0; 24];
    let spread = u64::from(key).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bytes[..8].copy_from_slice(b"client-k");
    bytes[8..16].copy_from_slice(&u64::from(key).to_le_bytes());
    bytes[16..].copy_from_slice(&spread.to_le_bytes());
    policy.key_hasher().value(black_box(&bytes)).finish()
}

/// One shard of a node in a cluster of two.
fn shard_of_two_nodes(limiter: &Limiter, shard: usize, now: Instant) -> ShardSync {
    let mut shard_sync = ShardSync::new(
        limiter,
        shard,
        KeyOwners::new("a".into(), "eu".into()),
        1,
        now,
    );
    shard_sync.update_view(
        limiter,
        &ClusterView::new("a", &[("eu", "a"), ("eu", "b")]),
        now,
    );

    shard_sync
}

fn limit(scope: LimitScope) -> Limit {
    Limit {
        scope,
        ..Limit::new(
            "per-client".into(),
            Rate {
                count: 100,
                per: Duration::from_secs(1),
            },
            100,
        )
    }
}

/// Physical memory of this process from the second field of `/proc/self/statm`; 0 if there is none.
fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse().ok())
        .map_or(0, |pages: usize| pages * 4_096)
}

/// Random numbers (splitmix64).
struct Chance(u64);

impl Chance {
    /// Returns a random number from 0 to below 1.
    fn unit(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) >> 11) as f64 / (1u64 << 53) as f64
    }
}

/// A Zipf distribution of keys: the k-th key is requested in proportion to 1/k.
struct Zipf {
    cumulative: Vec<f64>,
}

impl Zipf {
    fn new(keys: u32) -> Self {
        let mut sum = 0.0;
        let cumulative = (1..=keys).map(|rank| {
            sum += 1.0 / f64::from(rank);
            sum
        });
        Self {
            cumulative: cumulative.collect(),
        }
    }

    fn draw(&self, random_bits: &mut Chance) -> u32 {
        let at = random_bits.unit() * self.cumulative[self.cumulative.len() - 1];
        self.cumulative.partition_point(|sum| *sum < at) as u32
    }
}
