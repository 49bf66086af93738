//! Measures how long it takes to find an API key among a hundred thousand, to authenticate one, and
//! to refuse an invalid one.
//!
//! Results are per key, from batches of 64 uniformly drawn keys, each timed as a whole: the median
//! and the 99th percentile. The presented key is in the processor's cache, like bytes that were
//! just received; the stored keys are not. Within a batch the processor overlaps the work for
//! several keys. The first rows therefore measure single keys, with 256 KB of other memory read in
//! between, as by other requests. They include the time to read the clock.
//!
//! Pin the process to a core: `taskset -c 1 cargo bench -p shoal-actors --bench identify`.

#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a measuring program reads the clock and prints what it found"
)]

use cluster::{
    keyring::{Keyring, SecretKey},
    replica::{RecordEdit, RecordKind, Replica},
};
use config::Secret;
use shoal_actors::credentials::{
    api_keys::{ApiKeyId, ApiKeyRegistry, client_record_id},
    record_content::{
        API_KEY_PROOF_GROUP, API_KEY_TERMS_GROUP, ApiKeyTerms, CLIENT_PROFILE_GROUP, ClientProfile,
        to_json,
    },
};
use std::{
    hint::black_box,
    time::{Instant, SystemTime},
};

/// The allocator of the shoal binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const KEYS: u64 = 100_000;
const CLIENTS: u64 = 1_000;
const BATCH: usize = 64;
const BATCHES: usize = 20_000;

fn client(number: u64) -> String {
    format!("client-{number}")
}

fn main() {
    let wall = SystemTime::now();
    let (keys, mut replica) = (ApiKeyRegistry::default(), Replica::default());
    keys.set_peppers(&Keyring::new(
        [1, 2, 3].map(|bits| SecretKey::new([bits; 32])),
    ));

    let mut secrets: Vec<Secret> = Vec::new();
    let mut records = Vec::new();
    for number in 0..CLIENTS {
        let profile = ClientProfile {
            name: client(number).into(),
            ..ClientProfile::default()
        };
        let (id, groups) = (
            client_record_id(&profile.name, 0),
            vec![(CLIENT_PROFILE_GROUP, to_json(&profile))],
        );

        let edit = RecordEdit {
            id,
            kind: RecordKind::CLIENT,
            author: "bench".into(),
            groups,
            end: false,
        };
        records.push(
            replica
                .prepare_edit(edit, &"a".into(), wall)
                .expect("it may be written"),
        );
    }

    for number in 0..KEYS {
        let mut random_bits = [0; 32];
        random_bits[..8].copy_from_slice(&number.to_le_bytes());
        let made = keys
            .generate("live", id_of(number), &random_bits)
            .expect("there is a pepper");

        let client = client(number % CLIENTS);
        let proof = made.to_proof(
            client.as_str().into(),
            client_record_id(&client, 0),
            "live".into(),
            wall,
        );
        let groups = vec![
            (API_KEY_PROOF_GROUP, to_json(&proof)),
            (API_KEY_TERMS_GROUP, to_json(&ApiKeyTerms::default())),
        ];

        let edit = RecordEdit {
            id: made.id.record_id(),
            kind: RecordKind::API_KEY,
            author: "bench".into(),
            groups,
            end: false,
        };
        let record = replica
            .prepare_edit(edit, &"a".into(), wall)
            .expect("it may be written");
        records.push(replica.merge(record, wall).expect("its own record").record);
        secrets.push(made.secret);
    }

    keys.apply_records(records);
    assert_eq!(keys.len(), secrets.len());

    let ids: Vec<ApiKeyId> = (0..KEYS).map(id_of).collect();
    let others = vec![1_u8; 256 << 10];
    let alone = |name: &str, ask: &dyn Fn(usize)| {
        let times = (0..BATCHES).map(|turn| {
            let number = turn * 7_919 % ids.len();
            black_box(
                others
                    .iter()
                    .step_by(64)
                    .map(|byte| u64::from(*byte))
                    .sum::<u64>(),
            );

            let begun = Instant::now();
            ask(number);
            begun.elapsed().as_nanos() as f64
        });
        print(name, times.collect());
    };

    alone("reading the clock", &|_| ());
    alone("found by its id, alone", &|number| {
        drop(black_box(keys.get(ids[number])))
    });
    measure(
        "found by its id",
        BATCHES,
        &ids,
        |id| *id,
        |id| drop(black_box(keys.get(*id))),
    );

    let text = |number: usize| secrets[number].reveal().to_string();
    let other = |number: usize| {
        // A typing mistake in the secret part: the key is found, and the checksum does not match.
        let mut wrong = text(number).into_bytes();
        wrong.swap(30, 40);
        String::from_utf8(wrong).expect("it was text")
    };

    let cases: [(&str, &dyn Fn(usize) -> String); 5] = [
        ("the right key at first", &text),
        ("the right key again", &text),
        ("one letter is wrong", &other),
        ("cut in half", &|number| text(number)[..30].to_string()),
        ("8 KiB of anything", &|_| "shl_live_".repeat(910)),
    ];
    for (name, make) in cases {
        let shown: Vec<String> = (0..secrets.len()).step_by(7).map(make).collect();
        let count = if name.ends_with("at first") {
            shown.len() / BATCH
        } else {
            BATCHES
        };

        measure(name, count, &shown, String::clone, |shown| {
            _ = black_box(keys.authenticate(shown.as_bytes(), wall))
        });
    }
}

/// Ids spread over the whole range, like random ones.
fn id_of(number: u64) -> ApiKeyId {
    ApiKeyId::new(u128::from(number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835))
}

/// Measures `count` batches. `take` prepares each item before the measurement.
fn measure<T, U>(name: &str, count: usize, all: &[T], take: impl Fn(&T) -> U, ask: impl Fn(&U)) {
    let (mut at, mut batches) = (0, Vec::with_capacity(count));
    for _ in 0..count {
        let batch: [U; BATCH] = std::array::from_fn(|_| {
            at = (at + 7_919) % all.len();
            take(&all[at])
        });
        let begun = Instant::now();
        batch.iter().for_each(&ask);
        batches.push(begun.elapsed().as_nanos() as f64 / BATCH as f64);
    }

    print(name, batches);
}

fn print(name: &str, mut nanos: Vec<f64>) {
    nanos.sort_by(f64::total_cmp);
    println!(
        "{name:<22} median {:6.0} ns   p99 {:6.0} ns",
        nanos[nanos.len() / 2],
        nanos[nanos.len() * 99 / 100]
    );
}
