//! Compares a node's state with the backups that a new one would take the place of: the newest of
//! this node, and the newest of its cluster.

use super::{
    STREAM,
    directory::{BackupDirectory, BackupFile, parse_time},
    job::{BackupFailure, BackupJob},
    refused, restore,
};
use crate::cli::CliError;
use ::cluster::store::{Backup, BackupError, BackupLabel};
use admin::backup_report::BackupReport;
use std::{
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// The node that has made a backup.
#[derive(Clone, Copy, PartialEq)]
enum Author {
    ThisNode,
    Peer,
    /// Another node, where this one has no backup yet.
    Predecessor,
}

impl BackupJob<'_> {
    /// Returns whether this node's newest backup in the directory is whole.
    pub(super) fn require_no_loss(
        &self,
        directory: Option<&BackupDirectory>,
        state: &Backup,
    ) -> Result<bool, BackupFailure> {
        if self.args.accept_loss || self.to == Path::new(STREAM) {
            return Ok(true);
        }
        let Some(directory) = directory else {
            if self.replaces_unrelated_backup(state) {
                return Ok(true);
            }
            return self.compare_with(self.to, Author::ThisNode, state);
        };

        let own = self.compare_with_newest(
            directory.newest_first(self.own_name()),
            Author::ThisNode,
            state,
        )?;

        // A node without a cluster may share the directory with unrelated ones, or have got a new
        // name.
        if self.here.node.cluster.is_some()
            || own.is_none()
                && (!state.has_clients() || directory.incomplete(self.own_name()).next().is_some())
        {
            let later = directory
                .newest_first(None)
                .take_while(|file| own.is_none_or(|own| own.path != file.path));
            match self.compare_with_newest(
                later,
                if own.is_some() {
                    Author::Peer
                } else {
                    Author::Predecessor
                },
                state,
            ) {
                Err(BackupFailure::Loss(error)) if own.is_some() => {
                    let help = "retry once this node catches up; if no member has the missing \
                                data, restore that backup or pass `--accept-loss`";
                    let message = format!("this node is behind its cluster: {}", error.message);
                    return Err(BackupFailure::Other(CliError {
                        help: Some(help.into()),
                        ..refused(message)
                    }));
                }
                compared => _ = compared?,
            }
        }

        let newest = directory
            .newest_first(self.own_name())
            .find(|file| file.created_at <= self.context.world.wall_time());
        Ok(own.map(|file| &file.path) == newest.map(|file| &file.path))
    }

    /// Whether the target file is the backup of another node that this one has nothing to do with. A
    /// node without clients may be that node under a new name, after it has lost its state.
    fn replaces_unrelated_backup(&self, state: &Backup) -> bool {
        let node = &self.here.node;
        let Ok(Some(label)) = BackupLabel::from_file(&*self.context.world.disk(), self.to) else {
            return false;
        };

        let is_of_own_cluster = label.cluster.is_some()
            && label.cluster.as_ref() == node.cluster.as_ref().map(|cluster| &cluster.name);
        label.node != node.name && !is_of_own_cluster && state.has_clients()
    }

    /// Compares with the first of these files that says something about the state, and returns it.
    fn compare_with_newest<'f>(
        &self,
        files: impl Iterator<Item = &'f BackupFile>,
        author: Author,
        state: &Backup,
    ) -> Result<Option<&'f BackupFile>, BackupFailure> {
        for file in files {
            // A backup with a time in the future may be older than the next one.
            if self.compare_with(&file.path, author, state)?
                && file.created_at <= self.context.world.wall_time()
            {
                return Ok(Some(file));
            }
        }

        Ok(None)
    }

    pub(super) fn has_more_than(&self, file: &Path, state: &Backup) -> bool {
        matches!(
            self.compare_with(file, Author::Peer, state),
            Err(BackupFailure::Loss(_))
        )
    }

    /// Returns when this state was last backed up to this place, by the report that is a part of
    /// it.
    pub(super) fn last_reported(&self) -> Option<SystemTime> {
        let report = BackupReport::read(&*self.context.world.disk(), &self.here.directory).ok()?;
        let made = report
            .filter(|report| std::path::absolute(self.to).is_ok_and(|to| to == report.to))?
            .created_at?;
        UNIX_EPOCH.checked_add(Duration::from_secs(made.saturating_add(1)))
    }

    /// Returns `false` if the file says nothing about this state: it is gone, damaged, or of
    /// another cluster.
    fn compare_with(
        &self,
        file: &Path,
        author: Author,
        state: &Backup,
    ) -> Result<bool, BackupFailure> {
        let is_own = author == Author::ThisNode;
        let disk = self.context.world.disk();
        let node = &self.here.node;
        let is_related = |label: &BackupLabel| {
            is_own || label.cluster.as_ref() == node.cluster.as_ref().map(|cluster| &cluster.name)
        };

        let read = BackupLabel::from_file(&*disk, file)
            .and_then(|label| {
                label
                    .filter(is_related)
                    .map(|label| Ok((label, restore::read(&*disk, file)?)))
                    .transpose()
            })
            .or_else(::cluster::unless_missing);

        let (label, content) = match read {
            Ok(Some(read)) => read,
            Err(error) if is_own => {
                return Err(refused(format!(
                    "cannot compare the node's state with its last backup {}: {error}",
                    file.display()
                ))
                .into());
            }
            // Other nodes may write as other users. Their backups are not removed.
            Ok(None) | Err(_) => return Ok(false),
        };

        let message = match restore::decrypt(&content, &self.passphrase) {
            Ok((_, earlier)) => match state.loss_since(
                &earlier,
                label.node == node.name,
                self.context.world.wall_time(),
            ) {
                Some(loss) => format!(
                    "the node's state is missing data ({loss}) that is in the backup taken at {}, \
                     so that backup remains the latest",
                    label.created_at
                ),
                None => return Ok(true),
            },
            Err(BackupError::Passphrase | BackupError::Format(_)) => {
                if author == Author::Peer
                    || parse_time(&label.created_at).is_some_and(|made| {
                        state.is_older_than(made)
                            || !state.has_had_clients() && self.last_reported() >= Some(made)
                    })
                {
                    return Ok(true);
                }

                format!(
                    "the node's state may have been lost: none of its data predates the backup \
                     taken at {}; cannot verify this because that backup uses a different \
                     passphrase or format",
                    label.created_at
                )
            }
            Err(_) => return Ok(false),
        };

        let other = if author == Author::Predecessor {
            format!(
                "that backup is from node `{}`; to replace that node, ",
                label.node
            )
        } else {
            String::new()
        };

        let help = format!(
            "{other}{}; if the loss is acceptable, retry with `--accept-loss`",
            self.way_back(file)
        );

        Err(BackupFailure::Loss(CliError {
            help: Some(help),
            ..refused(message)
        }))
    }

    /// Says how this backup is restored.
    fn way_back(&self, file: &Path) -> String {
        let upgrade =
            "run `helm upgrade RELEASE CHART --reset-then-reuse-values --set restore.file=";
        let name = file.file_name().unwrap_or_default().display();

        // Only the chart sets this variable.
        match self
            .context
            .environment
            .get("SHOAL_STATE_IS_TEMPORARY")
            .map(String::as_str)
        {
            Some("true") => format!("{upgrade}latest`"),
            Some(_) => format!(
                "{upgrade}{name}`, then `kubectl delete --wait=false pvc/state-{0} pod/{0}`",
                self.here.node.name
            ),
            None => {
                let whole = |path: &Path| {
                    std::path::absolute(path)
                        .unwrap_or_else(|_| path.into())
                        .display()
                        .to_string()
                };

                let passphrase = self
                    .args
                    .sealed
                    .passphrase_file
                    .as_ref()
                    .map(|file| format!(" --passphrase-file {}", whole(file)));

                let command = format!(
                    "shoal restore {} -c {}{}",
                    whole(file),
                    whole(&self.here.file),
                    passphrase.unwrap_or_default()
                );
                format!("stop the node, move its `state_dir` away, and run `{command}`")
            }
        }
    }
}
