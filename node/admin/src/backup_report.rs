//! The result of a node's regular backup. `shoal backup` writes it into the `state_dir`, and the
//! node makes a problem of it.

use cluster::Disk;
use config::format_duration;
use records::clients::format_date;
use serde::{Deserialize, Serialize};
use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use telemetry::problems::ProblemKind;

pub const FILE: &str = "backup.json";

/// What a backup may be late by, in addition to a quarter of its interval.
const GRACE: Duration = Duration::from_secs(600);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupReport {
    /// The directory or file that the backups go to.
    pub to: PathBuf,
    /// Whether the backup runs by a schedule. One that is made by hand, to another place, then
    /// leaves this report alone.
    pub is_scheduled: bool,
    pub every_s: Option<u64>,
    /// When the first backup was tried, in seconds since 1970.
    pub since: u64,
    /// When the latest good backup was made.
    #[serde(rename = "made")]
    pub created_at: Option<u64>,
    /// Why the last attempt has failed.
    pub failure: Option<String>,
    /// What the state lacks of the latest good backup, and how to restore it.
    pub loss: Option<String>,
}

impl BackupReport {
    pub fn read(disk: &dyn Disk, state_dir: &Path) -> io::Result<Option<Self>> {
        let file = state_dir.join(FILE);
        if disk.is_absent(&file) {
            Ok(None)
        } else {
            Ok(serde_json::from_slice(&disk.read(&file)?)?)
        }
    }

    pub fn write(&self, disk: &dyn Disk, state_dir: &Path) -> io::Result<()> {
        disk.replace_secret(&state_dir.join(FILE), &serde_json::to_vec(self)?)
    }

    pub fn problem(&self, wall: SystemTime) -> Option<(ProblemKind, String)> {
        if let Some(loss) = &self.loss {
            return Some((ProblemKind::StateLost, loss.clone()));
        }

        Some((
            ProblemKind::BackupFailing,
            self.failure.clone().or_else(|| self.delay(wall))?,
        ))
    }

    fn delay(&self, wall: SystemTime) -> Option<String> {
        let every = Duration::from_secs(self.every_s?);
        let last =
            UNIX_EPOCH.checked_add(Duration::from_secs(self.created_at.unwrap_or(self.since)))?;
        (wall.duration_since(last).ok()?.saturating_sub(every) > every / 4 + GRACE).then(|| {
            format!(
                "expected a backup to {} every {}, but none has been made since {}; if backups \
                 were disabled on purpose, run `shoal backup --forget`",
                self.to.display(),
                format_duration(every),
                format_date(last)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daily_backup_is_overdue_after_30_hours_and_one_without_an_interval_never() {
        let daily = BackupReport {
            every_s: Some(86_400),
            created_at: Some(0),
            ..BackupReport::default()
        };
        let after = |report: &BackupReport, hours: u64| {
            report
                .problem(UNIX_EPOCH + Duration::from_secs(hours * 3_600))
                .map(|it| it.0)
        };

        assert_eq!(
            [after(&daily, 30), after(&daily, 31)],
            [None, Some(ProblemKind::BackupFailing)]
        );
        assert_eq!(
            after(
                &BackupReport {
                    created_at: None,
                    ..daily.clone()
                },
                31
            ),
            Some(ProblemKind::BackupFailing)
        );
        assert_eq!(
            after(
                &BackupReport {
                    every_s: None,
                    ..daily
                },
                10_000
            ),
            None
        );
    }
}
