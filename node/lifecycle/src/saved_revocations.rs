//! Keeps a copy of each listener's revocation lists in `state_dir`, so that a restart with an older
//! `client_crl` lets no revoked certificate back in.

use admin::node::Node;
use cluster::{World, log, offload};
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};
use tls::ServerTls;

const EXTENSION: &str = "crl";

/// The listeners that have revocation lists, by the files of their copies.
type ByCopy = BTreeMap<PathBuf, Arc<ServerTls>>;

/// Gives the saved lists to those of the `next` listeners that have had no lists in this run.
pub(super) async fn restore(node: &Node, next: BTreeMap<String, Arc<ServerTls>>) {
    let Some(directory) = node.state_dir.clone() else {
        return;
    };
    let served = by_copy(&directory, node.listeners.all_tls());
    let next = by_copy(&directory, next);
    if next.keys().all(|file| served.contains_key(file)) {
        return;
    }

    let world = node.world.clone();
    offload(&*node.world, move || {
        // A listener may have had another name.
        let mut unclaimed = world.disk().list(&directory).unwrap_or_default();
        unclaimed.retain(|file| is_copy(file) && !next.contains_key(file));

        for (own, tls) in next.iter().filter(|(own, _)| !served.contains_key(*own)) {
            for file in unclaimed.iter().chain([own]) {
                restore_from(file, tls, &*world);
            }
        }
    })
    .await;
}

fn restore_from(file: &Path, tls: &ServerTls, world: &dyn World) {
    let why = match world.disk().read(file) {
        Ok(saved) if tls.restore_revocation_lists(&saved) => return,
        Ok(_) => "the file is damaged".to_string(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => error.to_string(),
    };

    log!(
        world.log(),
        Warn,
        Tls,
        "cannot read the saved CRLs in {}: {why}; check that `client_crl` has the latest ones",
        file.display()
    );
}

/// Stores the lists that the listeners use now. Returns whether all are stored.
pub(super) async fn save(node: &Node) -> bool {
    let Some(directory) = &node.state_dir else {
        return true;
    };
    let served = by_copy(directory, node.listeners.all_tls());
    if served.is_empty() {
        return true;
    }

    let world = node.world.clone();
    offload(&*node.world, move || {
        let mut are_saved = true;
        for (file, tls) in &served {
            are_saved &= save_to(file, tls, &*world);
        }
        are_saved
    })
    .await
}

fn save_to(file: &Path, tls: &ServerTls, world: &dyn World) -> bool {
    let Some(lists) = tls.client_trust().and_then(|trust| trust.lists_to_save()) else {
        return true;
    };
    let disk = world.disk();
    if disk.read(file).is_ok_and(|saved| saved == lists) {
        return true;
    }

    let Err(error) = disk.replace(file, &lists) else {
        return true;
    };
    log!(
        world.log(),
        Warn,
        Tls,
        "cannot write {}: {error}; after a restart, an older CRL would take effect",
        file.display()
    );
    false
}

/// The copy for the section `[listen.main]` is `listen.main.crl`.
fn by_copy(directory: &Path, by_section: BTreeMap<String, Arc<ServerTls>>) -> ByCopy {
    let mut found = ByCopy::new();
    for (section, tls) in by_section {
        if tls.client_trust().is_some_and(|trust| trust.has_lists()) {
            let name = format!("{}.{EXTENSION}", section.trim_matches(['[', ']']));
            found.insert(directory.join(name), tls);
        }
    }
    found
}

/// An operator may keep the file of `client_crl` in the same directory.
fn is_copy(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("listen.") && file.extension().is_some_and(|it| it == EXTENSION)
}
