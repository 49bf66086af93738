//! Reads secrets and certificates from Azure Key Vault. Each is treated as a file whose path is its
//! Key Vault URL.
//!
//! The first read of a secret waits for the vault. Later reads use a copy in memory, which
//! [`KeyVault::follow`] refreshes. When a secret is rotated, its file appears as modified, and the
//! node reloads as it does when a file on disk changes.

mod answer;
mod client;
mod kept_copies;
mod secrets;

pub use secrets::SecretStatus;

use self::{client::VaultClient, secrets::Secrets};
use crate::http_client::ProxySettings;
use cluster::{
    FileStamp, World, lock, log,
    log::{LogArea, LogLevel, NodeLog},
    offload,
};
use config::{ConfigSource, KeyVaultAccess, OsSource, VaultSecret};
use real_world::{RealWorld, RemoteFiles, run_on_own_thread};
use std::{
    collections::HashMap,
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

/// How often the node checks whether a secret is due for a refresh.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// The most times that one read of a Key Vault secret asks the vault before it gives up.
const ATTEMPTS_MAX: usize = 3;

/// The refresh interval of secrets while `[key_vault]` cannot be read.
const REFRESH_DEFAULT: Duration = Duration::from_secs(60);

/// Reads `[key_vault]` from the node's file. `None` if the file has errors there.
pub type ReadSettings = fn(&Path, &dyn ConfigSource) -> Option<KeyVaultAccess>;

/// Fetches, caches and refreshes the Azure Key Vault secrets that this process uses.
pub struct KeyVault {
    /// The network, clock and disk for requests to Key Vault. This disk reads only local files and
    /// never resolves a path as a Key Vault URL, so that no file needed to reach a vault comes from
    /// a vault.
    world: RealWorld,
    environment: Arc<HashMap<String, String>>,
    read_settings: ReadSettings,
    secrets: Mutex<Secrets>,
    /// A lock that is held while secrets are fetched from Azure Key Vault.
    asking: Mutex<Asking>,
}

#[derive(Default)]
struct Asking {
    own_file: Option<PathBuf>,
    state_dir: Option<PathBuf>,
    has_read_copies: bool,
    /// The vault client, with the last settings that could be read.
    client: Option<VaultClient>,
    /// Why the last write of the secrets' copies to disk has failed.
    write_error: Option<String>,
}

impl KeyVault {
    pub fn new(
        environment: Arc<HashMap<String, String>>,
        read_settings: ReadSettings,
        log: NodeLog,
    ) -> Self {
        Self {
            world: RealWorld::new().with_log(log),
            environment,
            read_settings,
            secrets: Mutex::default(),
            asking: Mutex::default(),
        }
    }

    /// Sets the path of the node's configuration file, from which `[key_vault]` and `state_dir` are
    /// read.
    pub fn use_settings_of(&self, own_file: &Path) {
        lock(&self.asking).own_file = Some(own_file.to_path_buf());
    }

    /// Sets the directory with the saved copies of secrets, for a start at which the node's own
    /// configuration file cannot be read.
    pub fn use_copies_in(&self, state_dir: &Path) {
        lock(&self.asking).state_dir = Some(state_dir.to_path_buf());
    }

    /// Refreshes each Key Vault secret when it is due, and saves copies to disk. Only a running
    /// node does this.
    pub async fn follow(self: Arc<Self>, world: Arc<dyn World>) {
        loop {
            if lock(&self.secrets).has_work(self.world.now()) {
                let vault = Arc::clone(&self);
                offload(&*world, move || vault.refresh()).await;
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Fetches all Key Vault secrets again now, for a reload that an operator has requested.
    pub async fn refresh_all(self: Arc<Self>, world: &dyn World) {
        lock(&self.secrets).make_all_due(self.world.now());
        offload(world, move || self.refresh()).await;
    }

    /// Records which values of secrets are being served. To be called when a configuration with
    /// these files is served.
    pub fn mark_served(&self, files: &[PathBuf]) {
        lock(&self.secrets).mark_served(
            files.iter().filter_map(|file| VaultSecret::from_path(file)),
            self.world.now(),
        );
    }

    /// After a failed start, reverts Key Vault secrets to the values that the last live
    /// configuration used. Returns whether any has changed.
    pub fn return_to_served(&self) -> bool {
        lock(&self.secrets).return_to_served()
    }

    pub fn statuses(&self) -> Vec<SecretStatus> {
        lock(&self.secrets).statuses(self.world.wall_time())
    }

    fn refresh(&self) {
        let mut asking = lock(&self.asking);
        let due = lock(&self.secrets).take_due(self.world.now());
        self.ask(&mut asking, &due);

        let Some(directory) = asking.state_dir.clone() else {
            return lock(&self.secrets).mark_kept(self.world.now());
        };
        let Some(copies) = lock(&self.secrets).copies_to_keep(self.world.now()) else {
            return;
        };

        let error = kept_copies::write(&*self.world.disk(), &directory, copies)
            .err()
            .map(|error| error.to_string());
        match &error {
            None => lock(&self.secrets).mark_kept(self.world.now()),
            Some(error) if asking.write_error.is_none() => log!(
                self.world.log(),
                Error,
                KeyVault,
                "failed to write cached secrets to {}: {error}; the node will be \
                 unable to start while the vault is down",
                directory.display()
            ),
            Some(_) => {}
        }

        asking.write_error = error;
    }

    fn ask_with_retries(&self, asking: &mut Asking, secret: &VaultSecret) {
        for _ in 0..ATTEMPTS_MAX {
            self.ask(asking, std::slice::from_ref(secret));
            let Some(wait) = lock(&self.secrets).wait_for_retry(secret, self.world.now()) else {
                return;
            };

            // Without a thread for the pause, the next attempt finds the vault paused.
            let _ = run_on_own_thread(async move { tokio::time::sleep(wait).await });
        }
    }

    /// Fetches the wanted secrets. Blocks until the vaults have answered, or have been found to be
    /// down.
    fn ask(&self, asking: &mut Asking, wanted: &[VaultSecret]) {
        if wanted.is_empty() {
            return;
        }

        self.read_settings(asking);
        let refresh = asking
            .client
            .as_ref()
            .map_or(REFRESH_DEFAULT, VaultClient::refresh);

        for secret in wanted {
            let paused = lock(&self.secrets).pause_of(secret, self.world.now());
            let answer = paused.map_or_else(
                || VaultClient::get(asking.client.as_mut(), secret, &self.world),
                Err,
            );

            let level = if answer.is_ok() {
                LogLevel::Info
            } else {
                LogLevel::Warn
            };
            let now = self.world.now();
            let wall = self.world.wall_time();
            if let Some(news) = lock(&self.secrets).record(
                secret,
                answer,
                refresh,
                now,
                wall,
                self.world.random_u64(),
            ) {
                self.world.log().write(level, LogArea::KeyVault, news);
            }
        }
    }

    fn read_settings(&self, asking: &mut Asking) {
        let source = OsSource::new((*self.environment).clone());
        if let Some(access) = asking
            .own_file
            .as_deref()
            .and_then(|file| (self.read_settings)(file, &source))
        {
            asking.state_dir = asking.state_dir.take().or(access.state_dir.clone());
            if asking
                .client
                .as_ref()
                .is_none_or(|client| !client.has_settings(&access))
            {
                asking.client = Some(VaultClient::new(
                    access,
                    ProxySettings::from_environment(&self.environment),
                ));
            }
        }

        if let Some(directory) = asking.state_dir.as_deref()
            && !asking.has_read_copies
        {
            asking.has_read_copies = true;
            match kept_copies::read(&*self.world.disk(), directory) {
                Ok(copies) => lock(&self.secrets).add_copies(copies, self.world.now()),
                Err(error) => log!(
                    self.world.log(),
                    Warn,
                    KeyVault,
                    "failed to read cached secrets from {}: {error}",
                    directory.display()
                ),
            }
        }
    }
}

impl RemoteFiles for KeyVault {
    fn read(&self, path: &Path) -> Option<io::Result<Vec<u8>>> {
        let secret = VaultSecret::from_path(path)?;
        if lock(&self.secrets).has_to_ask(&secret, self.world.now()) {
            let mut asking = lock(&self.asking);

            // Another thread may have asked meanwhile.
            if lock(&self.secrets).has_to_ask(&secret, self.world.now()) {
                self.ask_with_retries(&mut asking, &secret);
            }
        }

        Some(
            lock(&self.secrets)
                .value(&secret, self.world.now())
                .map(|value| value.reveal().into())
                .map_err(io::Error::from),
        )
    }

    fn stamp(&self, path: &Path) -> Option<io::Result<FileStamp>> {
        let changes = lock(&self.secrets).changes(&VaultSecret::from_path(path)?, self.world.now());
        Some(Ok(FileStamp {
            modified: Duration::ZERO,
            changed: Duration::ZERO,
            length: 0,
            identity: changes,
        }))
    }
}

impl fmt::Debug for KeyVault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyVault")
    }
}
