//! `shoal apply DIR` and `shoal diff DIR`: treat all configuration documents listed in a directory
//! as one change.

use super::{ApplyArgs, DOCUMENTS, DiffArgs, DraftArgs, Target, text};
use crate::cli::{CliContext, CliError, Exit, Terminal, admin_client::AdminClient, error};
use api::documents::{ChangeReport, Directory, DocumentOutcome, ListedDocument, NO_REVISION};
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

/// The file that lists the documents of a directory.
pub(super) const INDEX: &str = "documents.toml";

pub(super) const PATH: &str = "/v1/changes";

/// The value of `--expect` for a directory: each document must be at the revision that was
/// exported.
const AS_EXPORTED: &str = "exported";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct IndexEntry {
    /// The document's main file, relative to the directory.
    pub(super) file: Option<PathBuf>,
    pub(super) revision: Option<String>,
    /// Whether the change removes the document.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) remove: bool,
}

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

    let mut directory = read(&args.draft, &args.change.node.admin, context, terminal)?;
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
    let body = json!(expecting(
        &read(&args.draft, admin, context, terminal)?,
        None
    ));

    let path = format!("{PATH}/diff?impact={}", args.impact);
    let draft = admin.send_change((Method::POST, &path), None, Some(&body), context, terminal)?;
    let draft = admin.received::<ChangeReport>(draft)?;
    args.node
        .show(&draft.json, || text::draft(&draft), terminal)?;

    Ok(draft.same)
}

/// Reads the configuration documents of a directory with the revisions that they were exported at,
/// and names those of the cluster that the directory lacks.
fn read(
    args: &DraftArgs,
    admin: &AdminClient,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Directory, CliError> {
    if args.name.is_some() {
        return Err(CliError::usage(
            "`--name` cannot be used with a directory",
            format!("remove `--name`; document names come from {INDEX}"),
        ));
    }

    let (directory, _) = read_listed(&args.file, context, terminal)?;
    for listed in admin
        .fetch_all::<ListedDocument>(DOCUMENTS, context)?
        .content
    {
        let name = listed.summary.document;
        if !directory.expect.contains_key(&name) {
            writeln!(
                terminal.err,
                "document `{name}` is not in the directory and is left unchanged; to remove it, \
                 add an entry with `remove = true`"
            )?;
        }
    }

    Ok(directory)
}

/// Reads the documents of a directory, and asks no node. Also returns the folder of each.
pub(crate) fn read_listed(
    path: &Path,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<(Directory, BTreeMap<Arc<str>, PathBuf>), CliError> {
    let file = path.join(INDEX);
    let unreadable = |why: String| {
        let help = Some(
            "create the file with `shoal config export DIR`; each document needs a `[NAME]` \
             section with `file = \"NAME/main-file.toml\"`"
                .into(),
        );
        CliError {
            exit: Exit::Errors,
            code: error::NO_FILE,
            message: format!("cannot read {}: {why}", file.display()),
            help,
        }
    };

    let bytes = context
        .world
        .disk()
        .read(&file)
        .map_err(|error| unreadable(error.to_string()))?;
    let text = String::from_utf8_lossy(&bytes);
    let index: BTreeMap<Arc<str>, IndexEntry> = toml::from_str(::config::strip_bom(&text))
        .map_err(|error| unreadable(error.to_string()))?;

    let mut directory = Directory {
        documents: BTreeMap::new(),
        remove: Vec::new(),
        expect: BTreeMap::new(),
    };

    // The files and folders at the top that have a part of a listed document.
    let mut used = BTreeSet::from([OsString::from(INDEX)]);
    let top = |path: &Path| {
        path.components()
            .find(|part| matches!(part, Component::Normal(_)))
            .map(|part| part.as_os_str().to_owned())
    };

    let mut folders = BTreeMap::new();
    for (name, entry) in index {
        directory
            .expect
            .insert(name.clone(), entry.revision.unwrap_or(NO_REVISION.into()));
        used.extend(entry.file.as_deref().and_then(top));
        if entry.remove {
            directory.remove.push(name);
            continue;
        }

        let main = entry.file.ok_or_else(|| {
            unreadable(format!(
                "`[{name}]` must set either `file` or `remove = true`"
            ))
        })?;
        let (_, content) = DraftArgs {
            file: path.join(&main),
            name: Some(name.to_string()),
        }
        .pack(context, terminal)?;

        used.extend(
            content
                .files
                .keys()
                .filter_map(|path| top(&main.with_file_name(&**path))),
        );
        folders.insert(name.clone(), path.join(main).with_file_name(""));
        directory.documents.insert(name, content);
    }

    let disk = context.world.disk();
    let is_toml = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "toml");
    for path in disk.list(path).unwrap_or_default() {
        let is_unused = path
            .file_name()
            .is_some_and(|name| !used.contains(name) && !name.as_encoded_bytes().starts_with(b"."));
        if is_unused
            && (is_toml(&path)
                || disk
                    .list(&path)
                    .is_ok_and(|files| files.iter().any(is_toml)))
        {
            writeln!(
                terminal.err,
                "skipped {}: not listed in {INDEX}",
                path.display()
            )?;
        }
    }

    Ok((directory, folders))
}

/// Returns the request that applies a directory of configuration documents. After a dry run, it
/// requires each document to still be at the revision that the dry run has found.
pub(super) fn expecting(directory: &Directory, dry_run: Option<&ChangeReport>) -> Directory {
    let found = dry_run
        .into_iter()
        .flat_map(|report| report.documents.iter().flatten());
    let expect = found
        .map(|it| {
            (
                it.document.clone(),
                it.served_revision().unwrap_or(NO_REVISION).into(),
            )
        })
        .collect();

    Directory {
        expect,
        ..directory.clone()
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
