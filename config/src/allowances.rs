//! Decides which of a node's resources a configuration document may refer to: files, environment
//! variables, Key Vault secrets, identities and addresses.
//!
//! Permission to apply a document must not imply permission to read the node's files, so a document
//! gets only what `[config] allow` lists, and never the node's own secrets. `file/permission.rs`
//! runs this check for every key of a document. The node also runs it for resources that no key
//! names: the imports of `.proto` files (`node/live/src/grpc_methods.rs`), and the addresses that
//! host names resolve to (`node/real_world/src/address_guard.rs`).

mod addresses;
mod paths;

pub use addresses::AllowedAddress;
pub(crate) use addresses::known_socket_address;
pub(crate) use paths::follow_links;
pub use paths::without_dots;

use crate::{VaultSecret, matches_document};
use std::{
    fmt, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Where a node keeps the admin token that it has generated: an environment variable that names a
/// directory, and the path below that.
pub const TOKEN_DIRECTORIES: [(&str, &str); 3] = [
    ("XDG_RUNTIME_DIR", "shoal"),
    ("HOME", ".local/state/shoal"),
    (STATE_DIR_VARIABLE, ""),
];

/// The environment variable that has the default of `[node] state_dir`.
pub const STATE_DIR_VARIABLE: &str = "SHOAL_STATE_DIR";

/// The environment variables from which shoal's commands take a secret.
const SECRET_VARIABLES: [&str; 3] = ["SHOAL_TOKEN", "SHOAL_JOIN_TOKEN", "SHOAL_BACKUP_PASSPHRASE"];

/// The directory that exposes the environment and the memory of the node's process. No document may
/// name it.
const PROCESS_DIRECTORY: &str = "/proc";

/// Resolves the symbolic links of a path, as
/// [`ConfigSource::real_path`](crate::ConfigSource::real_path) does.
pub type RealPath<'a> = &'a dyn Fn(&Path) -> io::Result<PathBuf>;

/// Which of a node's files, variables, secrets and addresses configuration documents may name. The
/// default allows nothing.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Allowances {
    pub granted: Vec<Allowance>,
    /// The files and directories that no document may name, whatever is allowed.
    pub private_paths: Vec<PathBuf>,
    pub private_variables: Vec<Arc<str>>,
    pub private_secrets: Vec<VaultSecret>,
    pub admin: Option<SocketAddr>,
    /// Where the node listens for other nodes, and where they reach it.
    pub cluster: Vec<SocketAddr>,
    /// The node's main file, for messages.
    pub own_file: PathBuf,
}

/// One entry of `[config] allow`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Allowance {
    /// Name patterns of the documents to which this entry applies. `None` means all documents.
    pub documents: Option<Vec<Arc<str>>>,
    /// The files that the documents may name, and directories with everything below them.
    pub files: Vec<PathBuf>,
    /// Name patterns of the environment variables that the documents may read.
    pub env: Vec<Arc<str>>,
    /// Patterns of the Key Vault secrets that the documents may name, as addresses without a
    /// version.
    pub key_vault: Vec<Arc<str>>,
    pub identities: Vec<NodeIdentity>,
    pub addresses: Vec<AllowedAddress>,
    /// Name patterns of the auth providers that Kubernetes objects may refer to. The next two
    /// fields are the same for limits and hosts.
    pub providers: Vec<Arc<str>>,
    pub limits: Vec<Arc<str>>,
    pub hosts: Vec<Arc<str>>,
}

#[derive(Clone, Copy)]
pub enum SharedKind {
    Provider,
    Limit,
    Host,
}

/// An identity that the node has: in Azure, in Kubernetes, or as the authority over the cluster's
/// clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeIdentity {
    Azure,
    Kubernetes,
    Clients,
    /// The node's custody of callers' tokens.
    Tokens,
}

/// A resource of the node that a configuration names, such as a file or an environment variable.
#[derive(Clone, PartialEq, Debug)]
pub enum NodeResource {
    /// A file or a directory on the node.
    Path(PathBuf),
    Variable(Arc<str>),
    Secret(VaultSecret),
    Identity(NodeIdentity),
    /// A host name or an IP address, with a port, to which the node would connect.
    Address(Arc<str>, u16),
}

/// Why a configuration document may not refer to a resource of the node, and what to do about it.
/// It never depends on whether a file or a variable exists.
#[derive(Debug)]
pub struct NotAllowed {
    /// Whether the refusal is final: no entry of `[config] allow` could lift it.
    pub is_final: bool,
    pub message: String,
    pub help: String,
}

impl fmt::Display for NotAllowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.message, self.help)
    }
}

impl Allowances {
    /// Returns the files and directories with the node's own state, configuration and secrets.
    pub fn private_paths(&self) -> impl Iterator<Item = &Path> {
        self.private_paths
            .iter()
            .map(PathBuf::as_path)
            .chain([Path::new(PROCESS_DIRECTORY)])
    }

    pub fn check(
        &self,
        document: &str,
        resource: &NodeResource,
        real_path: RealPath<'_>,
    ) -> Result<(), NotAllowed> {
        match resource {
            NodeResource::Path(path) => self.check_path(document, path, real_path),
            NodeResource::Variable(name) => self.check_variable(document, name),
            NodeResource::Secret(secret) => self.check_secret(document, secret.without_version()),
            NodeResource::Identity(identity) => self.check_identity(document, *identity),
            NodeResource::Address(host, port) => self.check_host(document, host, *port),
        }
    }

    /// Checks that a document may name a file or a directory, by its real path. Symbolic links are
    /// resolved again each time, because Kubernetes replaces those of a secret.
    pub fn check_path(
        &self,
        document: &str,
        path: &Path,
        real_path: RealPath<'_>,
    ) -> Result<(), NotAllowed> {
        let shown = path.display().to_string();
        let missing = || {
            self.missing(
                document,
                format!("access the path `{shown}` on the node"),
                "files",
                &shown,
            )
        };

        let private = || self.private_paths();

        // Advice to allow a private path would lead only to the next refusal. The document's path
        // counts as written, not by its links.
        let is_named_private = || {
            let Ok(here) = real_path(Path::new(".")) else {
                return false;
            };
            let written = |path: &Path| without_dots(&here.join(path));
            private()
                .flat_map(|it| real_path(it).into_iter().chain([written(it)]))
                .any(|it| written(path).starts_with(it))
        };

        let missing = || {
            if is_named_private() {
                never(&shown, "file")
            } else {
                missing()
            }
        };

        let real = real_path(path).map_err(|_| missing())?;
        let is_within = |outer: &Path| real_path(outer).map(|outer| real.starts_with(outer));

        // Outside the allowed folders all refusals are alike, so that they do not show where links
        // lead.
        if !self
            .get(document)
            .flat_map(|allowance| &allowance.files)
            .any(|allowed| is_within(allowed).unwrap_or(false))
        {
            return Err(missing());
        }

        if private().any(|private| is_within(private).unwrap_or(true)) {
            return Err(never(&shown, "file"));
        }

        Ok(())
    }

    fn check_variable(&self, document: &str, name: &str) -> Result<(), NotAllowed> {
        if SECRET_VARIABLES.contains(&name)
            || self
                .private_variables
                .iter()
                .any(|private| **private == *name)
        {
            return Err(never(name, "variable"));
        }

        if !self
            .get(document)
            .flat_map(|allowance| &allowance.env)
            .any(|pattern| matches_document(pattern, name))
        {
            return Err(self.missing(
                document,
                format!("read the node's environment variable `{name}`"),
                "env",
                name,
            ));
        }

        Ok(())
    }

    /// Checks that a document may name a Key Vault secret. All versions of a secret count alike.
    fn check_secret(&self, document: &str, secret: &str) -> Result<(), NotAllowed> {
        if self
            .private_secrets
            .iter()
            .any(|private| private.without_version() == secret)
        {
            return Err(never(secret, "secret"));
        }

        if !self
            .get(document)
            .flat_map(|allowance| &allowance.key_vault)
            .any(|pattern| matches_document(pattern, secret))
        {
            return Err(self.missing(
                document,
                format!("read the Key Vault secret `{secret}`"),
                "key_vault",
                secret,
            ));
        }

        Ok(())
    }

    fn check_identity(&self, document: &str, identity: NodeIdentity) -> Result<(), NotAllowed> {
        if self
            .get(document)
            .any(|allowance| allowance.identities.contains(&identity))
        {
            return Ok(());
        }

        let (what, word) = match identity {
            NodeIdentity::Azure => ("Azure identity", "azure"),
            NodeIdentity::Kubernetes => ("Kubernetes service account", "kubernetes"),
            NodeIdentity::Clients => ("permission to manage clients", "clients"),
            NodeIdentity::Tokens => ("access to callers' tokens", "tokens"),
        };

        Err(self.missing(
            document,
            format!("use the node's {what}"),
            "identities",
            word,
        ))
    }

    /// Checks that a document may reach a host, as far as that is possible without a DNS lookup.
    pub fn check_host(&self, document: &str, host: &str, port: u16) -> Result<(), NotAllowed> {
        addresses::known_address(host).map_or(Ok(()), |ip| {
            self.check_address(document, SocketAddr::new(ip, port))
        })
    }

    /// Checks that a document may reach an address that the node is about to connect to.
    pub fn check_address(&self, document: &str, address: SocketAddr) -> Result<(), NotAllowed> {
        let address = addresses::canonical(address);
        let what = if addresses::is_metadata(address.ip()) {
            "a link-local address or a cloud's metadata service"
        } else if self
            .admin
            .is_some_and(|bound| addresses::may_reach(address, bound))
        {
            "the node's admin API port"
        } else if self
            .cluster
            .iter()
            .any(|bound| addresses::may_reach(address, *bound))
        {
            "the node's cluster port"
        } else {
            return Ok(());
        };

        if self
            .get(document)
            .flat_map(|allowance| &allowance.addresses)
            .any(|allowed| allowed.contains(address))
        {
            return Ok(());
        }

        Err(self.missing(
            document,
            format!("connect to {address} ({what})"),
            "addresses",
            &address.to_string(),
        ))
    }

    /// Restricts the entries of `[config] allow` to their document patterns that begin with `k8s/`,
    /// for checking Kubernetes objects. An entry for all documents was not written with tenants in
    /// mind.
    pub fn for_objects(mut self) -> Self {
        for allowance in &mut self.granted {
            allowance
                .documents
                .get_or_insert_default()
                .retain(|pattern| pattern.starts_with("k8s/"));
        }

        self
    }

    /// Checks that a Kubernetes object may name a provider, a limit or a host that is not of its
    /// namespace.
    pub fn check_shared(
        &self,
        document: &str,
        kind: SharedKind,
        name: &str,
    ) -> Result<(), NotAllowed> {
        type Patterns = fn(&Allowance) -> &Vec<Arc<str>>;

        let (key, action, patterns): (_, _, Patterns) = match kind {
            SharedKind::Provider => ("providers", "use the provider", |it| &it.providers),
            SharedKind::Limit => ("limits", "use the limit", |it| &it.limits),
            SharedKind::Host => ("hosts", "reach", |it| &it.hosts),
        };

        if self
            .get(document)
            .flat_map(patterns)
            .any(|pattern| matches_document(pattern, name))
        {
            return Ok(());
        }

        Err(self.missing(document, format!("{action} `{name}`"), key, name))
    }

    /// Returns the entries of `[config] allow` that apply to a configuration document.
    fn get(&self, document: &str) -> impl Iterator<Item = &Allowance> {
        let applies = move |patterns: &Vec<Arc<str>>| {
            patterns
                .iter()
                .any(|pattern| matches_document(pattern, document))
        };

        self.granted
            .iter()
            .filter(move |allowance| allowance.documents.as_ref().is_none_or(applies))
    }

    fn missing(&self, document: &str, action: String, key: &str, value: &str) -> NotAllowed {
        let file = self.own_file.display();
        NotAllowed {
            is_final: false,
            message: format!("document `{document}` is not allowed to {action}"),
            help: format!(
                "to allow this, add [[config.allow]] with documents = [{document:?}] and {key} = \
                 [{value:?}] to {file} on every node"
            ),
        }
    }
}

fn never(name: &str, kind: &str) -> NotAllowed {
    NotAllowed {
        is_final: true,
        message: format!(
            "documents cannot reference `{name}`, because it holds the node's own state, \
             configuration or secrets"
        ),
        help: format!("put the data that the document needs in a separate {kind}"),
    }
}

impl Allowance {
    /// Extends this entry of `[config] allow` so that it also allows exactly this resource of the
    /// node.
    pub fn add(&mut self, resource: NodeResource) {
        match resource {
            NodeResource::Path(path) => self.files.push(path),
            NodeResource::Variable(name) => self.env.push(name),
            NodeResource::Secret(secret) => self.key_vault.push(secret.without_version().into()),
            NodeResource::Identity(identity) => self.identities.push(identity),
            NodeResource::Address(host, port) => {
                self.addresses.extend(
                    addresses::known_address(&host)
                        .map(|ip| AllowedAddress::from(SocketAddr::new(ip, port))),
                );
            }
        }
    }
}
