//! Compares a node's state with the backups that a new one would take the place of: the newest of this node, and the newest of its cluster.

use super::{
    STREAM,
    folder::{BackupFolder, parse_time},
    job::{BackupFailure, BackupJob},
    refused, restore,
};
use crate::cli::CliError;
use ::cluster::store::{Backup, BackupError, BackupLabel};
use std::path::Path;

impl BackupJob<'_> {
    pub(super) fn require_no_loss(&self, folder: Option<&BackupFolder>, state: &Backup) -> Result<(), BackupFailure> {
        if self.args.accept_loss || self.to == Path::new(STREAM) {
            return Ok(());
        }
        let Some(folder) = folder else { return self.compare_with(self.to, true, state).map(drop) };
        let mut has_compared = false;
        for file in folder.newest_first(None) {
            let is_own = self.own_name().is_none_or(|name| name == file.node);
            let is_wanted = is_own || !has_compared && self.here.node.cluster.is_some();
            // A backup with a time in the future may be older than the next one.
            if is_wanted && self.compare_with(&file.path, is_own, state)? && file.made <= self.context.world.wall_time() {
                has_compared = true;
                if is_own {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns `false` if the file says nothing about this state: it is gone, damaged, or of another cluster.
    fn compare_with(&self, file: &Path, is_own: bool, state: &Backup) -> Result<bool, BackupFailure> {
        let disk = self.context.world.disk();
        let node = &self.here.node;
        let is_related = |label: &BackupLabel| is_own || label.cluster.as_ref() == node.cluster.as_ref().map(|cluster| &cluster.name);
        let read = BackupLabel::of_file(&*disk, file)
            .and_then(|label| label.filter(is_related).map(|label| Ok((label, restore::read(&*disk, file)?))).transpose())
            .or_else(::cluster::unless_missing);
        let (label, content) = match read {
            Ok(Some(read)) => read,
            Err(error) if is_own => {
                return Err(refused(format!("the state cannot be compared with its last backup, {}: {error}", file.display())).into());
            }
            // Other nodes may write as other users. Their backups are not removed.
            Ok(None) | Err(_) => return Ok(false),
        };
        let message = match restore::decrypt(&content, &self.passphrase) {
            Ok((_, earlier)) => match state.loss_since(&earlier, label.node == node.name, self.context.world.wall_time()) {
                Some(loss) => format!("the state lacks {loss} in the backup of {}, which stays the latest", label.made),
                None => return Ok(true),
            },
            Err(BackupError::Passphrase | BackupError::Format(_)) => {
                if !is_own || parse_time(&label.made).is_some_and(|made| state.is_older_than(made)) {
                    return Ok(true);
                }
                format!("the state has nothing from before the backup of {}, which has another passphrase or format", label.made)
            }
            Err(_) => return Ok(false),
        };
        let help = format!("{}; if nothing is missed, repeat the backup with --accept-loss", self.way_back(file));
        Err(BackupFailure::Loss(CliError { help: Some(help), ..refused(message) }))
    }

    /// Says how this backup is restored.
    fn way_back(&self, file: &Path) -> String {
        let upgrade = "run `helm upgrade RELEASE CHART --reset-then-reuse-values --set restore.file=latest`";
        // Only the chart sets this variable.
        match self.context.environment.get("SHOAL_STATE_IS_TEMPORARY").map(String::as_str) {
            Some("true") => upgrade.into(),
            Some(_) => format!("{upgrade}, then `kubectl delete --wait=false pvc/state-{0} pod/{0}`", self.here.node.name),
            None => {
                let whole = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into()).display().to_string();
                let passphrase = self.args.sealed.passphrase_file.as_ref().map(|file| format!(" --passphrase-file {}", whole(file)));
                let command = format!("shoal restore {} -c {}{}", whole(file), whole(&self.here.file), passphrase.unwrap_or_default());
                format!("stop the node, move its state_dir away, and run `{command}`")
            }
        }
    }
}
