//! BackendTLSPolicy: which one holds for a port of a Service, what it asks of the pods' certificates, and its status.

use super::{
    ObjectKey, ObjectKind,
    backends::{Backend, ServiceVariant},
    context::Context,
    items,
    object::{Body, GATEWAY_GROUP},
    status::{Problem, holds_unless},
    text,
};
use crate::{CertificateCheck, documents::ObjectFiles};
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc};

/// The specification allows no more entries in a status.
const ANCESTORS_MAX: usize = 16;

/// A policy that names the backend of a route.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct PolicyUse {
    pub(super) policy: ObjectKey,
    pub(super) gateway: ObjectKey,
    /// Whether an older one names the same target.
    pub(super) is_conflicted: bool,
}

/// Has `variant` speak TLS if a policy says so. `Err` if that policy is invalid: then nothing is sent.
pub(super) fn apply(
    (backend, gateway): (&Backend, &ObjectKey),
    variant: &mut ServiceVariant,
    files: &mut ObjectFiles,
    uses: &mut Vec<PolicyUse>,
    cx: &Context<'_>,
) -> Result<(), String> {
    let policies = cx.all(ObjectKind::BackendTlsPolicy, &backend.service.namespace);
    let mut winner: Option<&Arc<Body>> = None;
    // One for the port comes before one for the whole Service.
    for section in [Some(backend.port_name.as_str()), None] {
        let is_target = |it: &Value| {
            text(&it["group"]).is_empty()
                && it["kind"] == "Service"
                && it["name"] == *backend.service.name
                && it["sectionName"].as_str() == section
        };
        let naming = policies.iter().filter(|policy| items(&policy.value()["spec"]["targetRefs"]).iter().any(is_target));
        for (position, policy) in naming.enumerate() {
            uses.push(PolicyUse { policy: policy.key.clone(), gateway: gateway.clone(), is_conflicted: position > 0 });
            winner.get_or_insert(policy);
        }
    }
    let Some(policy) = winner else { return Ok(()) };
    let validation = &policy.value()["spec"]["validation"];
    if let Some(ca) = authorities(&policy.key, validation, files, cx).map_err(|problem| format!("{}: {}", policy.key, problem.message))? {
        variant.keys.set("tls.ca", ca);
    }
    variant.is_tls = true;
    variant.keys.set("tls.server_name", text(&validation["hostname"]));
    let name = |it: &Value| Arc::from(if it["type"] == "URI" { text(&it["uri"]) } else { text(&it["hostname"]) });
    let names: Arc<[Arc<str>]> = items(&validation["subjectAltNames"]).iter().map(name).collect();
    variant.check = (!names.is_empty()).then_some(CertificateCheck::Names(names));
    Ok(())
}

/// The path of their file, or `None` for those of the system.
fn authorities(policy: &ObjectKey, validation: &Value, files: &mut ObjectFiles, cx: &Context<'_>) -> Result<Option<String>, Problem> {
    let references = items(&validation["caCertificateRefs"]);
    if references.is_empty() && validation["wellKnownCACertificates"] == "System" {
        return Ok(None);
    }
    let local = |it: &Value| json!({ "group": it["group"], "kind": it["kind"], "name": it["name"] });
    let owner = |it| cx.reference(policy, &local(it), &[ObjectKind::ConfigMap, ObjectKind::Secret], "InvalidKind");
    let owners = references.iter().map(owner).collect::<Result<Vec<_>, _>>()?;
    let path = cx.authorities(&owners, files).map_err(|why| Problem::new("InvalidCACertificateRef", why))?;
    Ok(Some(path.display().to_string()))
}

/// `gateways` are those whose routes use it, each with whether it has lost everywhere.
pub(super) fn status(policy: &Body, gateways: &BTreeMap<&ObjectKey, bool>, controller: &str, cx: &Context<'_>) -> Value {
    let unresolved =
        (!gateways.is_empty()).then(|| authorities(&policy.key, &policy.value()["spec"]["validation"], &mut ObjectFiles::new(), cx));
    let unresolved = unresolved.and_then(Result::err);
    let ancestor = |(gateway, is_conflicted): (&&ObjectKey, &bool)| {
        let refused = match &unresolved {
            _ if *is_conflicted => Some(Problem::new("Conflicted", "an older policy names the same target")),
            Some(problem) => Some(Problem::new("NoValidCACertificate", problem.message.clone())),
            None => None,
        };
        json!({
            "ancestorRef": { "group": GATEWAY_GROUP, "kind": "Gateway", "namespace": gateway.namespace, "name": gateway.name },
            "controllerName": controller,
            "conditions": [holds_unless("Accepted", refused.as_ref()), holds_unless("ResolvedRefs", unresolved.as_ref())],
        })
    };
    json!({ "ancestors": gateways.iter().take(ANCESTORS_MAX).map(ancestor).collect::<Value>() })
}
