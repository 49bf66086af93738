//! Finds and opens the `state_dir` of a node, for the commands that work on it whether or not the
//! node runs.

use super::{CliContext, CliError, Exit, Terminal, block_on, error};
use ::cluster::store::{NodeStore, StoreError};
use config_reader::{NodeIdentity, OwnCluster};
use std::{path::PathBuf, time::Duration};

/// How many times a command tries to open the node's on-disk state while a running node finishes
/// its own write.
const RETRIES: u32 = 50;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A node as its configuration file describes it, with its `state_dir`.
pub(super) struct ConfiguredNode {
    pub(super) file: PathBuf,
    pub(super) node: NodeIdentity,
    pub(super) directory: PathBuf,
}

impl ConfiguredNode {
    /// Reads a node's configuration file. Fails unless the node is in a cluster that signs its own
    /// certificates.
    pub(super) fn new(
        named: Option<&PathBuf>,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, CliError> {
        Self::open(named, false, context, terminal, |node| {
            match &node.cluster {
                None => Some((
                    "missing `[cluster]` section",
                    "add a `[cluster]` section, for example with `name = \"shop\"` and `bind = \
                     \"192.0.2.7:7900\"`",
                )),
                Some(cluster) if cluster.has_external_certificates => Some((
                    "the cluster uses certificates from an external CA",
                    "remove `tls` to let the cluster sign its own certificates",
                )),
                Some(_) => None,
            }
        })
    }

    /// Reads a node's configuration file. Fails unless the node has a `state_dir`.
    pub(super) fn with_state_dir(
        named: Option<&PathBuf>,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, CliError> {
        Self::open(named, false, context, terminal, |_| None)
    }

    /// As [`Self::with_state_dir`], and also reads the secret of `[cluster] authority`.
    pub(super) fn with_authority(
        named: Option<&PathBuf>,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
    ) -> Result<Self, CliError> {
        Self::open(named, true, context, terminal, |_| None)
    }

    fn open(
        named: Option<&PathBuf>,
        with_authority: bool,
        context: &CliContext,
        terminal: &mut Terminal<'_>,
        lacks: impl Fn(&NodeIdentity) -> Option<(&'static str, &'static str)>,
    ) -> Result<Self, CliError> {
        let file = context.file(named)?;
        let node = match context
            .files(&file)
            .load_identity(&*context.world, with_authority)
        {
            Ok(node) => node,
            Err(problems) => {
                for problem in problems.iter().filter(|problem| problem.is_error()) {
                    write!(terminal.err, "{problem}")?;
                }
                return Err(CliError::problems(&problems));
            }
        };

        let no_state_dir = (
            "`state_dir` is not set",
            "add `state_dir = \"/var/lib/shoal\"` to `[node]`",
        );

        match (lacks(&node), node.state_dir.clone()) {
            (None, Some(directory)) => {
                context.world.disk().keep_owner_of(&directory);
                Ok(Self {
                    file,
                    node,
                    directory,
                })
            }
            (lack, _) => {
                let (message, help) = lack.unwrap_or(no_state_dir);
                let message = format!("{}: {message}", file.display());
                Err(CliError {
                    exit: Exit::Failed,
                    code: error::NO_CLUSTER,
                    message,
                    help: Some(help.to_string()),
                })
            }
        }
    }

    pub(super) fn cluster(&self) -> &OwnCluster {
        self.node
            .cluster
            .as_ref()
            .expect("what has no cluster is not here")
    }

    pub(super) fn memory(&self, context: &CliContext) -> Result<NodeStore, CliError> {
        retry_while_in_use(|| NodeStore::open_shared(context.world.disk(), Some(&self.directory)))
    }
}

/// Runs `act` on the node's store, and tries again while a running node has the file open.
pub(super) fn retry_while_in_use<T>(
    act: impl Fn() -> Result<T, StoreError>,
) -> Result<T, CliError> {
    let tried = block_on(async {
        for _ in 1..RETRIES {
            match act() {
                Err(StoreError::InUse { .. }) => tokio::time::sleep(RETRY_INTERVAL).await,
                done => return done,
            }
        }

        act()
    })?;
    tried.map_err(|error| memory_error(error.to_string()))
}

pub(super) fn memory_error(message: String) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::MEMORY,
        message,
        help: None,
    }
}
