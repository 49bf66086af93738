//! A mock of Azure Key Vault on loopback, with a mock metadata service that provides the access
//! token for it.

#![expect(
    clippy::disallowed_methods,
    reason = "the stand-in is no part of a simulated world"
)]

use crate::{
    Origin,
    certificates::Authority,
    peers::{Peer, serve},
};
use std::{fs, path::PathBuf};
use tempfile::TempDir;

pub struct KeyVault {
    /// The CA that has issued the vault's certificate.
    pub authority: Authority,
    pub metadata_service: Origin,
    folder: TempDir,
    port: u16,
    process: Peer,
}

impl KeyVault {
    /// Starts the mock vault. Returns
    pub async fn start() -> Self {
        let (authority, folder) = (Authority::new(), tempfile::tempdir().expect("a folder"));
        let files = authority.issue("vault", &["127.0.0.1"]);
        let paths = [folder.path(), &files.cert, &files.key].map(|path| path.display().to_string());
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/key_vault.py");
        let (process, port) = serve("python3", &[script, &paths[0], &paths[1], &paths[2]]).await;
        let token =
            r#"{"access_token": "vault-token", "expires_in": "86400", "token_type": "Bearer"}"#;

        Self {
            authority,
            metadata_service: Origin::saying("200 OK", token).await,
            folder,
            port,
            process,
        }
    }

    pub fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    /// The reference to a secret, as a configuration writes it.
    pub fn reference(&self, name: &str) -> String {
        format!("{{ key_vault = \"{}/secrets/{name}\" }}", self.url())
    }

    /// `[key_vault]` for a node that asks this vault.
    pub fn section(&self, refresh: &str) -> String {
        let (endpoint, ca) = (self.metadata_service.url(), self.authority.file());
        format!(
            "[key_vault]\nca = {ca:?}\nrefresh = \"{refresh}\"\n\
             credentials = {{ type = \"azure_managed_identity\", resource = \
             \"https://vault.azure.net\", endpoint = \"{endpoint}\" }}\n"
        )
    }

    /// One of the files that `peers/key_vault.py` describes.
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Atomically writes one of the mock vault's files, which `peers/key_vault.py` describes.
    pub fn set(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.file("next.tmp"), content)
            .and_then(|()| fs::rename(self.file("next.tmp"), self.file(name)))
            .expect("a file");
    }

    /// How many requests for secrets it has had.
    pub fn asked(&self) -> usize {
        fs::read_to_string(self.file("asked"))
            .unwrap_or_default()
            .lines()
            .count()
    }

    /// Sends its process a signal.
    pub async fn signal(&self, name: &str) {
        self.process.signal(name).await;
    }
}
