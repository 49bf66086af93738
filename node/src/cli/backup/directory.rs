//! A directory of backups. Each file name contains the node's name and the time of the backup.

use super::{STREAM, refused};
use crate::cli::CliError;
use ::cluster::{Disk, store::BackupLabel};
use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// The extension of a backup that lacks something of an earlier one. No release takes such a file
/// for the latest.
pub(super) const INCOMPLETE: &str = "incomplete";

pub(super) struct BackupDirectory(Vec<BackupFile>);

pub(super) struct BackupFile {
    pub(super) path: PathBuf,
    pub(super) node: String,
    pub(super) created_at: SystemTime,
    is_complete: bool,
}

pub(super) fn file_name(label: &BackupLabel) -> String {
    format!(
        "shoal-{}-{}.backup",
        label.node,
        label.created_at.replace([':', '-'], "")
    )
}

pub(super) fn parse_time(text: &str) -> Option<SystemTime> {
    let time: jiff::Timestamp = text.parse().ok()?;
    let since_1970 = u64::try_from(time.as_millisecond()).ok()?;
    Some(SystemTime::UNIX_EPOCH + Duration::from_millis(since_1970))
}

impl BackupFile {
    /// Reads the node and the time from a backup's file name. `None` for a file that `shoal backup`
    /// has not named.
    fn from_path(path: PathBuf) -> Option<Self> {
        let is_complete = match path.extension()?.to_str()? {
            "backup" => true,
            INCOMPLETE => false,
            _ => return None,
        };

        let (node, time) = path
            .file_stem()?
            .to_str()?
            .strip_prefix("shoal-")?
            .rsplit_once('-')?;

        Some(Self {
            node: node.into(),
            created_at: parse_time(time)?,
            is_complete,
            path,
        })
    }
}

impl BackupDirectory {
    /// Returns `None` if there is no directory at this path.
    pub(super) fn read(disk: &dyn Disk, directory: &Path) -> Result<Option<Self>, CliError> {
        use io::ErrorKind::{NotADirectory, NotFound};

        if directory == Path::new(STREAM) {
            return Ok(None);
        }

        match disk.list(directory) {
            Ok(paths) => Ok(Some(Self::from_paths(paths))),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
            Err(error) => Err(refused(format!(
                "cannot read {}: {error}",
                directory.display()
            ))),
        }
    }

    fn from_paths(paths: Vec<PathBuf>) -> Self {
        let mut files: Vec<BackupFile> = paths
            .into_iter()
            .filter_map(BackupFile::from_path)
            .collect();
        files.sort_by_key(|file| file.created_at);
        Self(files)
    }

    /// Returns the backups of one node, or of all nodes, the newest first.
    pub(super) fn newest_first(&self, node: Option<&str>) -> impl Iterator<Item = &BackupFile> {
        self.0
            .iter()
            .rev()
            .filter(move |file| file.is_complete && node.is_none_or(|node| file.node == node))
    }

    pub(super) fn incomplete(&self, node: Option<&str>) -> impl Iterator<Item = &BackupFile> {
        self.0
            .iter()
            .filter(move |file| !file.is_complete && node.is_none_or(|node| file.node == node))
    }

    /// The time of the newest backup that is younger than `every`. One from far in the future was
    /// made with a wrong clock, and does not count.
    pub(super) fn recent(
        &self,
        node: Option<&str>,
        every: Duration,
        now: SystemTime,
    ) -> Option<SystemTime> {
        for file in self.newest_first(node) {
            let age = now.duration_since(file.created_at);
            if age.unwrap_or_else(|ahead| ahead.duration()) < every {
                return Some(file.created_at);
            }
        }

        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_by_the_newest_of_its_node_and_other_files_do_not_count() {
        let names = [
            "shoal-a-20270101T020000Z.backup",
            "shoal-a-b-20270102T020000Z.backup",
            "shoal-a-copy.backup",
            "shoal-a-20270102T020000Z.incomplete",
            "shoal-a-20990101T020000Z.backup",
        ];
        let directory = BackupDirectory::from_paths(names.map(PathBuf::from).into());
        let now = parse_time("2027-01-02T03:00:00Z").expect("a time");
        let day = Duration::from_secs(86_400);
        assert_eq!(
            [Some("a"), Some("a-b"), Some("c"), None]
                .map(|node| directory.recent(node, day, now).is_none()),
            [true, false, true, false]
        );
        assert_eq!(directory.newest_first(Some("a")).count(), 2);
    }
}
