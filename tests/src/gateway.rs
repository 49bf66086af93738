//! A node on loopback, started from the text of a configuration.

use config::{OsSource, STATE_DIR_VARIABLE};
use config_reader::LoadResult;
use node::{RunningNode, StartError};
use std::{
    cell::RefCell,
    net::SocketAddr,
    path::Path,
    sync::{Arc, RwLock},
    time::Duration,
};
use tempfile::TempDir;

/// The listener for test configurations that define none. The next constants are the defaults for
/// other sections.
const LISTENER: &str = "[listen.main]\nbind = \"127.0.0.1:0\"\n";
const NO_ADMIN: &str = "[admin]\nenabled = false\n";
const NO_LOG: &str = "[telemetry]\naccess_log = { to = \"off\" }\n";

/// The value of the environment variable `TOKEN` for all test configurations.
pub const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// The value of `SCRAPER`: a token with fewer rights.
pub const SCRAPER: &str = "a token for reading metrics";

pub struct Gateway {
    running: RwLock<Option<Arc<RunningNode>>>,
}

impl Gateway {
    /// Starts a node. A text without listeners gets one named `main`, on any port of loopback; one
    /// that does not mention `[admin]` or `[telemetry]` gets neither an admin listener nor an
    /// access log. Panics with all problems of a bad text.
    pub async fn start(text: &str) -> Self {
        match Self::try_start(text).await {
            Ok(gateway) => gateway,
            Err(error) => panic!("{error}"),
        }
    }

    pub async fn try_start(text: &str) -> Result<Self, StartError> {
        let gateway =
            read(text).unwrap_or_else(|problems| panic!("{problems}\nin\n{}", whole(text)));
        let running = node::start(crate::world(), gateway).await?;
        if crate::clock::is_paused() {
            // This ends when all tasks wait, so all actors have started.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        Ok(Self::from_node(running))
    }

    pub fn from_node(running: RunningNode) -> Self {
        crate::admin_schemas::watch(&running);
        Self {
            running: RwLock::new(Some(Arc::new(running))),
        }
    }

    pub fn running(&self) -> Arc<RunningNode> {
        self.running
            .read()
            .expect("no test panics in here")
            .clone()
            .expect("the node has not been drained")
    }

    /// The address of the listener `main`.
    pub fn main(&self) -> SocketAddr {
        self.listener("main")
    }

    pub fn listener(&self, name: &str) -> SocketAddr {
        let addresses = self.running().addresses();
        let found = addresses.iter().find(|(known, _)| known.as_str() == name);
        found
            .unwrap_or_else(|| panic!("no listener is called {name}: {addresses:?}"))
            .1
    }

    pub fn admin(&self) -> SocketAddr {
        self.running()
            .admin_address()
            .expect("the text turns [admin] on")
    }

    pub fn admin_token(&self) -> String {
        self.running().admin_token().reveal().to_string()
    }

    pub fn connections(&self) -> usize {
        self.running().connection_count()
    }

    /// Applies another configuration, or returns what is wrong with it.
    pub async fn reload(&self, text: &str) -> Result<(), String> {
        let state_dir = self.running().gateway().node.state_dir.clone();
        let state_dir = state_dir.unwrap_or_default().display().to_string();
        let gateway = read_with(text, &[(STATE_DIR_VARIABLE, &state_dir)])?;
        self.running()
            .apply(gateway)
            .await
            .map(|_diff| ())
            .map_err(|error| error.to_string())
    }

    /// Drains the node and returns how many connections were cut off.
    pub async fn drain(&self, wait: Duration, bound: Duration) -> usize {
        let running = self.running.write().expect("no test panics in here").take();
        let mut running = running.expect("a node is drained once");
        loop {
            match Arc::try_unwrap(running) {
                Ok(alone) => return alone.drain(wait, bound).await,
                // The address is being read.
                Err(shared) => running = shared,
            }
            tokio::task::yield_now().await;
        }
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let running = self
            .running
            .write()
            .ok()
            .and_then(|mut running| running.take());
        if let Some(running) = &running {
            crate::failure::print_timeline(running);
        }

        if let Some(running) = running.and_then(Arc::into_inner)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(running.drain(Duration::ZERO, Duration::ZERO));
        }
    }
}

/// Returns the configuration with the default test sections added.
pub fn whole(text: &str) -> String {
    let mut whole = text.to_string();
    for (mentioned, missing) in [
        ("[listen.", LISTENER),
        ("[admin]", NO_ADMIN),
        ("[telemetry]", NO_LOG),
    ] {
        if !text.contains(mentioned) {
            whole.push('\n');
            whole.push_str(missing);
        }
    }

    whole
}

/// Parses a configuration. If it has an error, returns all its problems in one string.
pub fn read(text: &str) -> Result<config::GatewayConfig, String> {
    read_with(text, &[])
}

/// Like `read`, with additional environment variables.
pub fn read_with(text: &str, variables: &[(&str, &str)]) -> Result<config::GatewayConfig, String> {
    read_as(Path::new("test.toml"), text, variables)
}

/// Like `read_with`, but treats `text` as the content of `file`, against whose directory relative
/// paths are resolved.
pub(crate) fn read_as(
    file: &Path,
    text: &str,
    variables: &[(&str, &str)],
) -> Result<config::GatewayConfig, String> {
    let state_dir = default_state_dir(text);
    let variables = [
        ("TOKEN", TOKEN),
        ("SCRAPER", SCRAPER),
        (STATE_DIR_VARIABLE, &state_dir),
    ]
    .into_iter()
    .chain(variables.iter().copied());
    let source =
        OsSource::new(variables.map(|(name, value)| (name.to_string(), value.to_string())));
    let LoadResult {
        gateway, problems, ..
    } = config_reader::load_text(file, &whole(text), &source);

    gateway.ok_or_else(|| {
        problems
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("\n")
    })
}

/// Returns a new directory for a standalone node that has something to keep, because it takes
/// commands or has a quota. Empty for any other node. It is removed when the test ends.
fn default_state_dir(text: &str) -> String {
    thread_local! {
        static FOLDERS: RefCell<Vec<TempDir>> = const { RefCell::new(Vec::new()) };
    }

    let keeps_state = text.contains("[admin]") || text.contains("quota");
    if !keeps_state || text.contains("state_dir") || text.contains("[cluster]") {
        return String::new();
    }

    let folder = TempDir::new().expect("a folder");
    let path = folder.path().display().to_string();
    FOLDERS.with_borrow_mut(|folders| folders.push(folder));
    path
}

/// A service and a catch-all route to it with these `keys`.
pub fn in_front_of(endpoint: &str, keys: &str) -> String {
    format!(
        "[service.up]\nendpoints = [\"{endpoint}\"]\n\n[[route]]\nid = \"all\"\nmatch = \"/**\"\n\
         service = \"up\"\n{keys}\n"
    )
}

/// A listener `main` on a free port of loopback with these `keys`.
pub fn listener(keys: &str) -> String {
    format!("[listen.main]\nbind = \"127.0.0.1:0\"\n{keys}\n\n")
}
