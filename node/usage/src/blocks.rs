//! The format of a usage file: blocks of sorted, compressed rows.
//!
//! A block consists of the length and the checksum of its header (four bytes each), the header, and
//! the rows. Each version of a file appends one or more blocks with the counts since the previous
//! version. The first version in a file is called its base, and includes the counts of all earlier
//! versions.

use crate::rows;
use prost::Message as _;
use std::io;

/// The bytes of rows at which a block of a usage file ends. One client's rows are found by
/// decompressing one or two blocks.
const BLOCK_SIZE: usize = 64 << 10;

const ROWS_SIZE_MAX: usize = 2 * BLOCK_SIZE;
const HEAD_SIZE_MAX: usize = 4 << 10;

/// The metadata of one version of a usage file. Each version adds what was counted since the
/// version before.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct FileVersion {
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    /// The time up to which this version of the usage file has counts, in seconds since 1970.
    #[prost(uint64, tag = "2")]
    pub(super) counted_until: u64,
    /// Whether this is the last version of the usage file, because the file's time span is over or
    /// its node has shut down cleanly.
    #[prost(bool, tag = "3")]
    pub(super) is_final: bool,
    #[prost(bool, tag = "4")]
    pub(super) is_base: bool,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct BlockHead {
    /// The version of the usage file that this block completes. Only the last block of a version
    /// has it, and the version is valid once that is written.
    #[prost(message, optional, tag = "1")]
    pub(super) completes: Option<FileVersion>,
    #[prost(bytes, tag = "2")]
    pub(super) first_key: Vec<u8>,
    #[prost(bytes, tag = "3")]
    pub(super) last_key: Vec<u8>,
    #[prost(uint32, tag = "4")]
    size: u32,
    #[prost(fixed32, tag = "5")]
    checksum: u32,
}

pub(super) struct Block {
    pub(super) head: BlockHead,
    /// The offset in the usage file at which the block's rows begin.
    offset: u64,
}

/// The bytes of a file, on the disk or in memory.
pub(super) enum FileContent<'a> {
    Disk(Box<dyn cluster::DiskFile>, u64),
    Memory(&'a [u8]),
}

/// Encodes one version of a usage file with these rows, which may have any order and the same key
/// several times.
pub(super) fn encode(unsorted: &[u8], version: FileVersion) -> Vec<u8> {
    let (mut out, mut block, mut head) = (Vec::new(), Vec::new(), BlockHead::default());
    rows::sum_sorted(
        unsorted,
        |key| key.first().copied().unwrap_or_default(),
        |key, numbers| {
            if block.len() >= BLOCK_SIZE {
                append_block(&mut out, std::mem::take(&mut head), &block);
                block.clear();
            }

            if block.is_empty() {
                head.first_key = key.into();
            }

            key.clone_into(&mut head.last_key);
            rows::append(&mut block, key, numbers);
        },
    );

    append_block(
        &mut out,
        BlockHead {
            completes: Some(version),
            ..head
        },
        &block,
    );

    out
}

fn append_block(out: &mut Vec<u8>, head: BlockHead, rows: &[u8]) {
    let packed = pack(rows);
    let head = BlockHead {
        size: packed.len() as u32,
        checksum: crc32fast::hash(&packed),
        ..head
    }
    .encode_to_vec();

    out.extend(
        (head.len() as u32)
            .to_le_bytes()
            .into_iter()
            .chain(crc32fast::hash(&head).to_le_bytes()),
    );
    out.extend_from_slice(&head);
    out.extend_from_slice(&packed);
}

pub(super) fn pack(rows: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(rows, 1).expect("compressing into memory has no cause to fail")
}

impl Block {
    pub(super) fn end(&self) -> u64 {
        self.offset + u64::from(self.head.size)
    }
}

impl FileContent<'_> {
    pub(super) fn length(&self) -> u64 {
        match self {
            Self::Disk(_, length) => *length,
            Self::Memory(bytes) => bytes.len() as u64,
        }
    }

    pub(super) fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        if offset.saturating_add(length as u64) > self.length() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        match self {
            Self::Memory(bytes) => Ok(bytes[offset as usize..][..length].to_vec()),
            Self::Disk(file, _) => {
                let mut bytes = vec![0; length];
                file.read_at(offset, &mut bytes).map(|()| bytes)
            }
        }
    }

    /// Iterates over the blocks of a usage file, up to its end or to a block that is cut off or has
    /// a damaged head.
    pub(super) fn blocks(&self) -> impl Iterator<Item = Block> {
        std::iter::successors(self.block_at(0), |block| self.block_at(block.end()))
    }

    fn block_at(&self, offset: u64) -> Option<Block> {
        let prefix = u64::from_le_bytes(self.read(offset, 8).ok()?.try_into().ok()?);
        let (length, checksum) = (prefix as u32 as usize, (prefix >> 32) as u32);
        let head = Some(length)
            .filter(|length| (1..=HEAD_SIZE_MAX).contains(length))
            .and_then(|length| self.read(offset + 8, length).ok())?;
        if crc32fast::hash(&head) != checksum {
            return None;
        }

        let head = BlockHead::decode(&*head).ok()?;
        Some(Block {
            head,
            offset: offset + 8 + length as u64,
        })
        .filter(|block| block.end() <= self.length())
    }

    /// Reads the compressed rows of a block of a usage file. `None` if they are damaged.
    pub(super) fn packed_rows(&self, block: &Block) -> Option<Vec<u8>> {
        self.read(block.offset, block.head.size as usize)
            .ok()
            .filter(|packed| crc32fast::hash(packed) == block.head.checksum)
    }
}

/// Decompresses the blocks of usage files one after the other, and reuses its buffer for them.
#[derive(Default)]
pub(super) struct Unpacker {
    context: zstd::bulk::Decompressor<'static>,
    rows: Vec<u8>,
}

impl Unpacker {
    /// Decompresses the rows of a block. `None` if they are damaged.
    pub(super) fn rows(&mut self, content: &FileContent<'_>, block: &Block) -> Option<&[u8]> {
        self.rows.clear();
        self.rows.reserve(ROWS_SIZE_MAX);
        self.context
            .decompress_to_buffer(&content.packed_rows(block)?, &mut self.rows)
            .ok()
            .map(|_| &*self.rows)
    }
}
