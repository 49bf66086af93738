//! `shoal apply DIR` and `shoal diff DIR`: treat all configuration documents listed in a directory
//! as one change.

use super::{ApplyArgs, DiffArgs, DraftArgs, Target, note_skipped_sections, print_errors, text};
use crate::cli::{CliContext, CliError, Exit, Terminal, error};
use api::documents::{ChangeReport, Directory, DocumentFiles, DocumentOutcome, NO_REVISION};
use config::OsSource;
use config_reader::directory::{DirectoryError, DocumentDirectory, INDEX};
use http::Method;
use serde_json::json;
use std::path::Path;

pub(super) const PATH: &str = "/v1/changes";

/// The value of `--expect` for a directory: each document must be at the revision that was
/// exported.
const AS_EXPORTED: &str = "exported";

pub(super) fn apply(
    args: &ApplyArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    if args
        .expect
        .as_deref()
        .is_some_and(|expected| expected != AS_EXPORTED)
    {
        return Err(CliError::usage(
            "`--expect REVISION` cannot be used with a directory",
            format!("use `--expect {AS_EXPORTED}`"),
        ));
    }

    let mut directory = read(&args.draft, context, terminal)?;
    if directory.documents.is_empty() && directory.remove.is_empty() {
        writeln!(
            terminal.err,
            "{INDEX} lists no documents; nothing was changed"
        )?;
        return Ok(Exit::Ok);
    }

    let mut expected = std::mem::take(&mut directory.expect);
    expected.retain(|_, _| args.expect.is_some());

    args.make(Target::Directory(directory), &expected, context, terminal)
}

/// Prints how the documents of a directory differ from those served. Returns whether there is no
/// difference.
pub(super) fn diff(
    args: &DiffArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<bool, CliError> {
    let admin = &args.node.admin;
    let body = json!(expecting(&read(&args.draft, context, terminal)?, None));

    let path = format!("{PATH}/diff?impact={}", args.impact);
    let draft = admin.send_change((Method::POST, &path), None, Some(&body), context, terminal)?;
    let draft = admin.received::<ChangeReport>(draft)?;
    args.node
        .show(&draft.json, || text::draft(&draft), terminal)?;

    Ok(draft.same)
}

/// Reads the configuration documents of a directory with the revisions that they were exported at.
fn read(
    args: &DraftArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Directory, CliError> {
    if args.name.is_some() {
        return Err(CliError::usage(
            "`--name` cannot be used with a directory",
            format!("remove `--name`; document names come from {INDEX}"),
        ));
    }

    let DocumentDirectory {
        index, documents, ..
    } = read_directory(&args.file, context, terminal)?;

    let removed = index.iter().filter(|(_, entry)| entry.remove);
    Ok(Directory {
        documents: (documents.into_iter())
            .map(|it| (it.name, DocumentFiles::encode(&it.content)))
            .collect(),
        remove: removed.map(|(name, _)| name.clone()).collect(),
        prune: args.prune,
        expect: (index.into_iter())
            .map(|(name, entry)| (name, entry.revision.unwrap_or(NO_REVISION.into())))
            .collect(),
    })
}

/// Reads the documents of a directory, and says what it leaves out.
pub(crate) fn read_directory(
    path: &Path,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<DocumentDirectory, CliError> {
    let source = OsSource::new((*context.environment).clone());
    let directory = DocumentDirectory::read(path, &source).map_err(|error| {
        let (code, help) = match &error {
            DirectoryError::Document(problems) => return print_errors(problems, terminal),
            DirectoryError::Index { .. } => (
                error::NO_FILE,
                "create the file with `shoal config export DIR`; each document needs a `[NAME]` \
                 section with `file = \"NAME/main-file.toml\"`",
            ),
            DirectoryError::UnlistedFolder(_) => (
                error::UNLISTED_FOLDER,
                "list its document as `[NAME]` with `file = \"FOLDER/main-file.toml\"`, or delete \
                 the folder, or move it out of the directory",
            ),
        };

        CliError {
            exit: Exit::Errors,
            code,
            message: error.to_string(),
            help: Some(help.into()),
        }
    })?;

    note_skipped_sections(
        &Vec::from_iter(directory.skipped_sections.clone()),
        terminal,
    )?;
    for file in &directory.skipped_files {
        writeln!(
            terminal.err,
            "skipped {}: not listed in {INDEX}, and no document has it in `include`",
            file.display()
        )?;
    }
    Ok(directory)
}

/// Returns the request that applies a directory of configuration documents. After a dry run, it
/// requires each document to still be at the revision that the dry run has found, and removes only
/// those that the dry run has shown.
pub(super) fn expecting(directory: &Directory, dry_run: Option<&ChangeReport>) -> Directory {
    let Some(found) = dry_run.and_then(|report| report.documents.as_ref()) else {
        return Directory {
            expect: Default::default(),
            ..directory.clone()
        };
    };

    let revision = |it: &DocumentOutcome| it.served_revision().unwrap_or(NO_REVISION).into();
    let names = found.iter().map(|it| it.document.clone());
    Directory {
        documents: directory.documents.clone(),
        remove: (names.clone())
            .filter(|name| !directory.documents.contains_key(name))
            .collect(),
        prune: false,
        expect: names.zip(found.iter().map(revision)).collect(),
    }
}

/// Splits a change's report into one for each document, for `-o json`. Those that are part of the
/// change also have its trial, impact and members.
pub(super) fn by_document(whole: &ChangeReport) -> impl Iterator<Item = ChangeReport> {
    let shared = ChangeReport {
        documents: None,
        diff: Default::default(),
        text_diff: None,
        problems: Vec::new(),
        ..whole.clone()
    };
    let one = move |outcome: &DocumentOutcome| {
        let DocumentOutcome {
            document,
            stored,
            same,
            exists,
            created,
            removed: _,
            revision,
            previous,
            summary,
            diff,
        } = outcome.clone();

        let rest = if stored || !same {
            shared.clone()
        } else {
            ChangeReport {
                members: whole.members.clone(),
                unlisted: whole.unlisted.clone(),
                ..ChangeReport::default()
            }
        };

        let problems = whole
            .problems
            .iter()
            .filter(|problem| problem.document.as_deref() == Some(&*document))
            .cloned()
            .collect();

        let mut diff = diff.unwrap_or_default();
        if !same {
            (diff.opened, diff.weakened) = (whole.diff.opened.clone(), whole.diff.weakened.clone());
        }

        let summary = summary.unwrap_or("nothing".into());
        ChangeReport {
            document,
            stored,
            same,
            exists,
            created,
            revision,
            previous,
            summary,
            diff,
            problems,
            ..rest
        }
    };

    whole.documents.iter().flatten().map(one)
}
