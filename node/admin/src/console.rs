//! The web console: its files and its sessions. Its handlers are in `handlers::console`.
//!
//! The console reads the same admin API as the `shoal` commands, with a session in place of a
//! token. `sessions` defines sessions; [`restore`] turns a session cookie back into the token
//! before the request is handled like any other.
//!
//! The browser gets the JavaScript modules in `console/web` as they are written; `files.rs` lists
//! them. `console.js` maps addresses to views. A view is a function from the address to elements.
//! It names the admin API paths that it reads, and `reading.js` draws it again when one of them
//! responds. `dom.js` changes only the elements that differ. `views/draft.js` checks and applies
//! drafts.

pub(crate) mod files;
mod sessions;

use self::sessions::SessionStore;
use api::console::DemoState;
use cluster::{World, lock};
use http::{HeaderMap, HeaderValue, header, request::Parts};
use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Instant,
};

/// The web console of a node: its sessions and its optional features.
pub struct Console {
    pub world: Arc<dyn World>,
    pub node: Arc<str>,
    pub region: Arc<str>,
    /// The name of the session cookie. A host's cookies are sent to all of its ports, so each node
    /// uses its own name.
    cookie: String,
    has_tls: bool,
    sessions: Mutex<SessionStore>,
    pub demo: Option<Arc<dyn DemoControl>>,
}

/// Lets the web console break and heal the cluster of `shoal demo`, and show its state.
pub trait DemoControl: Send + Sync + fmt::Debug {
    /// Returns what is broken in the demo at the moment.
    fn state(&self) -> DemoState;

    /// Does what `shoal demo COMMAND` does. Returns false if there is no such command.
    fn run(&self, command: &str) -> bool;
}

/// A request extension that marks an `Authorization` header as restored from a web console session.
#[derive(Clone, Copy)]
pub(crate) struct FromSession;

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Console")
            .field("cookie", &self.cookie)
            .finish_non_exhaustive()
    }
}

impl Console {
    pub fn new(
        world: Arc<dyn World>,
        node: &str,
        region: &str,
        has_tls: bool,
        demo: Option<Arc<dyn DemoControl>>,
    ) -> Self {
        // Browsers accept the prefix only with `Secure`. It keeps other hosts of the domain from
        // setting the cookie.
        let prefix = if has_tls { "__Host-" } else { "" };
        let name: String = node
            .chars()
            .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
            .collect();

        let node = node.into();
        let region = region.into();
        Self {
            world,
            node,
            region,
            cookie: format!("{prefix}shoal-{name}"),
            has_tls,
            sessions: Mutex::default(),
            demo,
        }
    }

    pub(crate) fn sessions(&self) -> MutexGuard<'_, SessionStore> {
        lock(&self.sessions)
    }

    pub(crate) fn random_secret(&self) -> String {
        [(); 4]
            .map(|()| format!("{:016x}", self.world.random_u64()))
            .concat()
    }

    pub fn set_cookie(&self, value: &str, ends: &str) -> HeaderValue {
        let secure = if self.has_tls { "; Secure" } else { "" };
        let cookie = format!(
            "{}={value}; Path=/; HttpOnly; SameSite=Strict{secure}{ends}",
            self.cookie
        );
        HeaderValue::from_str(&cookie).expect("the name is a token and the value hexadecimal")
    }

    /// Returns the id of the web console session in a request's cookie.
    pub(crate) fn session<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let cookies = headers
            .get_all(header::COOKIE)
            .into_iter()
            .filter_map(|value| value.to_str().ok());
        let mut pairs = cookies
            .flat_map(|value| value.split(';'))
            .filter_map(|pair| pair.trim().split_once('='));
        pairs
            .find(|(name, _)| *name == self.cookie)
            .map(|(_, value)| value)
    }

    /// Begins a session, and returns the `Set-Cookie` header for it.
    pub fn begin(&self, authorization: HeaderValue, now: Instant) -> HeaderValue {
        let session = self.random_secret();
        self.sessions().begin(session.clone(), authorization, now);
        self.set_cookie(&session, "")
    }
}

/// If the request has the cookie of a web console session, adds the `Authorization` header with
/// which that session began.
pub fn restore(head: &mut Parts, console: &Console, now: Instant) {
    // Other ports of the same host count as the same site, so `SameSite` does not keep their pages
    // from sending the cookie.
    let is_own = head
        .headers
        .get("sec-fetch-site")
        .is_none_or(|site| site == "same-origin" || site == "none");
    if !is_own || head.headers.contains_key(header::AUTHORIZATION) {
        return;
    }

    let authorization = console
        .session(&head.headers)
        .and_then(|session| console.sessions().authorization(session, now));
    if let Some(authorization) = authorization {
        head.headers.insert(header::AUTHORIZATION, authorization);
        head.extensions.insert(FromSession);
    }
}
