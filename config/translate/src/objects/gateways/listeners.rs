//! The listeners of a Gateway and of its ListenerSets: which are valid, which conflict, and which
//! routes they admit.

use crate::objects::{
    GATEWAY_GROUP, ObjectKey, ObjectKind,
    context::Context,
    problem::{Problem, Reason},
    specs::{
        Namespace, Reference, Texts,
        gateway::{
            FromNamespaces, GatewaySpec, LabelCondition, ListenerSpec, NamespaceRule, RouteKind,
            Selector,
        },
    },
    status::{condition, holds_unless},
    unknown_fields::{UnknownFields, item_path},
};
use config::{CertificateFiles, documents::ObjectFiles};
use serde_json::{Value, json};
use std::{collections::BTreeMap, hash::Hash, path::PathBuf};

/// A listener of a Gateway or ListenerSet.
#[derive(Clone, Default)]
pub(crate) struct Listener {
    pub(crate) name: String,
    pub(crate) port: u16,
    /// The listener's host name. Empty means all hosts.
    pub(crate) hostname: String,
    protocol: String,
    /// Whether callers use TLS, be it terminated or passed through.
    pub(crate) is_tls: bool,
    pub(crate) is_passthrough: bool,
    /// Whether the listener's port has an HTTPS listener, whose names a tunnel for all hosts would
    /// take.
    pub(crate) is_beside_https: bool,
    /// The kinds of routes that may attach.
    pub(crate) kinds: Vec<ObjectKind>,
    /// The namespaces whose routes may attach, from `allowedRoutes.namespaces`.
    pub(crate) namespaces: NamespaceRule,
    /// The name of the shoal listener (socket) that serves this Gateway listener's routes. `None`
    /// if they are not served.
    pub(crate) socket: Option<String>,
    /// The hosts of other listeners on the same port that fall within this listener's host name, as
    /// `a.example.com` does within `*.example.com`.
    pub(crate) narrower: Vec<String>,
    /// Whether the listener has a host name and belongs to a ListenerSet outside the Gateway's
    /// namespace. The Gateway's owner has not chosen such a host, so the ListenerSet has to claim
    /// it against other namespaces, as a route does.
    pub(crate) is_delegated: bool,
    /// `narrower` without the hosts of delegated listeners. A route on this listener claims none of
    /// these hosts, since it cannot get their requests. It does claim the host of a delegated
    /// listener, or else any ListenerSet could take that host from the route's namespace.
    pub(crate) narrower_of_gateway: Vec<String>,
    pub(super) certificates: Vec<CertificateFiles>,
    pub(super) client_ca: Option<PathBuf>,
    /// Why the condition `Accepted` is false.
    pub(crate) refused: Option<Problem>,
    /// Another cause for that, with which the listener still holds its port and host, so that no
    /// other listener gets its connections.
    blocked: Option<Problem>,
    /// Why the condition `ResolvedRefs` is false.
    unresolved: Option<Problem>,
    /// Set while the Gateway's Service lacks the listener's port.
    pub(super) pending: Option<Problem>,
    /// Set if a renewed certificate is invalid, so that the earlier one stays in use.
    broken_renewal: Option<Problem>,
}

/// The listeners of one owner: a Gateway, or one of its ListenerSets.
pub(super) struct ListenerGroup<'a> {
    pub(super) owner: &'a ObjectKey,
    pub(super) listeners: Vec<Listener>,
}

/// The position of a listener in the [`ListenerGroup`]s of a Gateway.
#[derive(Clone, Copy)]
pub(super) struct ListenerIndex {
    group: usize,
    position: usize,
}

pub(super) type ListenersByPort = BTreeMap<u16, Vec<ListenerIndex>>;

impl ListenerIndex {
    pub(super) fn get<'g>(self, groups: &'g [ListenerGroup<'_>]) -> &'g Listener {
        &groups[self.group].listeners[self.position]
    }

    fn get_mut<'g>(self, groups: &'g mut [ListenerGroup<'_>]) -> &'g mut Listener {
        &mut groups[self.group].listeners[self.position]
    }
}

impl<'a> ListenerGroup<'a> {
    pub(super) fn read(
        owner: &'a ObjectKey,
        specs: &[ListenerSpec],
        gateway: &ObjectKey,
        gateway_spec: &GatewaySpec,
        files: &mut ObjectFiles,
        cx: &Context<'_>,
    ) -> Self {
        let mut listeners = Vec::with_capacity(specs.len());
        for spec in specs {
            let mut listener = Listener::new(spec);
            if listener.is_tls && listener.refused.is_none() {
                if !listener.is_passthrough {
                    listener.read_certificates(owner, &spec.tls.certificate_refs, files, cx);
                }
                listener.read_client_authorities(gateway, gateway_spec, files, cx);
            }
            listeners.push(listener);
        }

        Self { owner, listeners }
    }

    /// Closes the listeners that the `unknown` fields of their owner may affect.
    pub(super) fn block_unknown(&mut self, unknown: &UnknownFields) {
        for (position, listener) in self.listeners.iter_mut().enumerate() {
            listener.block(unknown.affecting(&item_path(&[("listeners", position)])));
        }
    }
}

impl Listener {
    /// Returns a listener without its certificates. It is refused if shoal lacks its protocol.
    fn new(spec: &ListenerSpec) -> Self {
        let tls_mode = spec.tls.mode.as_deref().unwrap_or("Terminate");
        let mut listener = Self {
            name: spec.name.clone(),
            port: spec.port,
            hostname: match &*spec.protocol {
                "TCP" => String::new(),
                _ => spec.hostname.clone(),
            },
            protocol: spec.protocol.clone(),
            is_tls: matches!(&*spec.protocol, "HTTPS" | "TLS"),
            is_passthrough: spec.protocol == "TLS" && tls_mode == "Passthrough",
            namespaces: spec.allowed_routes.namespaces.clone(),
            ..Self::default()
        };
        listener.read_kinds(&spec.allowed_routes.kinds);

        let has_known_mode = !listener.is_tls || listener.is_passthrough || tls_mode == "Terminate";
        if listener.served_kinds().is_empty() || !has_known_mode || listener.port == 0 {
            let message = format!(
                "unsupported listener protocol or mode ({}): expected HTTP, HTTPS with TLS \
                 termination, TLS or TCP",
                listener.protocol
            );
            listener.refused = Some(Problem::new(Reason::UnsupportedProtocol, message));
        }

        listener
    }

    /// Returns the kinds of routes for the listener's protocol, or none if shoal lacks it.
    fn served_kinds(&self) -> &'static [ObjectKind] {
        match &*self.protocol {
            "HTTP" | "HTTPS" => &[ObjectKind::HttpRoute, ObjectKind::GrpcRoute],
            "TLS" => &[ObjectKind::TlsRoute],
            "TCP" => &[ObjectKind::TcpRoute],
            _ => &[],
        }
    }

    /// Returns the kind of the listener's routes, if they become tunnels.
    pub(crate) fn tunnel_kind(&self) -> Option<ObjectKind> {
        let kind = self.served_kinds().first().copied();
        kind.filter(|kind| kind.is_tunnel_route())
    }

    pub(crate) fn sees_client_certificates(&self) -> bool {
        self.client_ca.is_some() && !self.is_passthrough
    }

    fn read_kinds(&mut self, written: &[RouteKind]) {
        let served = self.served_kinds();
        if written.is_empty() {
            self.kinds = served.to_vec();
        }

        for RouteKind { group, kind } in written {
            let is_of_gateway_api = group.as_ref().is_none_or(|group| group == GATEWAY_GROUP);
            if is_of_gateway_api
                && let Some(known) = served.iter().find(|known| known.name() == kind)
            {
                self.kinds.push(*known);
            } else {
                let message = format!("route kind {kind} is not supported");
                self.unresolved = Some(Problem::new(Reason::InvalidRouteKinds, message));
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
        if references.is_empty() {
            let message = "terminating TLS requires a Secret in `tls.certificateRefs`";
            self.unresolved = Some(Problem::new(Reason::InvalidCertificateRef, message));
        }

        for reference in references {
            match certificate(owner, reference, files, cx) {
                Ok(certificate) => self.certificates.push(certificate),
                Err(problem) => self.unresolved = Some(problem),
            }
        }

        // Reading a certificate leaves a note in `cx` if its renewal is broken.
        self.broken_renewal = cx
            .take_notes()
            .into_iter()
            .rfind(|note| note.reason == Reason::BrokenRenewal);
    }

    /// Reads the CAs for client certificates on the listener's port. A port whose callers cannot be
    /// verified as the Gateway asks is not served.
    fn read_client_authorities(
        &mut self,
        gateway: &ObjectKey,
        spec: &GatewaySpec,
        files: &mut ObjectFiles,
        cx: &Context<'_>,
    ) {
        let frontend = &spec.tls.frontend;
        let of_port = frontend.per_port.iter().find(|tls| tls.port == self.port);
        let tls = match of_port {
            Some(of_port) => &of_port.tls,
            None => &frontend.default,
        };
        let Some(validation) = &tls.validation else {
            return;
        };

        let mode = validation.mode.as_deref().unwrap_or("AllowValidOnly");
        if mode != "AllowValidOnly" {
            self.refused = Some(Problem::new(
                Reason::UnsupportedValue,
                "unsupported validation mode: shoal only accepts verified client certificates \
                 (AllowValidOnly)",
            ));
            return;
        }

        match client_authorities(gateway, &validation.ca_certificate_refs, files, cx) {
            Ok(path) => self.client_ca = Some(path),
            Err(problem) => {
                self.refused = Some(problem.with_reason(Reason::NoValidCACertificate));
                self.unresolved = Some(problem);
            }
        }

        if self.is_passthrough {
            let message = "`tls.frontend` requires client certificates on this port, which \
                           Passthrough would bypass; use a port that `perPort` exempts";
            self.blocked = Some(Problem::new(Reason::UnsupportedValue, message));
        }
    }

    /// Closes the listener if there is a `problem`. It keeps an earlier one.
    pub(super) fn block(&mut self, problem: Option<Problem>) {
        self.blocked = self.blocked.take().or(problem);
    }

    /// Returns why the condition `Accepted` is false.
    pub(super) fn why_not_accepted(&self) -> Option<&Problem> {
        self.refused.as_ref().or(self.blocked.as_ref())
    }

    /// Whether the listener's routes can be served.
    pub(super) fn is_valid(&self) -> bool {
        let lacks_certificate = self.is_tls && !self.is_passthrough && self.certificates.is_empty();
        self.why_not_accepted().is_none() && !self.kinds.is_empty() && !lacks_certificate
    }

    /// Returns the name of the shoal listener (socket) that serves this Gateway listener. It
    /// includes the TLS mode, so that connections opened before a change of mode cannot reach the
    /// routes. The socket of a Passthrough listener has TLS too, without certificates for its host,
    /// so that HTTPS listeners can join and leave the port without ending its connections.
    pub(super) fn socket_name(&self, gateway: &ObjectKey) -> String {
        let mode = match (self.is_tls, &self.client_ca) {
            (false, _) if self.protocol == "TCP" => "-tcp",
            (false, _) => "",
            (true, None) => "-tls",
            (true, Some(_)) => "-mtls",
        };
        gateway.part_name(&format!("{}{mode}", self.port))
    }

    /// Returns the fields of the listener that the translation of a route reads, for hashing.
    pub(super) fn for_routes(&self) -> impl Hash {
        // These fields decide which hosts a route claims for its namespace.
        let for_claims = (
            self.is_delegated,
            &self.narrower_of_gateway,
            self.refused.is_some(),
        );

        (
            &self.name,
            self.port,
            &self.hostname,
            (self.is_tls, self.is_passthrough, self.is_beside_https),
            &self.kinds,
            &self.namespaces,
            &self.socket,
            &self.narrower,
            for_claims,
        )
    }

    pub(super) fn first_problem(&self) -> Option<&Problem> {
        self.why_not_accepted()
            .or(self.unresolved.as_ref())
            .or(self.broken_renewal.as_ref())
    }

    /// Returns the listener's entry in the status of its owner. `attached` counts its routes.
    pub(super) fn status(&self, attached: u32) -> Value {
        let conflicted = match self.conflict() {
            Some(problem) => condition("Conflicted", true, problem.reason.name(), &problem.message),
            None => condition("Conflicted", false, "NoConflicts", ""),
        };

        let kinds: Value = self
            .kinds
            .iter()
            .map(|kind| json!({ "group": GATEWAY_GROUP, "kind": kind.name() }))
            .collect();

        json!({
            "name": self.name,
            "attachedRoutes": attached,
            "supportedKinds": kinds,
            "conditions": [
                holds_unless("Accepted", self.why_not_accepted()),
                holds_unless("ResolvedRefs", self.unresolved.as_ref()),
                holds_unless("Programmed", self.why_not_programmed().as_ref()),
                conflicted,
            ],
        })
    }

    /// Returns why the listener is refused, if that is a conflict over its port or host.
    fn conflict(&self) -> Option<&Problem> {
        self.refused.as_ref().filter(|problem| {
            matches!(
                problem.reason,
                Reason::ProtocolConflict | Reason::HostnameConflict
            )
        })
    }

    /// Returns why the condition `Programmed` is false. The first of these counts: a conflict,
    /// whatever else makes the listener invalid, and a port that the Service still lacks.
    fn why_not_programmed(&self) -> Option<Problem> {
        if let Some(conflict) = self.conflict() {
            return Some(conflict.clone());
        }

        // An unresolved reference alone is not enough: one of two certificates may be missing.
        if !self.is_valid()
            && let Some(cause) = self.why_not_accepted().or(self.unresolved.as_ref())
        {
            return Some(cause.with_reason(Reason::Invalid));
        }

        self.pending.clone()
    }

    /// Whether this listener's protocol can be on the same port as that of an `earlier` listener.
    /// UDP does not compete for a TCP port, and Gateway API lets TLS share a port with HTTPS.
    ///
    /// The test is one-sided, because `earlier` holds a port, and so is not UDP. A UDP listener is
    /// refused in any case; this only keeps its status from naming a false conflict.
    fn can_share_port(&self, earlier: &Self) -> bool {
        self.protocol == earlier.protocol
            || self.protocol == "UDP"
            || (self.is_tls && earlier.is_tls)
    }
}

fn certificate(
    owner: &ObjectKey,
    reference: &Reference,
    files: &mut ObjectFiles,
    cx: &Context<'_>,
) -> Result<CertificateFiles, Problem> {
    let reason = Reason::InvalidCertificateRef;
    let secret = cx.reference(owner, reference, &[ObjectKind::Secret], reason)?;
    cx.certificate(&secret, files)
        .map_err(|why| Problem::new(reason, why.to_string()))
}

/// Returns the path of a file with all CA certificates that `references` name.
fn client_authorities(
    gateway: &ObjectKey,
    references: &[Reference],
    files: &mut ObjectFiles,
    cx: &Context<'_>,
) -> Result<PathBuf, Problem> {
    let kinds = [ObjectKind::ConfigMap, ObjectKind::Secret];
    let mut owners = Vec::new();
    for reference in references {
        owners.push(cx.reference(gateway, reference, &kinds, Reason::InvalidCACertificateKind)?);
    }

    cx.authorities(&owners, files)
        .map_err(|why| Problem::new(Reason::InvalidCACertificateRef, why.to_string()))
}

/// Refuses the Gateway listeners that conflict with earlier ones, and assigns each remaining valid
/// one the shoal listener (socket) that serves it. `groups` has the Gateway's own listeners first,
/// then those of each ListenerSet. If the Gateway itself is refused, `is_served` is false, and no
/// listener gets a socket.
///
/// - A listener that is refused already holds no port or host, so it displaces no later one. It is
///   still tested, because its status has to say whether it is `Conflicted`, and a conflict then
///   replaces the earlier reason.
/// - A listener that is invalid but not refused, such as one whose Secret is missing, gets no
///   socket, but holds its port and host. Otherwise its requests would go to another listener until
///   it is mended.
pub(super) fn assign_sockets(
    gateway: &ObjectKey,
    groups: &mut [ListenerGroup<'_>],
    is_served: bool,
) -> ListenersByPort {
    let mut by_port = ListenersByPort::new();
    for group in 0..groups.len() {
        for position in 0..groups[group].listeners.len() {
            let index = ListenerIndex { group, position };
            let conflict = find_conflict(index.get(groups), &by_port, groups);

            let listener = index.get_mut(groups);
            if conflict.is_some() {
                listener.refused = conflict;
            }

            let holds_port = is_served && listener.refused.is_none();
            if holds_port {
                listener.socket = listener.is_valid().then(|| listener.socket_name(gateway));
                by_port.entry(listener.port).or_default().push(index);
            }
        }
    }

    for on_port in by_port.values() {
        record_narrower_hosts(on_port, groups);

        let has_https = on_port.iter().any(|it| it.get(groups).protocol == "HTTPS");
        for index in on_port {
            index.get_mut(groups).is_beside_https = has_https;
        }
    }

    by_port
}

/// Returns why `listener` cannot join those that its port already has. A conflict of protocols is
/// reported in preference to one of host names. Only supported protocols compete for hosts.
fn find_conflict(
    listener: &Listener,
    by_port: &ListenersByPort,
    groups: &[ListenerGroup<'_>],
) -> Option<Problem> {
    let earlier = by_port.get(&listener.port)?;
    let other_protocol = earlier
        .iter()
        .find(|other| !listener.can_share_port(other.get(groups)));
    let same_host = earlier
        .iter()
        .find(|other| other.get(groups).hostname == listener.hostname);

    let (reason, winner) = if let Some(winner) = other_protocol {
        (Reason::ProtocolConflict, winner)
    } else if let Some(winner) = same_host
        && !listener.served_kinds().is_empty()
    {
        (Reason::HostnameConflict, winner)
    } else {
        return None;
    };

    let name = &winner.get(groups).name;
    let owner = groups[winner.group].owner;
    Some(Problem::new(
        reason,
        format!("conflicts with listener `{name}` of {owner}, which takes precedence"),
    ))
}

/// Gives each wildcard listener on one port the hosts of the more specific listeners on that port.
fn record_narrower_hosts(on_port: &[ListenerIndex], groups: &mut [ListenerGroup<'_>]) {
    let hosts: Vec<(String, bool)> = on_port
        .iter()
        .map(|index| index.get(groups))
        .map(|listener| (listener.hostname.clone(), listener.is_delegated))
        .collect();

    for index in on_port {
        let listener = index.get_mut(groups);
        let is_wildcard = listener.hostname.is_empty() || listener.hostname.starts_with('*');
        if !is_wildcard {
            continue;
        }

        for (host, is_delegated) in &hosts {
            if *host != listener.hostname && covers(&listener.hostname, host) {
                listener.narrower.push(host.clone());
                if !is_delegated {
                    listener.narrower_of_gateway.push(host.clone());
                }
            }
        }
    }
}

/// Whether the host pattern `outer` matches every host that `inner` matches. An empty pattern
/// matches all hosts.
pub(crate) fn covers(outer: &str, inner: &str) -> bool {
    outer.is_empty()
        || outer == inner
        || outer
            .strip_prefix('*')
            .is_some_and(|suffix| inner.ends_with(suffix))
}

/// Whether `from` and `selector` of an `allowedRoutes` or `allowedListeners` rule admit a
/// namespace. `own` is that of the object with the rule.
pub(crate) fn is_admitted(
    rule: &NamespaceRule,
    default: FromNamespaces,
    own: &str,
    namespace: &str,
    cx: &Context<'_>,
) -> bool {
    match rule.from.unwrap_or(default) {
        FromNamespaces::All => true,
        FromNamespaces::Same => own == namespace,
        FromNamespaces::Selector => rule
            .selector
            .as_ref()
            .is_some_and(|selector| selects_namespace(selector, namespace, cx)),
        FromNamespaces::None => false,
    }
}

fn selects_namespace(selector: &Selector, namespace: &str, cx: &Context<'_>) -> bool {
    let key = ObjectKey::new(ObjectKind::Namespace, "", namespace);
    let Some(Namespace { labels }) = cx.get(&key) else {
        return false;
    };

    let has_labels = selector
        .match_labels
        .iter()
        .all(|(key, value)| labels.get(key) == Some(value));
    has_labels
        && selector
            .match_expressions
            .iter()
            .all(|condition| holds(condition, &labels))
}

fn holds(condition: &LabelCondition, labels: &Texts) -> bool {
    let label = labels.get(&condition.key);
    let is_listed = label.is_some_and(|label| condition.values.contains(label));

    match &*condition.operator {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "Exists" => label.is_some(),
        "DoesNotExist" => label.is_none(),
        _ => false,
    }
}
