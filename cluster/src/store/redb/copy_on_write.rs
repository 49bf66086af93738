//! A file for redb that is never modified: writes are kept in memory.

use crate::{DiskFile, lock};
use redb::{BackendError, StorageBackend};
use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{Mutex, MutexGuard},
};

/// The page size of redb.
const PAGE: usize = 4096;

/// A redb backend that reads from a file and never modifies it: written pages are kept in memory.
pub(super) struct CopyOnWriteFile {
    file: Box<dyn DiskFile>,
    over: Mutex<CopyOnWritePages>,
}

struct CopyOnWritePages {
    length: u64,
    /// How many bytes at the start of the file on disk are still read from it. After a truncation,
    /// bytes beyond them read as zeros even if the file grows again.
    visible: u64,
    pages: BTreeMap<u64, Box<[u8]>>,
}

impl CopyOnWriteFile {
    pub(super) fn new(file: Box<dyn DiskFile>, length: u64) -> Self {
        Self {
            file,
            over: Mutex::new(CopyOnWritePages {
                length,
                visible: length,
                pages: BTreeMap::new(),
            }),
        }
    }

    fn over(&self) -> MutexGuard<'_, CopyOnWritePages> {
        lock(&self.over)
    }

    /// Reads from the file on disk. Bytes beyond the first `visible` read as zeros.
    fn read_visible(&self, visible: u64, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let there = usize::try_from(visible.saturating_sub(offset))
            .unwrap_or(usize::MAX)
            .min(out.len());
        let (there, beyond) = out.split_at_mut(there);
        beyond.fill(0);

        if there.is_empty() {
            Ok(())
        } else {
            self.file.read_at(offset, there)
        }
    }
}

/// Splits a range into pages: the number of each page, the offset in it, and the number of bytes.
fn pages(mut offset: u64, mut length: usize) -> impl Iterator<Item = (u64, usize, usize)> {
    std::iter::from_fn(move || {
        let page = offset / PAGE as u64;
        let from = (offset % PAGE as u64) as usize;
        let some = length.min(PAGE - from);
        (offset, length) = (offset + some as u64, length - some);
        (some > 0).then_some((page, from, some))
    })
}

impl StorageBackend for CopyOnWriteFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.over().length)
    }

    fn read(&self, offset: u64, mut out: &mut [u8]) -> Result<(), BackendError> {
        let over = self.over();
        if offset
            .checked_add(out.len() as u64)
            .is_none_or(|end| end > over.length)
        {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }

        for (page, from, some) in pages(offset, out.len()) {
            let (now, rest) = out.split_at_mut(some);
            match over.pages.get(&page) {
                Some(page) => now.copy_from_slice(&page[from..from + some]),
                None => self.read_visible(over.visible, page * PAGE as u64 + from as u64, now)?,
            }
            out = rest;
        }

        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let mut over = self.over();
        if length < over.length {
            over.pages.split_off(&length.div_ceil(PAGE as u64));
            if let Some(page) = over.pages.get_mut(&(length / PAGE as u64)) {
                page[(length % PAGE as u64) as usize..].fill(0);
            }
        }

        (over.length, over.visible) = (length, over.visible.min(length));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, mut data: &[u8]) -> Result<(), BackendError> {
        let mut over = self.over();
        over.length = over.length.max(offset + data.len() as u64);
        for (page, from, some) in pages(offset, data.len()) {
            if !over.pages.contains_key(&page) {
                let mut was = vec![0; PAGE];
                self.read_visible(over.visible, page * PAGE as u64, &mut was)?;
                over.pages.insert(page, was.into());
            }

            let (now, rest) = data.split_at(some);
            if let Some(page) = over.pages.get_mut(&page) {
                page[from..from + some].copy_from_slice(now);
            }
            data = rest;
        }

        Ok(())
    }
}

impl fmt::Debug for CopyOnWriteFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CopyOnWriteFile")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::sync::Arc;

    /// A file that panics on writes.
    struct Written(Arc<[u8]>);

    impl DiskFile for Written {
        fn length(&self) -> io::Result<u64> {
            Ok(self.0.len() as u64)
        }

        fn resize(&self, _: u64) -> io::Result<()> {
            unreachable!("it is only read")
        }

        fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
            into.copy_from_slice(&self.0[offset as usize..][..into.len()]);
            Ok(())
        }

        fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
            unreachable!("it is only read")
        }

        fn sync(&self) -> io::Result<()> {
            unreachable!("it is only read")
        }

        fn unlock(&self) -> io::Result<()> {
            unreachable!("it is only read")
        }

        fn lock(&self) -> io::Result<bool> {
            unreachable!("it is only read")
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Resize(usize),
        Write(usize, Vec<u8>),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let at = || 0..4 * PAGE;
        let write = (at(), proptest::collection::vec(1..=u8::MAX, 0..2 * PAGE))
            .prop_map(|(at, bytes)| Step::Write(at, bytes));
        proptest::collection::vec(prop_oneof![at().prop_map(Step::Resize), write], 0..12)
    }

    proptest! {
        #[test]
        fn reads_return_what_was_written(
            first in proptest::collection::vec(1..=u8::MAX, 0..3 * PAGE),
            steps in steps(),
        ) {
            let copy =
                CopyOnWriteFile::new(Box::new(Written(first.clone().into())), first.len() as u64);
            let mut file = first;
            for step in steps {
                match step {
                    Step::Resize(length) => {
                        file.resize(length, 0);
                        copy.set_len(length as u64)?;
                    }
                    Step::Write(at, bytes) => {
                        file.resize(file.len().max(at + bytes.len()), 0);
                        file[at..][..bytes.len()].copy_from_slice(&bytes);
                        copy.write(at as u64, &bytes)?;
                    }
                }

                let mut read = vec![0; file.len()];
                copy.read(0, &mut read)?;
                prop_assert!(read == file && copy.len()? == file.len() as u64);

                let middle = file.len() / 3..file.len() / 2;
                let mut read = vec![0; middle.len()];
                copy.read(middle.start as u64, &mut read)?;
                prop_assert!(read == file[middle]);
                prop_assert!(copy.read(file.len() as u64, &mut [0]).is_err());
            }
        }
    }
}
