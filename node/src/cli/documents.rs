//! `shoal diff`, `apply`, `history`, `rollback`, and the subcommands of `shoal config` for the
//! configuration documents stored in the cluster.

mod comparison;
mod directory;
mod export;
mod guards;
mod text;

pub(super) use directory::read_directory;
pub(super) use export::{ExportArgs, export, write_file};
pub(super) use text::{member_lines, names};

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, Received, percent_encoded},
    table::COUNT_MAX,
};
use ::config::{ConfigProblem, MAIN_DOCUMENT, OsSource};
use api::{
    Page,
    documents::{
        ChangeReport, ConfigConflicts, Directory, DocumentFile, DocumentFiles, ListedDocument,
        ListedRevision, ObjectsDiff, ObjectsDraft, RevisionWithFiles, RollbackTarget,
    },
};
use config_reader::pack_document;
use guards::Guards;
use http::{HeaderName, Method, header};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};
use translate::objects::{ObjectKind, objects_of};

const DOCUMENTS: &str = "/v1/documents?limit=500";

#[derive(clap::Args, Debug)]
struct DraftArgs {
    /// The configuration file. It forms one document (a named part of the cluster's configuration)
    /// together with its includes and the non-secret files it references. A directory from
    /// `shoal config export` is treated as a single change. `diff` also accepts Kubernetes objects
    /// in YAML.
    file: PathBuf,
    /// The name of the document. Default: the file name without its extension, or `main` for
    /// shoal.toml.
    #[arg(long)]
    name: Option<String>,
    /// With a directory, also remove the documents that it lacks, as far as the token may change
    /// them.
    #[arg(long)]
    prune: bool,
}

#[derive(clap::Args, Debug)]
pub(super) struct ReadArgs {
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
struct ChangeArgs {
    /// The reason for the change, which is recorded in the history.
    #[arg(short, long)]
    message: Option<String>,
    /// Continue even if requests that are currently protected become open to every caller.
    #[arg(long)]
    allow_open: bool,
    /// Continue even if this member cannot serve the change. The member keeps its current
    /// configuration.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    skip: Vec<String>,
    #[command(flatten)]
    node: ReadArgs,
}

#[derive(clap::Args, Debug)]
pub(super) struct DiffArgs {
    #[command(flatten)]
    draft: DraftArgs,
    /// A second directory, to compare with the first in place of the cluster. This asks no node and
    /// reads no secret, and fails if a route would be opened or a document is missing.
    #[arg(conflicts_with_all = ["impact", "name"])]
    new: Option<PathBuf>,
    /// With two directories, the file of a node that is to serve them.
    #[arg(short, long, value_name = "FILE", requires = "new")]
    config: Option<PathBuf>,
    /// With two directories, accept that protected requests become open to every caller.
    #[arg(long, requires = "new")]
    allow_open: bool,
    /// Also show how the change would affect recent requests on all nodes.
    #[arg(long)]
    impact: bool,
    /// Exit with 1 if there is a difference.
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    node: ReadArgs,
}

#[derive(clap::Args, Debug)]
pub(super) struct ApplyArgs {
    #[command(flatten)]
    draft: DraftArgs,
    /// Apply the change on all nodes immediately, without first trying it on one node.
    #[arg(long)]
    now: bool,
    /// Continue the rollout even if the first node rejects requests that `shoal diff --impact`
    /// could not predict, for example because of a new firewall, limit or auth provider.
    #[arg(long)]
    accept_refusals: bool,
    /// Abort if the change would reject recent requests or leave them without a route, or if the
    /// impact cannot be determined.
    #[arg(long)]
    stop_if_harmful: bool,
    /// Abort unless the document is at this revision. Use `none` if the document must not exist
    /// yet. For a directory, use `exported` to expect the revisions listed in its documents.toml.
    #[arg(long, value_name = "REVISION", conflicts_with = "prune")]
    expect: Option<String>,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(clap::Args, Debug)]
pub(super) struct RemoveArgs {
    /// The name of the configuration document, as shown by `shoal config list`.
    name: String,
    /// Remove the document on all nodes immediately, without first trying the removal on one node.
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(clap::Args, Debug)]
pub(super) struct RollbackArgs {
    /// The name of the configuration document, as shown by `shoal config list`.
    name: String,
    /// Revision to restore, as shown by `shoal history`. Default: undo the last change, including
    /// in any other documents that were part of that change.
    revision: Option<String>,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(clap::Args, Debug)]
pub(super) struct HistoryArgs {
    /// Show only this document.
    name: Option<String>,
    /// Number of revisions to show.
    #[arg(short = 'n', long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=i64::from(COUNT_MAX)))]
    count: u16,
    #[command(flatten)]
    node: ReadArgs,
}

#[derive(clap::Args, Debug)]
pub(super) struct GetArgs {
    /// The name of the configuration document, as shown by `shoal config list`.
    name: String,
    /// A revision from `shoal history`. Default: the revision that is currently served.
    revision: Option<String>,
    /// Write all of the document's files to this directory instead of printing its main file.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    #[command(flatten)]
    node: ReadArgs,
}

fn document_path(name: &str) -> String {
    format!("/v1/documents/{}", percent_encoded(name))
}

fn print_errors(problems: &[ConfigProblem], terminal: &mut Terminal<'_>) -> CliError {
    let printed = problems
        .iter()
        .try_for_each(|it| write!(terminal.err, "{it}"));
    printed.map_or_else(CliError::from, |()| CliError::problems(problems))
}

fn note_skipped_sections(sections: &[String], terminal: &mut Terminal<'_>) -> io::Result<()> {
    if sections.is_empty() {
        return Ok(());
    }

    writeln!(
        terminal.err,
        "skipped node-local settings, which belong in each node's own file: {}",
        sections.join(", ")
    )
}

impl DraftArgs {
    fn is_directory(&self, context: &CliContext) -> bool {
        context.world.disk().list(&self.file).is_ok()
    }

    /// Reads the document to send from the disk, and returns its name and its files.
    fn pack(
        &self,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<(String, DocumentFiles), CliError> {
        if self.prune {
            return Err(CliError::usage(
                "`--prune` needs a directory of documents",
                "to remove one document, run `shoal config remove NAME`",
            ));
        }

        let stem = self.file.file_stem().unwrap_or_default().to_string_lossy();
        let name = self.name.as_deref().unwrap_or(if stem == "shoal" {
            MAIN_DOCUMENT
        } else {
            &stem
        });
        ::config::check_document_name(name).map_err(|why| {
            CliError::usage(why, "choose a different document name with `--name`")
        })?;

        let packed = pack_document(&self.file, &OsSource::new((*context.environment).clone()))
            .map_err(|problems| print_errors(&problems, terminal))?;
        note_skipped_sections(&packed.skipped, terminal)?;

        Ok((name.into(), DocumentFiles::encode(&packed.content)))
    }
}

impl ApplyArgs {
    /// Makes a configuration change with the options of `shoal apply`. `expected` has the revision
    /// that each document must be at.
    fn make(
        &self,
        target: Target,
        expected: &BTreeMap<Arc<str>, String>,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<Exit, CliError> {
        let guards = Guards {
            expected: Some(expected),
            stops_if_harmful: self.stop_if_harmful,
            skipped: &self.change.skip,
        };

        self.change.make(
            Change {
                target,
                now: self.now,
                accepts_refusals: self.accept_refusals,
            },
            guards,
            context,
            terminal,
        )
    }
}

impl ReadArgs {
    fn show(
        &self,
        json: &Value,
        text: impl FnOnce() -> String,
        terminal: &mut Terminal<'_>,
    ) -> Result<Exit, CliError> {
        match self.output {
            OutputFormat::Json => writeln!(terminal.out, "{json:#}")?,
            OutputFormat::Text => write!(terminal.out, "{}", text())?,
        }
        Ok(Exit::Ok)
    }
}

impl ChangeArgs {
    fn query(&self, now: bool) -> String {
        let mut query = format!("?now={now}&allow_open={}", self.allow_open);
        let texts = self
            .message
            .iter()
            .map(|message| ("message", message))
            .chain(self.skip.iter().map(|node| ("skip", node)));
        for (name, text) in texts {
            query += &format!("&{name}={}", percent_encoded(text));
        }

        query
    }

    /// Shows the dry run of a configuration change and then applies it, unless somebody else has
    /// changed the document in between.
    fn make(
        &self,
        change: Change,
        guards: Guards<'_>,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<Exit, CliError> {
        let Change {
            target,
            now,
            accepts_refusals,
        } = change;

        let query = self.query(now)
            + if accepts_refusals {
                "&accept_refusals"
            } else {
                ""
            };

        let is_text = self.node.output == OutputFormat::Text;
        let dry_run = format!(
            "{query}&dry_run=1&impact={}",
            is_text && !now || guards.stops_if_harmful
        );
        let draft = target.send(&dry_run, None, &self.node.admin, context, terminal)?;
        if is_text {
            write!(terminal.out, "{}", text::draft(&draft))?;
        }

        if let Err(stopped) = guards.check(&draft) {
            self.show(&target, &draft, String::new, terminal)?;
            return Err(stopped);
        }

        if is_text {
            if draft.same && draft.settles.is_empty() {
                return Ok(Exit::Ok);
            }

            let is_refused = !self.allow_open && !draft.diff.opened.is_empty();
            write!(
                terminal.out,
                "{}",
                if now || is_refused {
                    String::new()
                } else {
                    text::plan(&draft)
                }
            )?;
            terminal.out.flush()?;
        }

        let report = match target.send(&query, Some(&draft), &self.node.admin, context, terminal) {
            // Another pipeline may have applied the same since the dry run.
            Err(error)
                if ["E9044", "E9057"].contains(&error.code)
                    && matches!(target, Target::Document(..) | Target::Directory(_)) =>
            {
                let again = target.send(
                    &format!("{query}&dry_run=1"),
                    None,
                    &self.node.admin,
                    context,
                    terminal,
                );
                again.ok().filter(|again| again.same).ok_or(error)?
            }
            report => report?,
        };

        self.show(&target, &report, || text::report(&report), terminal)?;

        Ok(if report.conflict().is_some() {
            Exit::Failed
        } else {
            Exit::Ok
        })
    }

    fn show(
        &self,
        target: &Target,
        report: &Received<ChangeReport>,
        text: impl FnOnce() -> String,
        terminal: &mut Terminal<'_>,
    ) -> Result<(), CliError> {
        match (target, self.node.output) {
            (Target::Directory(_), OutputFormat::Json) => directory::by_document(report)
                .try_for_each(|one| writeln!(terminal.out, "{:#}", json!(one)))?,
            _ => _ = self.node.show(&report.json, text, terminal)?,
        }
        Ok(())
    }
}

struct Change {
    target: Target,
    now: bool,
    accepts_refusals: bool,
}

/// What a configuration change applies, removes or rolls back. Each `String` is the name of a
/// configuration document.
enum Target {
    Document(String, DocumentFiles),
    Removal(String),
    Rollback(String, RollbackTarget),
    Directory(Directory),
}

impl Target {
    /// Sends a configuration change, or its dry run, to the admin API. If `after` has the report of
    /// an earlier dry run, the node refuses the change if a document has changed since then.
    fn send(
        &self,
        query: &str,
        after: Option<&ChangeReport>,
        admin: &AdminClient,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<Received<ChangeReport>, CliError> {
        let (method, path, body) = match self {
            Self::Document(name, files) => (Method::PUT, document_path(name), Some(json!(files))),
            Self::Removal(name) => (Method::DELETE, document_path(name), None),
            Self::Rollback(name, to) => (
                Method::POST,
                document_path(name) + "/rollback",
                Some(json!(to)),
            ),
            Self::Directory(all) => (
                Method::POST,
                directory::PATH.into(),
                Some(json!(directory::expecting(all, after))),
            ),
        };

        admin.received(admin.send_change(
            (method, &(path + query)),
            after.map(precondition),
            body.as_ref(),
            context,
            terminal,
        )?)
    }
}

fn precondition(draft: &ChangeReport) -> (HeaderName, String) {
    match draft.served_revision() {
        Some(revision) => (header::IF_MATCH, format!("\"{revision}\"")),
        None => (header::IF_NONE_MATCH, "*".into()),
    }
}

pub(super) fn diff(
    args: &DiffArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let is_same = match objects_in(&args.draft.file, context)? {
        _ if let Some(new) = &args.new => comparison::diff(args, new, context, terminal)?,
        None if args.draft.is_directory(context) => directory::diff(args, context, terminal)?,
        Some(objects) => diff_objects(objects, args, context, terminal)?,
        None => diff_document(args, context, terminal)?,
    };

    Ok(if args.exit_code && !is_same {
        Exit::Failed
    } else {
        Exit::Ok
    })
}

/// Prints how a document's file differs from what is served. Returns whether there is no
/// difference.
fn diff_document(
    args: &DiffArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<bool, CliError> {
    let admin = &args.node.admin;
    let (name, content) = args.draft.pack(context, terminal)?;
    let path = format!("{}/diff?impact={}", document_path(&name), args.impact);
    let draft = admin.received::<ChangeReport>(admin.send_change(
        (Method::POST, &path),
        None,
        Some(&json!(content)),
        context,
        terminal,
    )?)?;
    args.node
        .show(&draft.json, || text::draft(&draft), terminal)?;

    Ok(draft.same)
}

/// Prints what the Kubernetes objects would change. Returns whether there is no difference.
fn diff_objects(
    objects: Vec<Value>,
    args: &DiffArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<bool, CliError> {
    let admin = &args.node.admin;
    let body = json!(ObjectsDraft {
        objects,
        impact: args.impact
    });

    let diff = admin.received::<ObjectsDiff>(admin.send_change(
        (Method::POST, "/v1/objects/diff"),
        None,
        Some(&body),
        context,
        terminal,
    )?)?;
    args.node
        .show(&diff.json, || text::objects(&diff), terminal)?;

    Ok(diff.same)
}

/// Reads the Kubernetes objects of a file, or returns `None` if it has none. The data of Secrets is
/// removed, so that it is never sent.
fn objects_in(file: &Path, context: &CliContext) -> Result<Option<Vec<Value>>, CliError> {
    let is_yaml = file.extension().is_none_or(|ending| ending != "toml");
    let text = is_yaml
        .then(|| context.world.disk().read(file).ok())
        .flatten()
        .map(|content| String::from_utf8_lossy(&content).into_owned());
    let failed = |error: translate::ConvertError| {
        CliError::usage(format!("{}: {}", file.display(), error.message), error.help)
    };

    let Some(documents) = text
        .as_deref()
        .and_then(super::convert::read_objects)
        .transpose()
        .map_err(failed)?
    else {
        return Ok(None);
    };

    let sent = |(kind, object): (ObjectKind, &Value)| {
        let metadata = &object["metadata"];
        let mut sent = if kind == ObjectKind::Secret {
            json!({})
        } else {
            object.clone()
        };

        let annotations = metadata["annotations"].as_object().into_iter().flatten();
        let annotations = annotations
            .filter(|(key, _)| kind != ObjectKind::Secret && !key.starts_with("kubectl."))
            .map(|(a, b)| (a.clone(), b.clone()));
        sent["kind"] = kind.name().into();

        sent["metadata"] = json!({
            "namespace": metadata["namespace"],
            "name": metadata["name"],
            "labels": metadata["labels"],
            "annotations": annotations.collect::<Value>(),
        });

        sent
    };

    Ok(Some(objects_of(&documents).into_iter().map(sent).collect()))
}

pub(super) fn apply(
    args: &ApplyArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    if args.draft.is_directory(context) {
        return directory::apply(args, context, terminal);
    }

    let (name, content) = args.draft.pack(context, terminal)?;
    let expected = args
        .expect
        .iter()
        .map(|revision| (Arc::from(&*name), revision.clone()))
        .collect();

    args.make(
        Target::Document(name, content),
        &expected,
        context,
        terminal,
    )
}

pub(super) fn remove(
    args: &RemoveArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let change = Change {
        target: Target::Removal(args.name.clone()),
        now: args.now,
        accepts_refusals: false,
    };
    args.change
        .make(change, Guards::default(), context, terminal)
}

pub(super) fn rollback(
    args: &RollbackArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let target = Target::Rollback(
        args.name.clone(),
        RollbackTarget {
            revision: args.revision.clone(),
        },
    );

    args.change.make(
        Change {
            target,
            now: true,
            accepts_refusals: false,
        },
        Guards::default(),
        context,
        terminal,
    )
}

pub(super) fn history(
    args: &HistoryArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let path = args.name.as_deref().map_or("/v1".into(), document_path);

    // `-o json` prints the items without their page.
    let page = args
        .node
        .admin
        .fetch::<Page<Value>>(&format!("{path}/revisions?limit={}", args.count), context)?
        .content;
    let revisions = args
        .node
        .admin
        .received::<Vec<ListedRevision>>(page.items.into())?;
    args.node
        .show(&revisions.json, || text::history(&revisions), terminal)?;

    if page.next.is_some() {
        writeln!(
            terminal.err,
            "{}",
            super::table::cut_note("revisions", args.count.into(), "")
        )?;
    }

    Ok(Exit::Ok)
}

pub(super) fn list(
    args: &ReadArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let documents = args.admin.fetch_all::<ListedDocument>(DOCUMENTS, context)?;
    args.show(&documents.json, || text::documents(&documents), terminal)
}

pub(super) fn conflicts(
    args: &ReadArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let page = args
        .admin
        .fetch::<ConfigConflicts>("/v1/config/conflicts", context)?;
    args.show(&page.json, || text::conflicts(&page), terminal)
}

pub(super) fn get(
    args: &GetArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let revision = args
        .revision
        .as_ref()
        .map(|revision| format!("/revisions/{}", percent_encoded(revision)))
        .unwrap_or_default();
    let document = args
        .node
        .admin
        .fetch::<RevisionWithFiles>(&(document_path(&args.name) + &revision), context)?;
    if document.summary.removed == Some(true) {
        writeln!(terminal.err, "this revision removed the document")?;
    }

    if let Some(directory) = &args.to {
        for (path, bytes) in export::content_of(&document, &args.node.admin)?.files {
            write_file(&directory.join(&*path), &bytes, context)?;
            writeln!(terminal.out, "{}", directory.join(&*path).display())?;
        }
        return Ok(Exit::Ok);
    }

    let main = document.main.as_deref().unwrap_or_default();
    let count = document.files.as_ref().map_or(0, |files| files.len());
    if count > 1 && args.node.output == OutputFormat::Text {
        writeln!(
            terminal.err,
            "showing {main}, one of {count} files; pass `--to DIR` to write them all"
        )?;
    }

    let main_text = || match document.files.as_ref().and_then(|files| files.get(main)) {
        Some(DocumentFile::Text(text)) => text.clone(),
        Some(DocumentFile::Binary { .. }) | None => String::new(),
    };

    args.node.show(&document.json, main_text, terminal)
}
