//! The encoding of usage rows, each a key with its counts, and the addition of rows that have the
//! same key.
//!
//! A key is one byte that identifies its table, followed by strings separated by zero bytes, so
//! that the rows of one client sort together.

use prost::encoding::encode_varint;
use real_world::yielding;
use std::borrow::Cow;
use telemetry::usage_counts::LATENCY_BUCKETS;

/// The key prefix of the usage rows by client and route. Their columns are requests, refused ones,
/// errors, bytes in, bytes out and cost.
pub(super) const CLIENTS: u8 = b'c';
/// The key prefix of the usage rows by route, and also by minute in a file with counts for each
/// minute. After the columns of `CLIENTS` come the sum of latencies in microseconds, and their
/// histogram buckets.
pub(super) const ROUTES: u8 = b'r';
/// The key prefix of the usage rows by API, version and caller. Their columns are the number of
/// calls, the time of the last call in seconds since 1970, and the time of the first call as
/// [`inverted`] seconds.
pub(super) const VERSIONS: u8 = b'v';

pub(super) const CLIENT_NUMBERS: usize = 6;
pub(super) const ROUTE_NUMBERS: usize = CLIENT_NUMBERS + 1 + LATENCY_BUCKETS;

/// The client name of the overflow row in usage files, for all clients that were too many to count
/// separately. Callers without a client have an empty name.
pub(super) const OTHERS: &str = "\u{1}";

/// The longest stored name, in bytes. Longer names are truncated.
const NAME_MAX: usize = 256;

pub(super) fn number_count(table: u8) -> usize {
    match table {
        CLIENTS => CLIENT_NUMBERS,
        VERSIONS => 3,
        _ => ROUTE_NUMBERS,
    }
}

/// Subtracts a time from 2⁴⁰, so that the earliest time becomes the greatest number. Applied again,
/// it restores the time.
pub(super) fn inverted(seconds: u64) -> u64 {
    (1_u64 << 40).saturating_sub(seconds)
}

/// Returns a name as usage files store it: truncated, and with control characters replaced, which
/// separate strings and would act on terminals.
pub(super) fn stored_name(name: &str) -> Cow<'_, str> {
    if name.len() <= NAME_MAX && name.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return name.into();
    }

    let mut stored = String::with_capacity(name.len().min(NAME_MAX));
    for character in name.chars().map(|it| {
        if it.is_control() {
            char::REPLACEMENT_CHARACTER
        } else {
            it
        }
    }) {
        if stored.len() + character.len_utf8() > NAME_MAX {
            break;
        }
        stored.push(character);
    }

    stored.into()
}

pub(super) fn key(table: u8, texts: &[&str]) -> Vec<u8> {
    let mut key = Vec::with_capacity(texts.iter().map(|text| 1 + text.len()).sum());
    key.push(table);
    for (at, text) in texts.iter().enumerate() {
        key.extend((at > 0).then_some(0));
        key.extend_from_slice(text.as_bytes());
    }

    key
}

/// Splits a usage row's key, without the leading byte that names its table, into its first string
/// and the rest.
pub(super) fn split(texts: &[u8]) -> (&[u8], &[u8]) {
    memchr::memchr(0, texts).map_or((texts, &[]), |at| (&texts[..at], &texts[at + 1..]))
}

pub(super) fn append(out: &mut Vec<u8>, key: &[u8], numbers: &[u64]) {
    let numbers = &numbers[..numbers
        .iter()
        .rposition(|number| *number > 0)
        .map_or(0, |last| last + 1)];
    append_encoded(out, key, &[]);

    let start = out.len();
    for number in numbers {
        put_number(*number, out);
    }

    // 25 numbers of ten bytes fit.
    out[start - 1] = (out.len() - start) as u8;
}

#[inline]
fn put_number(number: u64, out: &mut Vec<u8>) {
    if number < 0x80 {
        out.push(number as u8)
    } else {
        encode_varint(number, out)
    }
}

pub(super) fn append_encoded(out: &mut Vec<u8>, key: &[u8], numbers: &[u8]) {
    put_number(key.len() as u64, out);
    out.extend_from_slice(key);
    out.push(numbers.len() as u8);
    out.extend_from_slice(numbers);
}

/// Iterates over encoded usage rows, and yields each key with its encoded numbers.
pub(super) fn each(mut rows: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || take_row(&mut rows))
}

#[inline]
fn take_row<'a>(rows: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let length = usize::try_from(take_number(rows)?).ok()?;
    let key = rows.split_off(..length)?;
    let length = usize::from(*rows.split_off_first()?);
    Some((key, rows.split_off(..length)?))
}

#[inline]
fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    match **bytes {
        [small @ ..0x80, ..] => bytes.split_off_first().map(|_| small.into()),
        _ => prost::encoding::decode_varint(bytes).ok(),
    }
}

#[inline]
pub(super) fn add(table: u8, sums: &mut [u64], mut numbers: &[u8]) {
    for (at, sum) in sums.iter_mut().enumerate() {
        if numbers.is_empty() {
            return;
        }
        let Some(number) = take_number(&mut numbers) else {
            return;
        };

        *sum = if table == VERSIONS && at > 0 {
            number.max(*sum)
        } else {
            sum.saturating_add(number)
        };
    }
}

/// Sorts encoded usage rows by key, and visits each key once with the sums of its rows' numbers.
/// `table` returns the table of a key.
pub(super) fn sum_sorted(
    rows: &[u8],
    table: impl Fn(&[u8]) -> u8,
    mut visit: impl FnMut(&[u8], &[u64; ROUTE_NUMBERS]),
) {
    let (mut offsets, mut rest) = (Vec::new(), rows);
    while let (offset, Some(_)) = (rows.len() - rest.len(), take_row(&mut rest)) {
        offsets.push(offset as u32);
    }
    let row = |offset: &u32| take_row(&mut &rows[*offset as usize..]).unwrap_or_default();

    // This sort finds the runs that are sorted already.
    offsets.sort_by(|a, b| {
        yielding::step();
        row(a).0.cmp(row(b).0)
    });

    for same in offsets.chunk_by(|a, b| row(a).0 == row(b).0) {
        let (key, mut sums) = (row(&same[0]).0, [0; ROUTE_NUMBERS]);
        for offset in same {
            add(table(key), &mut sums, row(offset).1);
        }
        visit(key, &sums);
        yielding::step();
    }
}
