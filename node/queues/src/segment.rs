//! The format of a queue's files, version 1.
//!
//! A file begins with `shoalq`, the version (2 bytes), a random marker (8) and a CRC-32 of these.
//! Each record has the marker, the length of its message (4), a CRC-32 of the message, its state
//! (1), its failed attempts (1), and the message. State and attempts are written in place. After a
//! damaged record, the next one is found by the marker, which no caller knows and so no body
//! contains.

use bytes::BufMut as _;
use std::ops::Range;

const MAGIC: &[u8; 6] = b"shoalq";
const VERSION: u16 = 1;

pub(super) const FILE_HEAD: usize = 20;
pub(super) const RECORD_HEAD: usize = 18;
pub(super) const STATE_AT: u64 = 16;
pub(super) const ATTEMPTS_AT: u64 = 17;

/// The state byte of a finished record. Any other value counts as waiting, so that damage does not
/// finish a message.
pub(super) const FINISHED: u8 = 0xd7;

pub(super) type Marker = [u8; 8];

/// The result of parsing the next bytes of a queue file: a record, damage, or too few bytes.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Found {
    Record {
        message: Range<usize>,
        is_finished: bool,
        attempts: u8,
    },
    /// This many bytes of the queue file are damaged and belong to no message record.
    Damage(usize),
    /// This many bytes of the queue file are needed to tell a message record from damage.
    Short(usize),
}

pub(super) fn file_head(marker: Marker) -> Vec<u8> {
    let mut head = [&MAGIC[..], &VERSION.to_le_bytes(), &marker].concat();
    head.put_u32_le(crc32fast::hash(&head));
    head
}

/// Returns the candidates for a queue file's marker, the random bytes that begin each of its
/// records. If the file header is damaged, either its marker or that of the first record may be
/// right; a later match might be part of a message body. `Err` says that the file has a newer
/// format.
pub(super) fn markers_of(
    start: &[u8; FILE_HEAD + size_of::<Marker>()],
) -> Result<Vec<Marker>, String> {
    let [of_head, of_record] =
        [8, FILE_HEAD].map(|from| std::array::from_fn(|at| start[from + at]));
    let head = &start[..FILE_HEAD];
    let version = u16::from_le_bytes([start[6], start[7]]);

    match file_head(of_head) == head {
        true => Ok(vec![of_head]),
        false if head.starts_with(MAGIC) && version > VERSION => Err(format!(
            "file format version {version} requires a newer version of shoal"
        )),
        // Damage often leaves one byte many times, and a caller could have put that into a body.
        false => Ok([of_head, of_record]
            .into_iter()
            .filter(|marker: &Marker| marker.iter().any(|byte| *byte != marker[0]))
            .collect()),
    }
}

pub(super) fn write_record(marker: Marker, message: &[u8], out: &mut Vec<u8>) {
    out.put_slice(&marker);
    out.put_u32_le(message.len() as u32);
    out.put_u32_le(crc32fast::hash(message));
    out.put_slice(&[0, 0]);
    out.put_slice(message);
}

/// Parses the record or the damage at the start of `bytes`. `left` is the number of bytes from
/// there to the end of the file.
pub(super) fn find(marker: Marker, bytes: &[u8], left: u64) -> Found {
    let Some(head) = bytes.first_chunk::<RECORD_HEAD>() else {
        return if left < RECORD_HEAD as u64 {
            Found::Damage(left as usize)
        } else {
            Found::Short(RECORD_HEAD)
        };
    };

    let number = |at: usize| u32::from_le_bytes(std::array::from_fn(|index| head[at + index]));
    let end = RECORD_HEAD + number(8) as usize;
    if head.starts_with(&marker) && end > RECORD_HEAD && end as u64 <= left {
        let Some(message) = bytes.get(RECORD_HEAD..end) else {
            return Found::Short(end);
        };

        if crc32fast::hash(message) == number(12) {
            let is_finished = head[STATE_AT as usize] == FINISHED;
            let attempts = head[ATTEMPTS_AT as usize];
            return Found::Record {
                message: RECORD_HEAD..end,
                is_finished,
                attempts,
            };
        }
    }

    // A marker may begin in the last bytes.
    Found::Damage(
        1 + memchr::memmem::find(&bytes[1..], &marker).unwrap_or(bytes.len() - marker.len()),
    )
}
