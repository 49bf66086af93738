//! Loads the configuration of a command that asks no node: a file, or a directory of documents, alone
//! or as the node of a given file would serve them.

use super::{
    CliContext, CliError, Terminal,
    documents::{names, read_directory},
};
use ::config::{
    Assumption, ConfigProblem, ConfigSource, Document, GatewayConfig, SourceLocation,
    source::WithoutSecrets,
};
use config_reader::{Assembler, LoadResult, directory::DocumentDirectory};
use lifecycle::dry_run::DryRun;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

#[derive(clap::Args, Clone, Debug)]
pub(super) struct OfflineArgs {
    /// With a directory of documents, the file of a node that is to serve them. Otherwise the
    /// configuration file.
    #[arg(short, long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// Do not read the secrets and certificates that the configuration references, and do without
    /// missing environment variables. Useful in builds where they are unavailable.
    #[arg(long)]
    pub(super) without_secrets: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loaded {
    File,
    /// A directory, without what differs between nodes, such as listeners and secrets.
    Documents,
    DocumentsOfNode,
}

pub(super) struct Offline {
    /// The file or the directory.
    pub(super) path: PathBuf,
    pub(super) what: Loaded,
    /// The configuration, unless `problems` has an error.
    pub(super) gateway: Option<GatewayConfig>,
    pub(super) problems: Vec<ConfigProblem>,
    /// What was not read. `None` if everything was.
    assumed: Option<BTreeSet<Assumption>>,
    directory: DocumentDirectory,
}

impl OfflineArgs {
    pub(super) fn load(
        &self,
        named: Option<&PathBuf>,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<Offline, CliError> {
        if let Some(path) = named.filter(|it| context.world.disk().list(it).is_ok()) {
            let directory = read_directory(path, context, terminal)?;
            return Ok(self.load_directory(path, directory, context));
        }
        if named.is_some() && self.config.is_some() {
            return Err(CliError::usage(
                "`--config` can be combined only with a directory",
                "name one file, or a directory from `shoal config export`",
            ));
        }

        let path = context.file(named.or(self.config.as_ref()))?;
        let source = context.files(&path).source(&*context.world);
        let load = |source: &dyn ConfigSource| config_reader::load(&path, source);
        Ok(Offline::new(
            &path,
            Loaded::File,
            (&source, self.without_secrets),
            load,
        ))
    }

    pub(super) fn load_directory(
        &self,
        path: &Path,
        directory: DocumentDirectory,
        context: &CliContext,
    ) -> Offline {
        let documents: &[Document] = &directory.documents;
        let offline = match &self.config {
            Some(own) => {
                let source = context.files(own).source(&*context.world);
                Offline::new(
                    path,
                    Loaded::DocumentsOfNode,
                    (&source, self.without_secrets),
                    |it| Assembler::default().assemble(own, it, documents),
                )
            }
            // Only a node's file says which variables a document may read.
            None => {
                let (loaded, assumed) = Assembler::check_alone(documents);
                Offline::from_result(path, Loaded::Documents, loaded, Some(assumed))
            }
        };

        Offline {
            directory,
            ..offline
        }
    }
}

impl Offline {
    fn new(
        path: &Path,
        what: Loaded,
        (source, is_without_secrets): (&dyn ConfigSource, bool),
        load: impl Fn(&dyn ConfigSource) -> LoadResult,
    ) -> Self {
        let (loaded, assumed) = if is_without_secrets {
            let source = WithoutSecrets::new(source);
            (load(&source), Some(source.into_assumptions()))
        } else {
            (load(source), None)
        };
        Self::from_result(path, what, loaded, assumed)
    }

    fn from_result(
        path: &Path,
        what: Loaded,
        loaded: LoadResult,
        assumed: Option<BTreeSet<Assumption>>,
    ) -> Self {
        Self {
            path: path.into(),
            what,
            gateway: loaded.gateway,
            problems: loaded.problems,
            assumed,
            directory: DocumentDirectory::default(),
        }
    }

    pub(super) fn has_secrets(&self) -> bool {
        self.assumed.is_none()
    }

    /// Names the variables and files that were not read.
    pub(super) fn unchecked(&self) -> Vec<&str> {
        let all = self.assumed.iter().flatten();
        let all = all.map(|(Assumption::Value(name) | Assumption::Rule(name))| &**name);
        BTreeSet::from_iter(all).into_iter().collect()
    }

    /// Names a missing variable or file on which it depends what happens to requests.
    pub(super) fn missing_rule(&self) -> Option<&str> {
        self.assumed.iter().flatten().find_map(|it| match it {
            Assumption::Rule(name) => Some(&**name),
            Assumption::Value(_) => None,
        })
    }

    pub(super) fn move_to_disk(&self, place: &mut SourceLocation) {
        self.directory.move_to_disk(place);
    }

    /// Returns a problem with the places of documents as files on the disk.
    pub(super) fn on_disk(&self, mut problem: ConfigProblem) -> ConfigProblem {
        for place in [&mut problem.place].into_iter().chain(&mut problem.also) {
            self.move_to_disk(place);
        }
        problem
    }

    /// Returns the configuration, after saying what was not read for it. Fails after printing its
    /// errors.
    pub(super) fn usable(&self, terminal: &mut Terminal<'_>) -> Result<&GatewayConfig, CliError> {
        for problem in self.problems.iter().filter(|problem| problem.is_error()) {
            write!(terminal.err, "{}", self.on_disk(problem.clone()))?;
        }

        let gateway = self.gateway.as_ref();
        let gateway = gateway.ok_or_else(|| CliError::problems(&self.problems))?;
        if let unchecked @ [_, ..] = &self.unchecked()[..] {
            writeln!(terminal.err, "using placeholders for {}", names(unchecked))?;
        }
        Ok(gateway)
    }

    /// Prepares the configuration with what was read for it.
    pub(super) fn dry_run(
        &self,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<DryRun, CliError> {
        let (world, gateway) = (context.world.clone(), self.usable(terminal)?);
        Ok(if self.has_secrets() {
            DryRun::new(world, gateway.clone())?
        } else {
            DryRun::without_secrets(world, gateway)?
        })
    }
}
