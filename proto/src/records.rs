//! Batches of replicated records, such as clients and API keys, as they are sent and stored: each
//! record is prefixed with its length in four bytes, little-endian.

use crate::{Record, codec::at_most};
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

/// The size limit of an encoded replicated record, such as a client or an API key, in bytes.
pub const BYTES_MAX: usize = 16 << 10;

/// The most field groups in a replicated record, such as an API key. Each group is replaced as a
/// whole, and the later write wins.
pub const GROUPS_MAX: usize = 16;

const LENGTH: usize = 4;

/// The bytes are not a valid replicated record, such as a client or an API key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MalformedRecord;

/// Decodes one replicated record. Its field groups are counted before they are decoded, so that a
/// record takes little more memory than its bytes.
pub fn read(bytes: &[u8]) -> Result<Record, MalformedRecord> {
    if bytes.len() > BYTES_MAX {
        return Err(MalformedRecord);
    }
    at_most(GROUPS_MAX, 3, bytes).map_err(|_| MalformedRecord)?;
    Record::decode(bytes).map_err(|_| MalformedRecord)
}

/// The number of bytes that a replicated record takes in a batch, including its length prefix.
pub fn size_in_batch(record: &[u8]) -> usize {
    LENGTH + record.len()
}

pub fn write_batch<'a>(records: impl IntoIterator<Item = &'a Bytes>) -> Bytes {
    let mut into = BytesMut::new();
    for record in records {
        into.put_u32_le(u32::try_from(record.len()).unwrap_or(u32::MAX));
        into.put_slice(record);
    }
    into.freeze()
}

/// Decodes the replicated records of a batch one after the other. Ends at the first record that is
/// cut off.
pub fn read_batch(batch: &[u8]) -> impl Iterator<Item = Result<Record, MalformedRecord>> {
    let mut rest = Some(batch);
    std::iter::from_fn(move || {
        let bytes = rest.take().filter(|bytes| !bytes.is_empty())?;
        let parts = bytes
            .split_first_chunk::<LENGTH>()
            .and_then(|(length, behind)| {
                let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
                behind.split_at_checked(length)
            });
        let Some((record, behind)) = parts else {
            return Some(Err(MalformedRecord));
        };

        rest = Some(behind);
        Some(read(record))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Group;
    use proptest::prelude::*;

    fn record(id: u8, groups: usize) -> Record {
        let group = |number| Group {
            number,
            stamp: 7,
            content: Bytes::from_static(b"{}"),
            ..Group::default()
        };

        Record {
            id: vec![id; 16].into(),
            kind: 1,
            groups: (0..groups as u32).map(group).collect(),
            end: None,
        }
    }

    #[test]
    fn a_batch_is_read_as_it_was_written() {
        let records = [record(1, 0), record(2, 3), record(3, GROUPS_MAX)];
        let written: Vec<Bytes> = records
            .iter()
            .map(|record| record.encode_to_vec().into())
            .collect();

        let batch = write_batch(&written);
        assert_eq!(
            batch.len(),
            written
                .iter()
                .map(|record| size_in_batch(record))
                .sum::<usize>()
        );
        assert_eq!(
            read_batch(&batch).collect::<Result<Vec<_>, _>>(),
            Ok(records.to_vec())
        );

        let cut: Vec<_> = read_batch(&batch[..batch.len() - 1]).collect();
        assert_eq!(
            cut,
            [
                Ok(records[0].clone()),
                Ok(records[1].clone()),
                Err(MalformedRecord)
            ]
        );
        assert_eq!(read_batch(&[]).count(), 0);
    }

    #[test]
    fn a_record_has_no_more_groups_than_it_may() {
        assert_eq!(
            read(&record(1, GROUPS_MAX + 1).encode_to_vec()),
            Err(MalformedRecord)
        );
        assert_eq!(read(&vec![0x7a; BYTES_MAX + 1]), Err(MalformedRecord));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_to_their_end(
            bytes in proptest::collection::vec(any::<u8>(), 0..300),
        ) {
            prop_assert!(read_batch(&bytes).count() <= bytes.len());
        }
    }
}
