//! Checks every configuration key that refers to a resource of the node: a file, directory,
//! variable, secret, identity or address.
//!
//! A resource that a document names is refused before it is read, unless the node allows it.
//! Resources that the node's own file names are recorded, because they include its secrets.
//! `tests/promises/allowed_keys.rs` fails for a key that bypasses this module.

use super::ConfigReader;
use config::{
    Allowances, VaultSecret,
    allowances::{NodeIdentity, NodeResource, NotAllowed},
    problem::codes,
    source_text::Span,
    without_dots,
};
use http::Uri;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

#[derive(Default)]
pub(crate) struct Permissions {
    /// The node resources that configuration documents may use, from `[[config.allow]]`. Empty
    /// until the node's own file has been checked.
    pub(crate) allowances: Arc<Allowances>,
    /// The resources, such as files and environment variables, that the node's own configuration
    /// file refers to.
    pub(crate) own: Vec<OwnResource>,
}

pub(crate) struct OwnResource {
    /// The path of keys that names the resource, such as `admin`, `token`. Empty if only the check
    /// of a shared section finds it.
    pub(crate) keys: Vec<String>,
    pub(crate) resource: NodeResource,
}

impl ConfigReader<'_> {
    /// Checks that the setting at `at` may use a resource of the node, such as a file or variable.
    /// Reports an error and returns `None` if it is in a configuration document that lacks the
    /// permission.
    fn permit(&mut self, resource: NodeResource, at: Span) -> Option<()> {
        let Some(document) = self.texts.document_of(at.file) else {
            let keys = self.current_keys().to_vec();
            self.permissions.own.push(OwnResource { keys, resource });
            return Some(());
        };

        if self.is_for_any_node {
            return Some(());
        }

        let Err(refusal) = self
            .permissions
            .allowances
            .check(document, &resource, &|path| self.source().real_path(path))
        else {
            return Some(());
        };

        let code = match resource {
            _ if refusal.is_final => codes::NEVER_ALLOWED,
            NodeResource::Address(..) => codes::ADDRESS_NOT_ALLOWED,
            NodeResource::Path(_)
            | NodeResource::Variable(_)
            | NodeResource::Secret(_)
            | NodeResource::Identity(_) => codes::NOT_ALLOWED,
        };

        self.problems
            .error(code, at, refusal.message)
            .help(refusal.help);

        None
    }

    /// Resolves the path of a file or directory on the node, relative to the directory of the file
    /// that names it or, in a document, of the node's own file.
    pub(crate) fn node_path(&mut self, written: &str, at: Span) -> Option<PathBuf> {
        if self.carried.of_objects.contains_key(Path::new(written)) {
            return Some(written.into());
        }

        let path = self.resolve_from(at.file, written);
        let path = if self.is_in_document(at) {
            without_dots(&path)
        } else {
            path
        };

        // A file on the node must not be taken for one of a document, or for a secret of Key Vault.
        let path = if self.carried.covers(&path) || path.starts_with("https:") {
            Path::new(".").join(path)
        } else {
            path
        };

        self.permit(NodeResource::Path(path.clone()), at)
            .map(|()| path)
    }

    /// Returns the value of a variable that a key names. The inner option is `None` if it is not
    /// set.
    pub(crate) fn variable(&mut self, name: &Arc<str>, at: Span) -> Option<Option<String>> {
        self.permit(NodeResource::Variable(Arc::clone(name)), at)
            .map(|()| self.implied_variable(name))
    }

    pub(crate) fn permit_secret(&mut self, secret: &VaultSecret, at: Span) -> Option<()> {
        self.permit(NodeResource::Secret(secret.clone()), at)
    }

    pub(crate) fn permit_identity(&mut self, identity: NodeIdentity, at: Span) -> Option<()> {
        // The pods of an object's service are those that the translation has allowed it.
        if self.is_for_object && identity == NodeIdentity::Kubernetes {
            return Some(());
        }
        self.permit(NodeResource::Identity(identity), at)
    }

    /// Says why the setting at `at` may not use an identity of the node, without reporting it.
    pub(crate) fn identity_refusal(&self, identity: NodeIdentity, at: Span) -> Option<NotAllowed> {
        let document = self.texts.document_of(at.file)?;
        if self.is_for_any_node {
            return None;
        }

        let resource = NodeResource::Identity(identity);
        let real_path = |path: &Path| self.source().real_path(path);
        let allowances = &self.permissions.allowances;
        allowances.check(document, &resource, &real_path).err()
    }

    /// Checks that the document may name a host that the node will connect to.
    pub(crate) fn permit_address(&mut self, host: &Arc<str>, port: u16, at: Span) -> Option<()> {
        self.permit(NodeResource::Address(Arc::clone(host), port), at)
    }

    /// Checks that the document may name a URL that the node will send requests to. The caller of
    /// this function reports malformed URLs.
    pub(crate) fn permit_url(&mut self, url: &str, at: Span) -> Option<()> {
        let Ok(url) = url.parse::<Uri>() else {
            return Some(());
        };

        let port = url
            .port_u16()
            .unwrap_or(if url.scheme_str() == Some("https") {
                443
            } else {
                80
            });

        url.host()
            .map_or(Some(()), |host| self.permit_address(&host.into(), port, at))
    }

    pub(crate) fn is_in_document(&self, at: Span) -> bool {
        self.texts.document_of(at.file).is_some()
    }
}
