//! The files of a queue, on a real disk.

#![expect(clippy::disallowed_methods, reason = "files are damaged on purpose")]

use super::{
    files::{NewMessage, QueueFiles},
    *,
};
use api::queues::QueueCounters;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method};
use real_world::RealWorld;
use std::{
    fs,
    num::NonZeroU32,
    time::{Duration, UNIX_EPOCH},
};

const SIZE: u64 = 1 << 20;

pub(super) fn message(id: u128, length: usize) -> Message {
    let stored = UNIX_EPOCH + Duration::from_millis(1_800_000_000_000);
    Message {
        envelope: Envelope {
            id: MessageId(id),
            stored,
            group: None,
            affinity: None,
            fingerprint: NonZeroU32::new(7),
        },
        failure: String::new(),
        method: Method::POST,
        target: "/a?b".parse().expect("a target"),
        raw_query: None,
        headers: HeaderMap::from_iter([(http::header::HOST, HeaderValue::from_static("h"))]),
        body: vec![b'x'; length].into(),
    }
}

fn open(directory: &Path) -> std::io::Result<QueueFiles> {
    QueueFiles::open(
        Arc::new(RealWorld::new()),
        &directory.join(DIRECTORY),
        "a.1",
    )
}

fn waiting_file(directory: &Path, number: u64) -> PathBuf {
    fs::create_dir_all(directory.join(DIRECTORY)).expect("a folder");
    directory.join(format!("{DIRECTORY}/a.1.waiting.{number:010}"))
}

fn store(
    files: &mut QueueFiles,
    messages: impl IntoIterator<Item = Message>,
) -> Vec<Result<Stored, QueueRefusal>> {
    let new = messages.into_iter().map(|message| NewMessage {
        envelope: message.envelope,
        encoded: message.encode(),
    });
    (files.store(&new.collect::<Vec<_>>(), SIZE), files.settle()).0
}

fn waiting(files: &mut QueueFiles) -> Vec<(Position, u128)> {
    let mut from = Position::default();
    let mut found = Vec::new();
    while from < files.waiting.end() {
        let chunk = files.read(from).expect("it can be read");
        found.extend(chunk.records.iter().map(|record| {
            (
                record.at,
                Message::decode(&record.message)
                    .expect("a message")
                    .envelope
                    .id
                    .0,
            )
        }));

        from = chunk.next;
    }

    found
}

#[test]
fn a_file_of_format_1_is_read_and_one_of_a_later_format_is_left_alone() {
    let encoded = [
        &b"\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x50\x5c\x18\xa3\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x07\0\0\0"[..],
        b"\0\0\0\0\x04\0\0\0POST\x04\0\0\0/a?b\0\0\0\0\x04\0\0\0host\x01\0\0\0h\0\0\0\0xx",
    ]
    .concat();
    assert_eq!(
        Message::decode(&Bytes::from(encoded.clone())),
        Some(message(1, 2))
    );

    let checksum = |bytes: &[u8]| crc32fast::hash(bytes).to_le_bytes();
    let head = b"shoalq\x01\0markmark";
    let length = (encoded.len() as u32).to_le_bytes();
    let mut content = [
        &head[..],
        &checksum(head),
        b"markmark",
        &length,
        &checksum(&encoded),
        b"\0\x03",
        &encoded,
    ]
    .concat();

    let directory = tempfile::tempdir().expect("a folder");
    let path = waiting_file(directory.path(), 1);
    fs::write(&path, &content).expect("a file");

    let chunk = open(directory.path())
        .and_then(|mut files| files.read(Position::default()))
        .expect("it is read");
    assert_eq!(
        (chunk.records[0].attempts, &chunk.records[0].message[..]),
        (3, &encoded[..])
    );

    content[6] = 2;
    fs::write(&path, &content).expect("a file");
    assert!(
        open(directory.path()).is_err_and(|error| error.to_string().contains("format version 2"))
    );
    assert_eq!(fs::read(&path).ok(), Some(content));
}

#[test]
fn damage_costs_only_the_message_in_which_it_is() {
    let directory = tempfile::tempdir().expect("a folder");
    store(
        &mut open(directory.path()).expect("it opens"),
        (1..=3).map(|id| message(id, 5)),
    );

    let path = waiting_file(directory.path(), 1);
    let whole = fs::read(&path).expect("a file");
    let record = segment::RECORD_HEAD + message(1, 5).encode().len();
    let ids_with = |content: &[u8]| {
        fs::write(&path, content).expect("a file");
        waiting(&mut open(directory.path()).expect("it opens"))
            .into_iter()
            .map(|(_, id)| id)
            .collect::<Vec<_>>()
    };

    for offset in 0..record {
        let mut damaged = whole.clone();
        damaged[segment::FILE_HEAD + record + offset] ^= 0x10;

        let is_harmless = [segment::STATE_AT, segment::ATTEMPTS_AT].contains(&(offset as u64));
        assert_eq!(
            ids_with(&damaged),
            if is_harmless {
                vec![1, 2, 3]
            } else {
                vec![1, 3]
            },
            "byte {offset}"
        );
        assert_eq!(
            ids_with(&whole[..whole.len() - 1 - offset]),
            [1, 2],
            "torn by {offset}"
        );
    }

    assert_eq!(ids_with(&[&whole[..], &[0; 300_000]].concat()), [1, 2, 3]);

    // The two bytes of the version aside.
    for offset in (0..6).chain(8..segment::FILE_HEAD) {
        let mut damaged = whole.clone();
        damaged[offset] ^= 0x10;
        assert_eq!(ids_with(&damaged), [1, 2, 3], "byte {offset} of the head");
    }
}

#[test]
fn a_full_queue_has_room_again_once_its_messages_are_finished() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut files = open(directory.path()).expect("it opens");
    let results = store(&mut files, (1..=4).map(|id| message(id, 300_000)));
    assert_eq!(
        results,
        [
            Ok(Stored::Now),
            Ok(Stored::Now),
            Ok(Stored::Now),
            Err(QueueRefusal::Full)
        ]
    );

    let finished: Vec<_> = waiting(&mut files)
        .into_iter()
        .map(|(at, _)| (at, Progress::Finished))
        .collect();
    files.record(&finished);
    assert_eq!(store(&mut files, [message(4, 300_000)]), [Ok(Stored::Now)]);
    assert_eq!(
        (
            waiting(&mut files).len(),
            files.waiting.counts.waiting,
            files.used() < 310_000
        ),
        (1, 1, true)
    );
}

#[test]
fn a_few_messages_that_wait_for_a_retry_do_not_fill_the_queue_and_are_not_read_twice() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut files = open(directory.path()).expect("it opens");
    let mut from = Position::default();
    let mut retried = Vec::new();
    for round in 0..60 {
        let ids = round * 50..(round + 1) * 50;
        assert!(
            store(&mut files, ids.clone().map(|id| message(id, 1_500)))
                .iter()
                .all(Result::is_ok),
            "round {round}"
        );

        let mut read = Vec::new();
        while from < files.waiting.end() {
            let chunk = files.read(from).expect("it can be read");
            read.extend(chunk.records.iter().map(|record| record.at));
            from = chunk.next;
        }

        assert_eq!(read.len(), 50);
        retried.push((read.remove(0), ids.start));
        files.record(
            &read
                .into_iter()
                .map(|at| (at, Progress::Finished))
                .collect::<Vec<_>>(),
        );
    }

    for (at, id) in retried.drain(..30) {
        assert_eq!(
            files
                .read_one(at)
                .ok()
                .flatten()
                .and_then(|it| Message::decode(&it)),
            Some(message(id, 1_500))
        );

        files.record(&[(at, Progress::Finished)]);
    }

    drop(files);
    fs::write(waiting_file(directory.path(), 9_999), "").expect("an empty file");
    let left = waiting(&mut open(directory.path()).expect("it opens"));
    assert!(
        left.iter()
            .map(|(_, id)| id)
            .eq(retried.iter().map(|(_, id)| id)),
        "{left:?}"
    );
}

#[test]
fn a_key_counts_once_within_a_write_and_after_a_restart() {
    let directory = tempfile::tempdir().expect("a folder");
    let other = Message {
        envelope: Envelope {
            fingerprint: NonZeroU32::new(9),
            ..message(1, 0).envelope
        },
        ..message(1, 0)
    };

    let mut files = open(directory.path()).expect("it opens");
    assert_eq!(
        store(&mut files, [message(1, 0), message(1, 0), other]),
        [
            Ok(Stored::Now),
            Ok(Stored::Earlier(MessageId(1))),
            Err(QueueRefusal::IdTaken)
        ]
    );

    let at = waiting(&mut files)[0].0;
    files.record(&[(at, Progress::Finished)]);
    drop(files);

    let mut files = open(directory.path()).expect("it opens");
    assert_eq!(
        (
            store(&mut files, [message(1, 0)]),
            files.waiting.counts.waiting
        ),
        (vec![Ok(Stored::Earlier(MessageId(1)))], 0)
    );
}

/// Three files with ten messages each, numbered from 1.
fn three_files(directory: &Path) -> QueueFiles {
    let mut files = open(directory).expect("it opens");
    for first in [1, 11, 21] {
        assert!(
            store(&mut files, (first..first + 10).map(|id| message(id, 7_000)))
                .iter()
                .all(Result::is_ok)
        );
    }

    files
}

/// Delivers all that can be read, and returns how many that were.
fn deliver(files: &mut QueueFiles) -> u64 {
    let finished: Vec<_> = waiting(files)
        .into_iter()
        .map(|(at, _)| (at, Progress::Finished))
        .collect();
    files.record(&finished);
    files.settle();
    finished.len() as u64
}

#[test]
fn the_books_have_each_accident_once_whether_the_node_runs_or_not() {
    let overwrite = |path: &Path, bytes: std::ops::Range<usize>| {
        let mut content = fs::read(path)?;
        content[bytes].fill(0);
        fs::write(path, content)
    };
    type Accident<'a> = &'a dyn Fn(&Path) -> std::io::Result<()>;

    let accidents: [(Accident<'_>, [u64; 2]); 5] = [
        (&|path| fs::remove_file(path), [10, 10]),
        (&|path| fs::write(path, ""), [10, 10]),
        (&|path| overwrite(path, 10_000..20_000), [2, 2]),
        (&|path| overwrite(path, 0..4_096), [1, 10]),
        (
            &|path| fs::remove_dir_all(path.parent().expect("a folder")),
            [30, 30],
        ),
    ];
    for (number, (accident, losses)) in accidents.into_iter().enumerate() {
        for (is_stopped, lost) in [false, true].into_iter().zip(losses) {
            let directory = tempfile::tempdir().expect("a folder");
            let mut running = Some(three_files(directory.path()));
            if is_stopped {
                running = None;
            }

            accident(&waiting_file(directory.path(), 2)).expect("it happens");
            let mut files = running.unwrap_or_else(|| open(directory.path()).expect("it opens"));
            files.upkeep().expect("it can be checked");

            let counters = QueueCounters {
                taken: 30,
                delivered: deliver(&mut files),
                discarded: 0,
                lost,
            };
            assert_eq!(
                (
                    files.counters,
                    counters.delivered + lost,
                    files.waiting.counts.waiting
                ),
                (counters, 30, 0),
                "accident {number}, {is_stopped}"
            );
            assert_eq!(files.untold_loss.take().map(|(count, _)| count), Some(lost));

            drop(files);
            let files = open(directory.path()).expect("it opens");
            assert_eq!(
                (files.counters, files.untold_loss),
                (counters, None),
                "after accident {number}, {is_stopped}"
            );
        }
    }
}

#[test]
fn what_delivery_has_in_memory_is_not_lost_with_its_file() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut files = three_files(directory.path());
    let read = files
        .read(Position::default())
        .expect("it can be read")
        .records;

    fs::remove_file(waiting_file(directory.path(), 1)).expect("it is there");
    files.upkeep().expect("it can be checked");
    assert_eq!(files.read_one(read[0].at).ok(), Some(None));

    files.record(&[
        (read[0].at, Progress::Lost),
        (read[1].at, Progress::Finished),
        (read[1].at, Progress::Finished),
    ]);
    assert_eq!(deliver(&mut files), 20);
    assert_eq!(
        files.counters,
        QueueCounters {
            taken: 30,
            delivered: 21,
            discarded: 0,
            lost: 9
        }
    );
}

#[test]
fn nothing_is_confirmed_for_a_file_that_is_gone() {
    for accident in [|path| fs::remove_file(path), |path| fs::write(path, "")] {
        let directory = tempfile::tempdir().expect("a folder");
        let mut files = open(directory.path()).expect("it opens");
        store(&mut files, [message(1, 5)]);
        accident(waiting_file(directory.path(), 1)).expect("it happens");
        assert_eq!(
            store(&mut files, [message(1, 5), message(2, 5)]),
            [Ok(Stored::Now); 2]
        );

        drop(files);
        assert_eq!(
            waiting(&mut open(directory.path()).expect("it opens")).len(),
            2
        );
    }
}

#[test]
fn delivered_messages_at_the_end_of_a_file_make_room_without_a_copy() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut files = three_files(directory.path());
    let finished: Vec<_> = waiting(&mut files)
        .into_iter()
        .filter(|(_, id)| id % 10 != 2)
        .map(|(at, _)| (at, Progress::Finished))
        .collect();
    files.record(&finished);

    for _ in 0..3 {
        files.waiting.give_up_an_end().expect("it can be read");
    }

    files.settle();
    assert!((1..=3).all(|number| {
        fs::metadata(waiting_file(directory.path(), number)).is_ok_and(|file| file.len() < 15_000)
    }));

    drop(files);
    let mut files = open(directory.path()).expect("it opens");
    assert_eq!(
        (
            waiting(&mut files)
                .into_iter()
                .map(|(_, id)| id)
                .collect::<Vec<_>>(),
            files.counters.lost
        ),
        (vec![2, 12, 22], 0)
    );
}
