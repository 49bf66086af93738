//! Makes one backup, and removes the oldest.

use super::{
    BackupArgs, BackupSummary, STREAM, contents,
    directory::{self, BackupDirectory},
    refused,
};
use crate::cli::{
    CliContext, CliError, OutputFormat, Terminal, backup_files,
    configured_node::{ConfiguredNode, retry_while_in_use},
};
use ::cluster::store::{Backup, BackupLabel};
use config::Secret;
use membership::cluster_node::needs_records;
use records::clients::format_date;
use serde_json::json;
use std::{io, path::Path, time::SystemTime};

pub(super) struct BackupJob<'a> {
    pub(super) args: &'a BackupArgs,
    pub(super) to: &'a Path,
    pub(super) here: ConfiguredNode,
    pub(super) passphrase: Secret,
    pub(super) context: &'a CliContext,
}

pub(super) enum BackupFailure {
    /// The node has not started yet, or waits for the records of its cluster.
    NoState(CliError),
    /// The state lacks something that the last backup has.
    Loss(CliError),
    Other(CliError),
}

impl BackupFailure {
    pub(super) fn into_error(self) -> CliError {
        let (Self::NoState(error) | Self::Loss(error) | Self::Other(error)) = self;
        error
    }

    pub(super) fn text(&self) -> String {
        let (Self::NoState(error) | Self::Loss(error) | Self::Other(error)) = self;
        error.help.as_ref().map_or_else(
            || error.message.clone(),
            |help| format!("{}; {help}", error.message),
        )
    }
}

impl From<CliError> for BackupFailure {
    fn from(error: CliError) -> Self {
        Self::Other(error)
    }
}

impl BackupJob<'_> {
    /// The node whose backups `--every` and `--keep` count; `None` for all.
    pub(super) fn own_name(&self) -> Option<&str> {
        (!self.args.any_node).then_some(&*self.here.node.name)
    }

    /// Reads the directory of the backups. `None` if the backup goes to a file or to standard
    /// output.
    pub(super) fn directory(&self) -> Result<Option<BackupDirectory>, CliError> {
        let flag = self
            .args
            .keep
            .and(Some("`--keep`"))
            .or(self.args.every.and(Some("`--every`")));

        match (
            BackupDirectory::read(&*self.context.world.disk(), self.to)?,
            flag,
        ) {
            (None, Some(flag)) => Err(refused(format!(
                "{flag} requires a directory, but {} is not one; create the directory first",
                self.to.display()
            ))),
            (directory, _) => Ok(directory),
        }
    }

    /// Fails if the state has lost something since the last backup. Returns whether that is whole.
    pub(super) fn compare(&self) -> Result<bool, BackupFailure> {
        self.require_no_loss(self.directory()?.as_ref(), &self.read_state()?)
    }

    /// Returns the time of the backup.
    pub(super) fn make(&self, terminal: &mut Terminal<'_>) -> Result<SystemTime, BackupFailure> {
        // Before the state, so that no backup in it is newer than that.
        let directory = self.directory()?;
        let mut backup = self.read_state()?;
        let made = self.context.world.wall_time();
        let node = &self.here.node;
        let cluster = node.cluster.as_ref().map(|cluster| cluster.name.clone());
        let label = BackupLabel {
            cluster,
            region: node.region.clone(),
            node: node.name.clone(),
            created_at: format_date(made),
        };
        let file = if directory.is_some() {
            self.to.join(directory::file_name(&label))
        } else {
            self.to.into()
        };

        if let Err(failure) = self.require_no_loss(directory.as_ref(), &backup) {
            if let Some(directory) = &directory
                && let Err(error) = self.set_aside(&backup, label, (directory, &file), terminal)
            {
                write!(terminal.err, "{error}").map_err(CliError::from)?;
            }
            return Err(failure);
        }

        self.add_files(&mut backup)?;
        let bytes = self.write(&backup, label.clone(), &file, terminal)?;
        self.print(
            &backup,
            &BackupSummary::new(&file, bytes, label, &backup),
            terminal,
        )?;

        if let (Some(keep), Some(directory)) = (self.args.keep, directory) {
            let others = directory
                .newest_first(self.own_name())
                .filter(|other| other.path != file);
            for old in others.skip(usize::from(keep) - 1) {
                // The latest backup may be of a state that was already lost.
                if self.args.accept_loss || !self.has_more_than(&old.path, &backup) {
                    self.remove(&old.path)?;
                } else {
                    let path = old.path.display();
                    writeln!(
                        terminal.err,
                        "kept {path} because it contains data missing from the node's state; \
                         delete it manually when no longer needed"
                    )
                    .map_err(CliError::from)?;
                }
            }
        }

        Ok(made)
    }

    /// Saves a state that must not become the latest backup, because it may have keys that were
    /// created after its loss.
    fn set_aside(
        &self,
        backup: &Backup,
        label: BackupLabel,
        (directory, file): (&BackupDirectory, &Path),
        terminal: &mut Terminal<'_>,
    ) -> Result<(), CliError> {
        let file = file.with_extension(directory::INCOMPLETE);
        self.write(backup, label, &file, terminal)?;
        writeln!(
            terminal.err,
            "saved the node's possibly incomplete state to {} instead of a regular backup",
            file.display()
        )?;

        directory
            .incomplete(self.own_name())
            .filter(|old| old.path != file && !self.has_more_than(&old.path, backup))
            .try_for_each(|old| self.remove(&old.path))
    }

    fn read_state(&self) -> Result<Backup, BackupFailure> {
        let Self { here, context, .. } = self;
        let backup =
            retry_while_in_use(|| Backup::read_from(context.world.disk(), &here.directory))?;
        if backup.is_empty() {
            return Err(BackupFailure::NoState(refused(format!(
                "no node state found in {}",
                here.directory.display()
            ))));
        }

        if backup.lacks_records()
            && context
                .files(&here.file)
                .load_without_secrets(&*context.world)
                .gateway
                .as_ref()
                .is_none_or(needs_records)
        {
            return Err(BackupFailure::NoState(CliError {
                help: Some(
                    "back up a node that is ready; run `shoal status` to see what this node is \
                     waiting for"
                        .into(),
                ),
                ..refused(format!(
                    "the node in {} has not yet received the cluster's clients and API keys",
                    here.directory.display()
                ))
            }));
        }

        Ok(backup)
    }

    fn add_files(&self, backup: &mut Backup) -> Result<(), CliError> {
        let Self {
            args,
            here,
            context,
            ..
        } = self;
        let room = backup.room();

        // The books come before the messages, so that they know of none that the backup lacks.
        let directories = [
            (!args.no_usage, usage::DIRECTORY, 1),
            (args.queues, queues::BOOKS_DIRECTORY, 1),
            (args.queues, queues::DIRECTORY, 2),
        ];
        for (_, directory, rounds) in directories.into_iter().filter(|(is_wanted, ..)| *is_wanted) {
            backup_files::copy(
                &*context.world.disk(),
                (&here.directory, directory),
                rounds,
                room,
                &mut backup.files,
            )
            .map_err(|error| CliError {
                help: (error.kind() == io::ErrorKind::FileTooLarge).then(|| {
                    "backups are limited to 1 GiB; omit `--queues` or pass `--no-usage`, and copy \
                     that directory separately"
                        .into()
                }),
                ..refused(format!(
                    "cannot add {} to the backup: {error}",
                    here.directory.join(directory).display()
                ))
            })?;
        }

        Ok(())
    }

    /// Returns the number of bytes written.
    fn write(
        &self,
        backup: &Backup,
        label: BackupLabel,
        file: &Path,
        terminal: &mut Terminal<'_>,
    ) -> Result<usize, CliError> {
        let random = crate::cli::cluster::random_key()?;
        let content = backup.encrypt(
            label,
            &self.passphrase,
            std::array::from_fn(|at| random.bits()[at]),
        )?;

        let written = if file == Path::new(STREAM) {
            terminal
                .out
                .write_all(&content)
                .and_then(|()| terminal.out.flush())
        } else {
            self.context.world.disk().replace_secret(file, &content)
        };

        written.map_err(|error| refused(format!("cannot write {}: {error}", file.display())))?;

        Ok(content.len())
    }

    fn remove(&self, file: &Path) -> Result<(), CliError> {
        let removed = self
            .context
            .world
            .disk()
            .remove(file)
            .or_else(::cluster::unless_missing);
        removed.map_err(|error| refused(format!("cannot remove {}: {error}", file.display())))
    }

    fn print(
        &self,
        backup: &Backup,
        summary: &BackupSummary,
        terminal: &mut Terminal<'_>,
    ) -> Result<(), CliError> {
        match self.args.output {
            _ if summary.file == STREAM => {}
            OutputFormat::Json => writeln!(terminal.out, "{:#}", json!(summary))?,
            OutputFormat::Text => writeln!(terminal.out, "{}", summary.file)?,
        }

        writeln!(
            terminal.err,
            "backed up {} records (clients, API keys and other data) and this node's state \
             ({} bytes)",
            backup.len(),
            summary.bytes
        )?;
        write!(terminal.err, "{}", contents(backup))?;

        let node = &self.here.node;
        if node
            .cluster
            .as_ref()
            .is_some_and(|cluster| !cluster.has_external_certificates)
            && !backup.can_restore_region(&node.region)
        {
            writeln!(
                terminal.err,
                "this node cannot sign certificates, so this backup cannot recover a region that \
                 has lost all its nodes; also back up a node that holds the region's CA"
            )?;
        }

        Ok(())
    }
}
