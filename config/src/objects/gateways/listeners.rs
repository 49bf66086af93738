//! The listeners of a Gateway and of its ListenerSets: which are valid, which conflict, and which routes they admit.

use crate::{
    CertificateFiles,
    documents::ObjectFiles,
    objects::{
        ObjectKey, ObjectKind,
        context::Context,
        items, members,
        object::GATEWAY_GROUP,
        port_number,
        status::{Problem, condition, holds_unless},
        text, text_or, texts,
    },
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, hash::Hash, path::PathBuf};

#[derive(Clone, Default)]
pub(in crate::objects) struct Listener {
    pub(in crate::objects) name: String,
    pub(in crate::objects) port: u16,
    /// Empty for all.
    pub(in crate::objects) hostname: String,
    protocol: String,
    pub(in crate::objects) is_tls: bool,
    pub(in crate::objects) kinds: Vec<ObjectKind>,
    /// `allowedRoutes.namespaces`.
    pub(in crate::objects) namespaces: Value,
    /// The socket that serves its routes. `None` if they are not served.
    pub(in crate::objects) socket: Option<String>,
    /// The hosts within its own that other listeners on the port have.
    pub(in crate::objects) narrower: Vec<String>,
    pub(super) certificates: Vec<CertificateFiles>,
    pub(super) client_ca: Option<PathBuf>,
    pub(super) refused: Option<Problem>,
    pub(super) unresolved: Option<Problem>,
    pub(super) pending: Option<Problem>,
    pub(super) broken_renewal: Option<Problem>,
}

/// For each port, its listeners by their group and their position in it.
pub(super) type ListenersByPort = BTreeMap<u16, Vec<(usize, usize)>>;

impl Listener {
    /// `owner` is the Gateway itself, or one of its ListenerSets.
    pub(super) fn read_all(
        owner: &ObjectKey,
        spec: &Value,
        gateway: (&ObjectKey, &Value),
        files: &mut ObjectFiles,
        cx: &Context<'_>,
    ) -> Vec<Self> {
        let read = |written: &Value| {
            let mut listener = Self {
                name: text(&written["name"]).into(),
                port: port_number(&written["port"]).unwrap_or_default(),
                hostname: text(&written["hostname"]).into(),
                protocol: text(&written["protocol"]).into(),
                is_tls: written["protocol"] == "HTTPS",
                namespaces: written["allowedRoutes"]["namespaces"].clone(),
                ..Self::default()
            };
            listener.read_kinds(items(&written["allowedRoutes"]["kinds"]));
            if !listener.is_http() || listener.is_tls && text_or(&written["tls"]["mode"], "Terminate") != "Terminate" || listener.port == 0
            {
                let message = format!("shoal serves HTTP, and HTTPS that ends at it; it has no routes for {}", listener.protocol);
                listener.refused = Some(Problem::new("UnsupportedProtocol", message));
            } else if listener.is_tls {
                listener.read_certificates(owner, items(&written["tls"]["certificateRefs"]), files, cx);
                listener.read_client_authorities(gateway, files, cx);
            }
            listener
        };
        items(&spec["listeners"]).iter().map(read).collect()
    }

    fn is_http(&self) -> bool {
        self.is_tls || self.protocol == "HTTP"
    }

    fn read_kinds(&mut self, written: &[Value]) {
        let served: &[ObjectKind] = if self.is_http() { &[ObjectKind::HttpRoute, ObjectKind::GrpcRoute] } else { &[] };
        if written.is_empty() {
            self.kinds = served.to_vec();
        }
        for kind in written {
            match served.iter().find(|it| kind["kind"] == it.name() && text_or(&kind["group"], GATEWAY_GROUP) == GATEWAY_GROUP) {
                Some(served) => self.kinds.push(*served),
                None => {
                    self.unresolved = Some(Problem::new("InvalidRouteKinds", format!("routes of kind {} are not served", kind["kind"])))
                }
            }
        }
    }

    fn read_certificates(&mut self, owner: &ObjectKey, references: &[Value], files: &mut ObjectFiles, cx: &Context<'_>) {
        let invalid = |why: String| Problem::new("InvalidCertificateRef", why);
        if references.is_empty() {
            self.unresolved = Some(invalid("HTTPS needs a Secret in `tls.certificateRefs`".into()));
        }
        for reference in references {
            let secret = cx.reference(owner, reference, &[ObjectKind::Secret], "InvalidCertificateRef");
            match secret.and_then(|secret| cx.certificate(&secret, files).map_err(invalid)) {
                Ok(certificate) => self.certificates.push(certificate),
                Err(problem) => self.unresolved = Some(problem),
            }
        }
        self.broken_renewal = cx.take_notes().pop();
    }

    /// A port whose callers cannot be verified as the Gateway asks is not served.
    fn read_client_authorities(&mut self, (gateway, spec): (&ObjectKey, &Value), files: &mut ObjectFiles, cx: &Context<'_>) {
        let frontend = &spec["tls"]["frontend"];
        let of_port = items(&frontend["perPort"]).iter().find(|it| it["port"] == self.port);
        let validation = &of_port.map_or(&frontend["default"], |it| &it["tls"])["validation"];
        if validation.is_null() {
            return;
        }
        if text_or(&validation["mode"], "AllowValidOnly") != "AllowValidOnly" {
            self.refused = Some(Problem::new("UnsupportedValue", "shoal accepts no client certificate that it has not verified"));
            return;
        }
        let owner = |it| cx.reference(gateway, it, &[ObjectKind::ConfigMap, ObjectKind::Secret], "InvalidCACertificateKind");
        let owners = items(&validation["caCertificateRefs"]).iter().map(owner).collect::<Result<Vec<_>, _>>();
        match owners.and_then(|owners| cx.authorities(&owners, files).map_err(|why| Problem::new("InvalidCACertificateRef", why))) {
            Ok(path) => self.client_ca = Some(path),
            Err(problem) => {
                self.refused = Some(Problem::new("NoValidCACertificate", problem.message.clone()));
                self.unresolved = Some(problem);
            }
        }
    }

    /// Whether its routes can be served.
    pub(super) fn is_valid(&self) -> bool {
        self.refused.is_none() && !self.kinds.is_empty() && (!self.is_tls || !self.certificates.is_empty())
    }

    /// It says how callers come, so that no connection from before such a change reaches the routes.
    pub(super) fn socket_name(&self, gateway: &ObjectKey) -> String {
        let how = match (self.is_tls, &self.client_ca) {
            (false, _) => "",
            (true, None) => "-tls",
            (true, Some(_)) => "-mtls",
        };
        gateway.part_name(&format!("{}{how}", self.port))
    }

    /// What the translation of a route reads of it.
    pub(super) fn for_routes(&self) -> impl Hash {
        (&self.name, self.port, &self.hostname, self.is_tls, &self.kinds, self.namespaces.to_string(), &self.socket, &self.narrower)
    }

    pub(super) fn status(&self, attached: u32) -> Value {
        let conflict = self.refused.as_ref().filter(|problem| problem.reason.ends_with("Conflict"));
        let invalid = self.refused.as_ref().or(self.unresolved.as_ref()).filter(|_| !self.is_valid());
        let invalid = invalid.map(|problem| Problem::new("Invalid", problem.message.clone()));
        let conflicted = conflict
            .map_or_else(|| condition("Conflicted", false, "NoConflicts", ""), |it| condition("Conflicted", true, it.reason, &it.message));
        json!({
            "name": self.name,
            "attachedRoutes": attached,
            "supportedKinds": self.kinds.iter().map(|kind| json!({ "group": GATEWAY_GROUP, "kind": kind.name() })).collect::<Value>(),
            "conditions": [
                holds_unless("Accepted", self.refused.as_ref()),
                holds_unless("ResolvedRefs", self.unresolved.as_ref()),
                holds_unless("Programmed", conflict.or(invalid.as_ref()).or(self.pending.as_ref())),
                conflicted,
            ],
        })
    }
}

/// Refuses the listeners that conflict with earlier ones, and gives the others their sockets. The first group is the Gateway's own.
pub(super) fn settle(gateway: &ObjectKey, groups: &mut [(&ObjectKey, Vec<Listener>)], is_served: bool) -> ListenersByPort {
    let mut by_port = ListenersByPort::new();
    for group in 0..groups.len() {
        for position in 0..groups[group].1.len() {
            let own = &groups[group].1[position];
            let earlier =
                || by_port.get(&own.port).into_iter().flatten().map(|(group, position)| (groups[*group].0, &groups[*group].1[*position]));
            let is_compatible =
                |other: &Listener| other.protocol == own.protocol || own.protocol == "UDP" || other.is_tls && own.protocol == "TLS";
            let conflict =
                |reason, (owner, other): (&ObjectKey, &Listener)| Problem::new(reason, format!("`{}` of {owner} comes first", other.name));
            let by_protocol = earlier().find(|(_, other)| !is_compatible(other)).map(|other| conflict("ProtocolConflict", other));
            let by_host =
                || earlier().find(|(_, other)| own.is_http() && other.hostname == own.hostname).map(|it| conflict("HostnameConflict", it));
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
        let hosts: Vec<String> = on_port.iter().map(|(group, position)| groups[*group].1[*position].hostname.clone()).collect();
        for ((group, position), own) in on_port.iter().zip(&hosts).filter(|(_, own)| own.is_empty() || own.starts_with('*')) {
            groups[*group].1[*position].narrower = hosts.iter().filter(|other| *other != own && covers(own, other)).cloned().collect();
        }
    }
    by_port
}

/// Whether all hosts of `inner` are among those of `outer`. An empty one stands for all.
pub(in crate::objects) fn covers(outer: &str, inner: &str) -> bool {
    outer.is_empty() || outer == inner || outer.strip_prefix('*').is_some_and(|suffix| inner.ends_with(suffix))
}

/// Whether `from` and `selector` of a rule admit a namespace. `own` is that of the object with the rule.
pub(in crate::objects) fn is_admitted(rule: &Value, default: &str, own: &str, namespace: &str, cx: &Context<'_>) -> bool {
    match text_or(&rule["from"], default) {
        "All" => true,
        "Same" => own == namespace,
        "Selector" if rule["selector"].is_object() => {
            let Some(found) = cx.get(&ObjectKey::new(ObjectKind::Namespace, "", namespace)) else { return false };
            let labels = &found["labels"];
            let selector = &rule["selector"];
            let holds = |it: &Value| {
                let label = labels[text(&it["key"])].as_str();
                let is_listed = texts(&it["values"]).any(|value| Some(value) == label);
                match text(&it["operator"]) {
                    "In" => is_listed,
                    "NotIn" => !is_listed,
                    "Exists" => label.is_some(),
                    "DoesNotExist" => label.is_none(),
                    _ => false,
                }
            };
            members(&selector["matchLabels"]).all(|(key, value)| labels[key] == *value)
                && items(&selector["matchExpressions"]).iter().all(holds)
        }
        _ => false,
    }
}
