//! Reads which node a configuration file describes, for the commands that work on its `state_dir`.
//! They need none of its other secrets, certificates and variables.

use super::{cluster, first, implied_identity, node, single, take_sections};
use crate::{file::ConfigReader, loader::FileLoader, sections::FileRole};
use config::{ConfigProblem, ConfigSource, Secret};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

#[derive(Debug)]
pub struct NodeIdentity {
    pub name: Arc<str>,
    pub region: Arc<str>,
    pub state_dir: Option<PathBuf>,
    pub cluster: Option<OwnCluster>,
}

#[derive(Debug)]
pub struct OwnCluster {
    pub name: Arc<str>,
    /// Whether the node's certificate comes from the files in `tls`, and not from the cluster.
    pub has_external_certificates: bool,
    /// The secret in `[cluster] authority`. It may be missing unless `with_authority` is set.
    pub authority: Option<Secret>,
}

pub fn node_identity(
    path: &Path,
    with_authority: bool,
    source: &dyn ConfigSource,
) -> Result<NodeIdentity, Vec<ConfigProblem>> {
    let mut r = ConfigReader::new(source);
    match read(path, with_authority, &mut r) {
        Some(identity) if r.problems.errors() == 0 => Ok(identity),
        _ => Err(r.problems.into_problems(&r.texts)),
    }
}

fn read(path: &Path, with_authority: bool, r: &mut ConfigReader<'_>) -> Option<NodeIdentity> {
    let content = r.source().read(path);
    let mut files = FileLoader::new(r, FileRole::Identity { with_authority }).load(path, content);
    let at = files.roots.first()?.meta.at;
    let node_tables = take_sections(&mut files.roots, |root| root.node.take());
    let mut node = single(node_tables, "[node]", at, r).value;

    // The secret has what [node] leaves out.
    if !with_authority && files.has_cluster_authority && implied_identity::is_incomplete(&node) {
        *r = ConfigReader::new(r.source());
        return read(path, true, r);
    }

    let cluster_tables = take_sections(&mut files.roots, |root| root.cluster.take());
    let cluster = match first(cluster_tables, "[cluster]", r) {
        Some(table) => {
            implied_identity::complete(&mut node, &table, r);
            cluster::check_names(&node, r);
            let authority = table.value.authority.map(|authority| authority.value);
            Some(OwnCluster {
                name: table.value.name?.value.0,
                has_external_certificates: files.has_cluster_tls,
                authority,
            })
        }
        None => None,
    };

    Some(NodeIdentity {
        state_dir: node::state_dir(&node, r),
        name: node.name.value.text,
        region: node.region.value.text,
        cluster,
    })
}
