//! Finds `ssl-passthrough` that leads to a Service which another Ingress protects.
//!
//! shoal does not see the `Host` of passed-through requests, so a caller can ask the pods for any
//! of their hosts, whatever server name it has connected with.

use super::paths::IngressPath;
use crate::objects::{
    ObjectKey,
    gateways::covers,
    specs::{Port, ingress::ServiceBackend},
};
use std::{collections::HashMap, mem::discriminant};

/// A Service that an Ingress leads to under one name.
pub(super) struct Exposure {
    pub(super) host: String,
    backend: ServiceBackend,
    /// Whether it is that of the path `/`, which a tunnel uses.
    is_root: bool,
}

impl Exposure {
    /// Returns the Services of `paths`, each under its host and under the `aliases`.
    pub(super) fn all_of(paths: &[IngressPath], aliases: &[String]) -> Vec<Self> {
        let mut all = Vec::new();
        for (position, path) in paths.iter().enumerate() {
            let Some(backend) = &path.backend.service else {
                continue;
            };

            let is_root =
                path.path == "/" && IngressPath::root_of(paths, &path.host) == Some(position);
            all.push(Self {
                host: path.host.clone(),
                backend: backend.clone(),
                is_root,
            });
            all.extend(aliases.iter().map(|alias| Self {
                host: alias.clone(),
                backend: backend.clone(),
                is_root: false,
            }));
        }

        all
    }

    fn shares_names_with(&self, other: &Self) -> bool {
        covers(&self.host, &other.host) || covers(&other.host, &self.host)
    }

    /// A port's name may stand for any number.
    fn may_share_port_with(&self, other: &Self) -> bool {
        let ports: Option<(Port, Port)> = self.backend.port.port().zip(other.backend.port.port());
        ports.is_none_or(|(a, b)| a == b || discriminant(&a) != discriminant(&b))
    }
}

/// The Ingresses that may refuse callers, by the namespace and the name of their Services.
#[derive(Default)]
pub(super) struct ProtectedServices<'s>(HashMap<(&'s str, &'s str), Vec<Protected<'s>>>);

type Protected<'s> = (&'s ObjectKey, &'s Exposure);

impl<'s> ProtectedServices<'s> {
    pub(super) fn add(&mut self, ingress: &'s ObjectKey, exposures: &'s [Exposure]) {
        for exposure in exposures {
            let service = (&*ingress.namespace, &*exposure.backend.name);
            self.0.entry(service).or_default().push((ingress, exposure));
        }
    }

    /// Returns another Ingress that the tunnel of `ingress` for `tunnel` would bypass.
    ///
    /// For unrelated names that takes an open tunnel to the same port, because one Service may well
    /// be offered to two groups of callers.
    pub(super) fn bypassed_by(
        &self,
        ingress: &'s ObjectKey,
        tunnel: &'s Exposure,
        is_open: bool,
    ) -> Option<&'s ObjectKey> {
        if !tunnel.is_root {
            return None;
        }

        let protected = self.0.get(&(&*ingress.namespace, &*tunnel.backend.name))?;
        let mut others = protected.iter().filter(|(other, _)| *other != ingress);
        let found = others.find(|(_, other)| {
            tunnel.shares_names_with(other) || is_open && tunnel.may_share_port_with(other)
        });
        found.map(|(other, _)| *other)
    }
}
