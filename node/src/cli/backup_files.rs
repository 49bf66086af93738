//! Copies the directories with usage files and queued messages into a backup. The node may be
//! running meanwhile.

use ::cluster::{Disk, unless_missing};
use std::{collections::BTreeMap, io, path::Path};

/// The contents of copied files, by their paths below the `state_dir`.
pub(super) type CopiedFiles = BTreeMap<String, Vec<u8>>;

/// Copies the files of one directory of the `state_dir` into `files`. Fails with `FileTooLarge` if
/// all files together would have more than `size_max` bytes.
///
/// The files of a queue only grow, and a message is written to its new place before it is finished
/// at its old one. So a second round that adds what has come meanwhile misses no message that has
/// moved during the first.
pub(super) fn copy(
    disk: &dyn Disk,
    (state_dir, directory): (&Path, &str),
    rounds: usize,
    size_max: usize,
    files: &mut CopiedFiles,
) -> io::Result<()> {
    let mut size = files.values().map(Vec::len).sum::<usize>();
    let path = disk.real_path(&state_dir.join(directory))?;
    for path in (0..rounds).map(|_| disk.list(&path).or_else(unless_missing)) {
        for path in path? {
            let Some(name) = path
                .file_name()
                .and_then(|name| name.to_str())
                .filter(|name| !name.ends_with(".new"))
            else {
                continue;
            };

            // Its node may have deleted it since.
            let file = match disk.open_to_serve(&path) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::NotFound | io::ErrorKind::IsADirectory
                    ) =>
                {
                    continue;
                }
                opened => {
                    opened
                        .map_err(|error| {
                            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
                        })?
                        .0
                }
            };

            let content = files.entry(format!("{directory}/{name}")).or_default();
            let before = content.len();
            let length = usize::try_from(file.length()?).unwrap_or(usize::MAX);
            if length > before {
                size = size
                    .checked_add(length - before)
                    .filter(|size| *size <= size_max)
                    .ok_or(io::ErrorKind::FileTooLarge)?;
                content.resize(length, 0);
                file.read_at(before as u64, &mut content[before..])?;
            }
        }
    }

    Ok(())
}
