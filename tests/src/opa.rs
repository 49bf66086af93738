//! Open Policy Agent, as a server with one policy.

use crate::{
    peers::{Peer, newest, start},
    ports::unused_address,
    wait::until_listening,
};
use std::net::SocketAddr;
use tempfile::TempDir;

pub struct Opa {
    pub address: SocketAddr,
    /// The OPA process, which is killed on drop.
    _process: Peer,
    _folder: TempDir,
}

impl Opa {
    /// Starts OPA with this policy.
    pub async fn start(policy: &str) -> Self {
        let address = unused_address();
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("policy.rego");
        std::fs::write(&file, policy).expect("a file");

        // Without the third option it asks the internet for its newest version.
        let arguments = [
            "run",
            "--server",
            "--skip-version-check",
            &format!("--addr={address}"),
            &file.display().to_string(),
        ];
        let process = start(&newest("opa"), &arguments).await;
        until_listening("OPA", address).await;

        Self {
            address,
            _process: process,
            _folder: folder,
        }
    }
}
