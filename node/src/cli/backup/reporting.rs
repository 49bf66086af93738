//! Leaves the result of a backup in the node's `state_dir`, from where it reaches `shoal status`.

use super::{BackupArgs, STREAM, job::BackupFailure, refused};
use crate::cli::{CliContext, CliError, Exit, Terminal, configured_node::ConfiguredNode};
use admin::backup_report::{self, BackupReport};
use config::unix_seconds;
use std::{
    path::{Path, PathBuf},
    time::SystemTime,
};

/// What a backup command has to report.
pub(super) enum Outcome {
    /// There is no result yet, but backups are expected.
    Pending,
    Created(SystemTime),
    /// The state lacks something that the last backup has.
    Loss(String),
    Failed(String),
}

impl From<&Result<SystemTime, BackupFailure>> for Outcome {
    fn from(result: &Result<SystemTime, BackupFailure>) -> Self {
        match result {
            Ok(at) => Self::Created(*at),
            Err(loss @ BackupFailure::Loss(_)) => Self::Loss(loss.text()),
            Err(failure) => Self::Failed(failure.text()),
        }
    }
}

pub(super) struct Reporter<'a> {
    /// `None` if the result is reported nowhere.
    state_dir: Option<PathBuf>,
    /// The report of this command before it has a result.
    blank: BackupReport,
    accepts_loss: bool,
    context: &'a CliContext,
}

impl<'a> Reporter<'a> {
    /// `here` is `None` if the configuration cannot be read, which is reported too if the
    /// environment names the `state_dir`.
    pub(super) fn new(
        args: &BackupArgs,
        to: &Path,
        here: Option<&ConfiguredNode>,
        context: &'a CliContext,
    ) -> Self {
        let of_environment = || {
            context
                .environment
                .get(config::STATE_DIR_VARIABLE)
                .map(PathBuf::from)
        };

        let every_s = args
            .every
            .or(args.expect_every)
            .map(|every| every.as_secs());
        let is_scheduled = every_s.is_some() || args.keep.is_some();
        let is_reported = is_scheduled || to != Path::new(STREAM);
        let state_dir = if is_reported {
            here.map(|here| here.directory.clone())
                .or_else(of_environment)
        } else {
            None
        };

        let to = std::path::absolute(to).unwrap_or_else(|_| to.into());
        let blank = BackupReport {
            to,
            is_scheduled,
            every_s,
            since: unix_seconds(context.world.wall_time()),
            ..BackupReport::default()
        };

        Self {
            state_dir,
            blank,
            accepts_loss: args.accept_loss,
            context,
        }
    }

    pub(super) fn record(
        &self,
        outcome: Outcome,
        terminal: &mut Terminal<'_>,
    ) -> Result<(), CliError> {
        let disk = self.context.world.disk();
        let Some(directory) = self
            .state_dir
            .as_ref()
            .filter(|directory| !disk.is_absent(directory))
        else {
            return Ok(());
        };

        disk.keep_owner_of(directory);

        // A damaged report is replaced.
        let before = BackupReport::read(&*disk, directory).unwrap_or_default();
        let mut kept = before.clone();
        if let Some(kept) = &mut kept
            && self.accepts_loss
            && self.blank.is_scheduled
            && matches!(outcome, Outcome::Created(_))
        {
            kept.loss = None;
        }

        if let Some(report) =
            next_report(kept, &self.blank, outcome).filter(|report| before.as_ref() != Some(report))
            && let Err(error) = report.write(&*disk, directory)
        {
            writeln!(
                terminal.err,
                "this backup will not appear in `shoal status`: cannot write to {}: {error}",
                directory.display()
            )?;
        }

        Ok(())
    }
}

/// Returns `None` if the result is not reported: an operator who makes a single backup sees its
/// failure, and must not hide another's.
fn next_report(
    before: Option<BackupReport>,
    blank: &BackupReport,
    outcome: Outcome,
) -> Option<BackupReport> {
    let report = match before {
        Some(before) if before.to == blank.to => BackupReport {
            is_scheduled: before.is_scheduled || blank.is_scheduled,
            every_s: blank.every_s.or(before.every_s),
            ..before
        },
        Some(before)
            if before.loss.is_some() || before.every_s.is_some() && blank.every_s.is_none() =>
        {
            return None;
        }
        _ if blank.is_scheduled => blank.clone(),
        Some(before) if before.is_scheduled => return None,
        _ if matches!(outcome, Outcome::Failed(_)) => return None,
        _ => blank.clone(),
    };

    Some(match outcome {
        Outcome::Pending => report,
        Outcome::Created(at) => BackupReport {
            created_at: Some(unix_seconds(at)),
            failure: None,
            loss: None,
            ..report
        },
        Outcome::Loss(why) => BackupReport {
            loss: Some(why),
            ..report
        },
        Outcome::Failed(why) => BackupReport {
            failure: Some(why),
            ..report
        },
    })
}

pub(super) fn forget(
    state_dir: &Path,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let file = state_dir.join(backup_report::FILE);
    let removed = context
        .world
        .disk()
        .remove(&file)
        .or_else(::cluster::unless_missing);
    removed.map_err(|error| refused(format!("cannot remove {}: {error}", file.display())))?;
    writeln!(
        terminal.err,
        "cleared this node's backup status; existing backups were kept"
    )?;

    Ok(Exit::Ok)
}
