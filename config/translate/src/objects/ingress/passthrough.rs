//! Translates `ssl-passthrough` into a tunnel for each host of an Ingress. As in ingress-nginx,
//! plain HTTP is served by the paths of the Ingress, as if it did not have the annotation.
//!
//! A tunnel that cannot be served closes its connections, so that its host is never terminated.

use super::{
    HostFacts, IngressTranslation,
    access::Access,
    annotations::Annotations,
    behaviour::{HttpsRedirect, check_settings_conflict},
    find_backend,
    path_routes::Placement,
    paths::IngressPath,
    values,
};
use crate::objects::{
    backends::ServiceVariant,
    context::Dependency,
    error::{AnnotationError, IngressError},
    part::{BuiltPart, PartDraft, RouteDraft, build_refusing},
    problem::Reason,
    settings::Settings,
    table::Table,
};
use std::sync::Arc;

/// What the paths of an Ingress with `ssl-passthrough` need even if its other annotations fail.
#[derive(Clone, Copy)]
pub(super) struct Passthrough {
    https: HttpsRedirect,
}

impl Passthrough {
    pub(super) fn read(annotations: &Annotations<'_>) -> Option<Self> {
        annotations.is_on("ssl-passthrough").then(|| Self {
            https: HttpsRedirect::read(annotations),
        })
    }
}

impl IngressTranslation<'_, '_> {
    /// Adds the tunnel for the host with this number. If it cannot be built, it adds one that
    /// closes all connections.
    pub(super) fn add_tunnel(&mut self, number: usize, host: &str, facts: &HostFacts) {
        let Self { key, cx, .. } = *self;

        // The paths of a rule without a host are closed, and report why.
        if host.is_empty() {
            return;
        }

        // The listeners are those of the node's configuration.
        cx.depend_on(Dependency::Shared);
        let listeners = &cx.inputs.hosts.tls_listeners;
        let listeners: Vec<_> = listeners.iter().map(ToString::to_string).collect();
        if listeners.is_empty() {
            let message = "`ssl-passthrough` has no effect: no listener for Ingresses has `tls`";
            return cx.note(Reason::NoEffect, message);
        }

        let id = key.part_name(&format!("host{number}-tls"));
        let is_passthrough = true;
        let mut tunnel = RouteDraft::tunnel(id, &listeners, host, is_passthrough);
        tunnel.extras.is_of_ingress = true;

        match self.build_tunnel(tunnel.clone(), host, facts) {
            Ok(built) => self.outcome.parts.push(built),
            Err(why) => {
                let why = format!("TLS connections for `{host}` are closed: {why}");
                let refusing = build_refusing(&[tunnel], &why, key, cx);
                self.outcome.parts.extend(refusing.parts);
                cx.note(Reason::Closed, why);
            }
        }
    }

    fn build_tunnel(
        &self,
        mut tunnel: RouteDraft,
        host: &str,
        facts: &HostFacts,
    ) -> Result<BuiltPart, IngressError> {
        let Self { key, cx, .. } = *self;
        self.check_bypasses_nothing(facts)?;
        self.check_understood(None)?;
        let root = self.root_of(host)?;

        tunnel.extras.takes_defaults = true;
        if !cx.shared()?.has_default("auth") {
            tunnel.table.set("auth", "none");
        }

        let mut part = PartDraft::default();
        let keys = self.tunnel_keys(root, &mut part).map_err(Arc::new)?;
        tunnel.table.overlay(&keys);

        let variant = ServiceVariant {
            is_tcp: true,
            ..ServiceVariant::default()
        };
        let service = find_backend(key, &root.backend, cx)?.define(&variant, &mut part);
        tunnel.table.set("service", service);

        part.routes.push(tunnel);
        Ok(part.build(key, cx)?)
    }

    /// Fails if a listener or another Ingress protects the host or its Service in a way that needs
    /// decryption.
    fn check_bypasses_nothing(&self, facts: &HostFacts) -> Result<(), IngressError> {
        if let Some(listener) = self.cx.inputs.hosts.demanding_listener.clone() {
            return Err(IngressError::PassthroughAroundCertificates { listener });
        }

        let mut others = facts.refusing_callers.iter();
        if let Some(ingress) = others.find(|other| *other != self.key).cloned() {
            return Err(IngressError::PassthroughAroundIngress { ingress });
        }

        match facts.bypasses.iter().find(|(own, _)| own == self.key) {
            Some((_, ingress)) => Err(IngressError::PassthroughToProtectedService {
                ingress: ingress.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Returns the path whose backend gets the connections: `/`, or else the default backend.
    fn root_of(&self, host: &str) -> Result<&IngressPath, IngressError> {
        let root =
            IngressPath::root_of(self.paths, host).ok_or(IngressError::PassthroughWithoutRoot)?;

        let mut of_host = self.paths.iter().filter(|path| path.host == host);
        if of_host.any(|path| path.path != "/") {
            let message = format!(
                "all TLS connections for `{host}` go to the backend of `/`, as in ingress-nginx; \
                 other paths apply only to plain HTTP"
            );
            self.cx.note(Reason::SameAsNginx, message);
        }

        Ok(&self.paths[root])
    }

    /// Returns the keys that the annotations and the ConfigMap give a tunnel, and defines the
    /// limits that they name.
    fn tunnel_keys(
        &self,
        root: &IngressPath,
        part: &mut PartDraft,
    ) -> Result<Table, AnnotationError> {
        let Self { key, cx, .. } = *self;
        let annotations = Annotations::from_ingress(self.ingress);
        annotations.check_for_tunnel()?;

        let access = Access::read(key, &annotations, cx)?;
        let mut keys = access.keys(key, root, &root.host, part, cx)?;

        // The paths report an invalid value.
        if let Some(written) = annotations.get("enable-access-log") {
            values::set_access_log(written, &mut keys);
        }

        if let Some(name) = annotations.settings() {
            let config_map = Settings::read(key, name, cx)?.for_tunnel();
            check_settings_conflict(&keys, &config_map)?;
            keys.overlay(&config_map.keys);
            config_map.define_in(part);
        }

        Ok(keys)
    }

    /// Keeps the redirect to https of a path that is not served only because shoal could not verify
    /// its pods. Such Ingresses usually have `backend-protocol: HTTPS`, although all their requests
    /// are redirected to the tunnel. Returns whether it has added the redirect.
    pub(super) fn add_redirect_to_tunnel(
        &mut self,
        placement: &Placement<'_>,
        why: &IngressError,
    ) -> bool {
        let lacks_verification = matches!(
            why,
            IngressError::Annotation(why) if matches!(**why, AnnotationError::UnverifiedTls)
        );

        if lacks_verification
            && !placement.host.is_alias()
            && let Some(Passthrough { https }) = self.passthrough
            && let Some(path) = placement.path
            && let Some(redirect) = self.https_redirect(placement, path, https)
            && let Ok(part) = PartDraft::for_routes(vec![redirect]).build(self.key, self.cx)
        {
            self.outcome.parts.push(part);
            return true;
        }

        false
    }
}
