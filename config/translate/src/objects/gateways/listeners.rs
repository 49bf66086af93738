//! The listeners of a Gateway and of its ListenerSets: which are valid, which conflict, and which
//! routes they admit.

use crate::objects::{
    GATEWAY_GROUP, ObjectKey, ObjectKind,
    context::Context,
    problem::{Problem, Reason},
    specs::{
        Namespace, Reference,
        gateway::{
            FromNamespaces, GatewaySpec, LabelCondition, ListenerSpec, NamespaceRule, RouteKind,
        },
    },
    status::{condition, holds_unless},
};
use config::{CertificateFiles, documents::ObjectFiles};
use serde_json::{Value, json};
use std::{collections::BTreeMap, hash::Hash, path::PathBuf};

#[derive(Clone, Default)]
pub(in crate::objects) struct Listener {
    pub(in crate::objects) name: String,
    pub(in crate::objects) port: u16,
    /// The listener's host name. Empty means all hosts.
    pub(in crate::objects) hostname: String,
    protocol: String,
    pub(in crate::objects) is_tls: bool,
    pub(in crate::objects) kinds: Vec<ObjectKind>,
    /// The namespaces whose routes may attach, from `allowedRoutes.namespaces`.
    pub(in crate::objects) namespaces: NamespaceRule,
    /// The name of the shoal listener (socket) that serves this Gateway listener's routes. `None`
    /// if they are not served.
    pub(in crate::objects) socket: Option<String>,
    /// The hosts of other listeners on the same port that fall within this listener's host name.
    pub(in crate::objects) narrower: Vec<String>,
    /// Whether the listener has a host name and belongs to a ListenerSet outside the Gateway's
    /// namespace.
    pub(in crate::objects) is_of_team: bool,
    /// The hosts of more specific listeners on the same port (`narrower`), without those of
    /// ListenerSets outside the Gateway's namespace.
    pub(in crate::objects) narrower_of_gateway: Vec<String>,
    pub(super) certificates: Vec<CertificateFiles>,
    pub(super) client_ca: Option<PathBuf>,
    pub(in crate::objects) refused: Option<Problem>,
    pub(super) unresolved: Option<Problem>,
    pub(super) pending: Option<Problem>,
    pub(super) broken_renewal: Option<Problem>,
}

/// The listeners on each port of a Gateway, each as the index of its owner (the Gateway or a
/// ListenerSet) and its index there.
pub(super) type ListenersByPort = BTreeMap<u16, Vec<(usize, usize)>>;

impl Listener {
    /// Reads the listeners of `owner`, which is the Gateway itself or one of its ListenerSets.
    pub(super) fn read_all(
        owner: &ObjectKey,
        written: &[ListenerSpec],
        gateway: (&ObjectKey, &GatewaySpec),
        files: &mut ObjectFiles,
        cx: &Context<'_>,
    ) -> Vec<Self> {
        let read = |written: &ListenerSpec| {
            let mut listener = Self {
                name: written.name.clone(),
                port: written.port,
                hostname: written.hostname.clone(),
                protocol: written.protocol.clone(),
                is_tls: written.protocol == "HTTPS",
                namespaces: written.allowed_routes.namespaces.clone(),
                ..Self::default()
            };
            listener.read_kinds(&written.allowed_routes.kinds);

            let passes_tls = listener.is_tls
                && written
                    .tls
                    .mode
                    .as_ref()
                    .is_some_and(|mode| mode != "Terminate");

            if !listener.is_http() || passes_tls || listener.port == 0 {
                let message = format!(
                    "shoal serves HTTP, and HTTPS that terminates at it; it has no routes for {}",
                    listener.protocol
                );
                listener.refused = Some(Problem::new(Reason::UnsupportedProtocol, message));
            } else if listener.is_tls {
                listener.read_certificates(owner, &written.tls.certificate_refs, files, cx);
                listener.read_client_authorities(gateway, files, cx);
            }

            listener
        };

        written.iter().map(read).collect()
    }

    fn is_http(&self) -> bool {
        self.is_tls || self.protocol == "HTTP"
    }

    fn read_kinds(&mut self, written: &[RouteKind]) {
        let served: &[ObjectKind] = if self.is_http() {
            &[ObjectKind::HttpRoute, ObjectKind::GrpcRoute]
        } else {
            &[]
        };

        if written.is_empty() {
            self.kinds = served.to_vec();
        }

        for kind in written {
            match served.iter().find(|it| {
                kind.kind == it.name()
                    && kind
                        .group
                        .as_ref()
                        .is_none_or(|group| group == GATEWAY_GROUP)
            }) {
                Some(served) => self.kinds.push(*served),
                None => {
                    self.unresolved = Some(Problem::new(
                        Reason::InvalidRouteKinds,
                        format!("routes of kind {} are not served", kind.kind),
                    ))
                }
            }
        }
    }

    fn read_certificates(
        &mut self,
        owner: &ObjectKey,
        references: &[Reference],
        files: &mut ObjectFiles,
        cx: &Context<'_>,
    ) {
        let invalid = |why: String| Problem::new(Reason::InvalidCertificateRef, why);
        if references.is_empty() {
            self.unresolved = Some(invalid(
                "HTTPS needs a Secret in `tls.certificateRefs`".into(),
            ));
        }

        for reference in references {
            let secret = cx.reference(
                owner,
                reference,
                &[ObjectKind::Secret],
                Reason::InvalidCertificateRef,
            );

            match secret.and_then(|secret| {
                cx.certificate(&secret, files)
                    .map_err(|why| invalid(why.to_string()))
            }) {
                Ok(certificate) => self.certificates.push(certificate),
                Err(problem) => self.unresolved = Some(problem),
            }
        }

        self.broken_renewal = cx
            .take_notes()
            .into_iter()
            .rfind(|note| note.reason == Reason::BrokenRenewal);
    }

    /// Reads the CAs for client certificates on the listener's port. A port whose callers cannot be
    /// verified as the Gateway asks is not served.
    fn read_client_authorities(
        &mut self,
        (gateway, spec): (&ObjectKey, &GatewaySpec),
        files: &mut ObjectFiles,
        cx: &Context<'_>,
    ) {
        let frontend = &spec.tls.frontend;
        let of_port = frontend.per_port.iter().find(|it| it.port == self.port);
        let Some(validation) = &of_port.map_or(&frontend.default, |it| &it.tls).validation else {
            return;
        };

        if validation
            .mode
            .as_ref()
            .is_some_and(|mode| mode != "AllowValidOnly")
        {
            self.refused = Some(Problem::new(
                Reason::UnsupportedValue,
                "shoal accepts no client certificate that it has not verified",
            ));
            return;
        }

        let owner = |it| {
            cx.reference(
                gateway,
                it,
                &[ObjectKind::ConfigMap, ObjectKind::Secret],
                Reason::InvalidCACertificateKind,
            )
        };

        let owners = validation
            .ca_certificate_refs
            .iter()
            .map(owner)
            .collect::<Result<Vec<_>, _>>();

        match owners.and_then(|owners| {
            cx.authorities(&owners, files)
                .map_err(|why| Problem::new(Reason::InvalidCACertificateRef, why.to_string()))
        }) {
            Ok(path) => self.client_ca = Some(path),
            Err(problem) => {
                self.refused = Some(Problem::new(
                    Reason::NoValidCACertificate,
                    problem.message.clone(),
                ));
                self.unresolved = Some(problem);
            }
        }
    }

    /// Whether the listener's routes can be served.
    pub(super) fn is_valid(&self) -> bool {
        self.refused.is_none()
            && !self.kinds.is_empty()
            && (!self.is_tls || !self.certificates.is_empty())
    }

    /// Returns the name of the shoal listener (socket) that serves this Gateway listener. It
    /// includes the TLS mode, so that connections opened before a change of mode cannot reach the
    /// routes.
    pub(super) fn socket_name(&self, gateway: &ObjectKey) -> String {
        let how = match (self.is_tls, &self.client_ca) {
            (false, _) => "",
            (true, None) => "-tls",
            (true, Some(_)) => "-mtls",
        };
        gateway.part_name(&format!("{}{how}", self.port))
    }

    /// Returns the fields of the listener that the translation of a route reads, for hashing.
    pub(super) fn for_routes(&self) -> impl Hash {
        let for_owners = (
            self.is_of_team,
            &self.narrower_of_gateway,
            self.refused.is_some(),
        );

        (
            &self.name,
            self.port,
            &self.hostname,
            self.is_tls,
            &self.kinds,
            &self.namespaces,
            &self.socket,
            &self.narrower,
            for_owners,
        )
    }

    pub(super) fn status(&self, attached: u32) -> Value {
        let conflict = self.refused.as_ref().filter(|problem| {
            matches!(
                problem.reason,
                Reason::ProtocolConflict | Reason::HostnameConflict
            )
        });

        let invalid = if self.is_valid() {
            None
        } else {
            self.refused.as_ref().or(self.unresolved.as_ref())
        };

        let invalid = invalid.map(|problem| Problem::new(Reason::Invalid, problem.message.clone()));
        let conflicted = conflict.map_or_else(
            || condition("Conflicted", false, "NoConflicts", ""),
            |it| condition("Conflicted", true, it.reason.name(), &it.message),
        );

        json!({
            "name": self.name,
            "attachedRoutes": attached,
            "supportedKinds": self
                .kinds
                .iter()
                .map(|kind| json!({ "group": GATEWAY_GROUP, "kind": kind.name() }))
                .collect::<Value>(),
            "conditions": [
                holds_unless("Accepted", self.refused.as_ref()),
                holds_unless("ResolvedRefs", self.unresolved.as_ref()),
                holds_unless("Programmed", conflict.or(invalid.as_ref()).or(self.pending.as_ref())),
                conflicted,
            ],
        })
    }
}

/// Refuses the Gateway listeners that conflict with earlier ones, and assigns each remaining valid
/// one the shoal listener (socket) that serves it. `groups` has the Gateway's own listeners first,
/// then those of each ListenerSet.
pub(super) fn settle(
    gateway: &ObjectKey,
    groups: &mut [(&ObjectKey, Vec<Listener>)],
    is_served: bool,
) -> ListenersByPort {
    let mut by_port = ListenersByPort::new();
    for group in 0..groups.len() {
        for position in 0..groups[group].1.len() {
            let own = &groups[group].1[position];
            let earlier = || {
                by_port
                    .get(&own.port)
                    .into_iter()
                    .flatten()
                    .map(|(group, position)| (groups[*group].0, &groups[*group].1[*position]))
            };

            let is_compatible = |other: &Listener| {
                other.protocol == own.protocol
                    || own.protocol == "UDP"
                    || other.is_tls && own.protocol == "TLS"
            };

            let conflict = |reason, (owner, other): (&ObjectKey, &Listener)| {
                Problem::new(reason, format!("`{}` of {owner} comes first", other.name))
            };

            let by_protocol = earlier()
                .find(|(_, other)| !is_compatible(other))
                .map(|other| conflict(Reason::ProtocolConflict, other));
            let by_host = || {
                earlier()
                    .find(|(_, other)| own.is_http() && other.hostname == own.hostname)
                    .map(|it| conflict(Reason::HostnameConflict, it))
            };

            let conflict = by_protocol.or_else(by_host);
            let port = own.port;
            let own = &mut groups[group].1[position];
            own.refused = conflict.or(own.refused.take());
            if own.refused.is_none() && is_served {
                own.socket = own.is_valid().then(|| own.socket_name(gateway));
                by_port.entry(port).or_default().push((group, position));
            }
        }
    }

    for on_port in by_port.values() {
        let listeners = on_port
            .iter()
            .map(|(group, position)| &groups[*group].1[*position]);
        let hosts: Vec<(String, bool)> = listeners
            .map(|listener| (listener.hostname.clone(), listener.is_of_team))
            .collect();
        for ((group, position), (own, _)) in on_port
            .iter()
            .zip(&hosts)
            .filter(|(_, (own, _))| own.is_empty() || own.starts_with('*'))
        {
            let listener = &mut groups[*group].1[*position];
            for (other, is_of_team) in hosts
                .iter()
                .filter(|(other, _)| other != own && covers(own, other))
            {
                listener.narrower.push(other.clone());
                if !is_of_team {
                    listener.narrower_of_gateway.push(other.clone());
                }
            }
        }
    }

    by_port
}

/// Whether the host pattern `outer` matches every host that `inner` matches. An empty pattern
/// matches all hosts.
pub(in crate::objects) fn covers(outer: &str, inner: &str) -> bool {
    outer.is_empty()
        || outer == inner
        || outer
            .strip_prefix('*')
            .is_some_and(|suffix| inner.ends_with(suffix))
}

/// Whether `from` and `selector` of an `allowedRoutes` or `allowedListeners` rule admit a
/// namespace. `own` is that of the object with the rule.
pub(in crate::objects) fn is_admitted(
    rule: &NamespaceRule,
    default: FromNamespaces,
    own: &str,
    namespace: &str,
    cx: &Context<'_>,
) -> bool {
    match (rule.from.unwrap_or(default), &rule.selector) {
        (FromNamespaces::All, _) => true,
        (FromNamespaces::Same, _) => own == namespace,
        (FromNamespaces::Selector, Some(selector)) => {
            let Some(Namespace { labels }) =
                cx.get(&ObjectKey::new(ObjectKind::Namespace, "", namespace))
            else {
                return false;
            };

            let holds = |condition: &LabelCondition| {
                let label = labels.get(&condition.key);
                let is_listed = label.is_some_and(|label| condition.values.contains(label));
                match &*condition.operator {
                    "In" => is_listed,
                    "NotIn" => !is_listed,
                    "Exists" => label.is_some(),
                    "DoesNotExist" => label.is_none(),
                    _ => false,
                }
            };

            selector
                .match_labels
                .iter()
                .all(|(key, value)| labels.get(key) == Some(value))
                && selector.match_expressions.iter().all(holds)
        }
        (FromNamespaces::Selector | FromNamespaces::None, _) => false,
    }
}
