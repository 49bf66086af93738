//! Translates BackendTLSPolicies: determines which policy applies to a Service port, how the pods'
//! certificates are verified, and the policy's status.

use super::{
    GATEWAY_GROUP, ObjectKey, ObjectKind,
    backends::{Backend, ServiceVariant},
    context::Context,
    error::BackendError,
    object::Body,
    problem::{Problem, Reason},
    specs::gateway::{PodValidation, PolicySpec, SubjectName, SubjectType},
    status::holds_unless,
    unknown_fields::UnknownFields,
};
use config::{CertificateCheck, documents::ObjectFiles};
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc};

/// The most ancestors (Gateways) that the status of a BackendTLSPolicy lists, as the Gateway API
/// specifies.
const ANCESTORS_MAX: usize = 16;

/// A BackendTLSPolicy that targets the backend of a route, with the Gateway of that route.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct PolicyUse {
    pub(super) policy: ObjectKey,
    pub(super) gateway: ObjectKey,
    /// Whether an older BackendTLSPolicy names the same target.
    pub(super) is_conflicted: bool,
}

/// Enables TLS to a backend in `variant` if a BackendTLSPolicy asks for it. Returns `Err` if that
/// policy is invalid: the backend then gets no requests.
pub(super) fn apply(
    backend: &Backend,
    gateway: &ObjectKey,
    variant: &mut ServiceVariant,
    files: &mut ObjectFiles,
    uses: &mut Vec<PolicyUse>,
    cx: &Context<'_>,
) -> Result<(), BackendError> {
    let Some((policy, spec)) = find_policy(backend, gateway, uses, cx)? else {
        return Ok(());
    };

    let invalid = |source| BackendError::InvalidPolicy {
        policy: policy.key.clone(),
        source,
    };
    if let Some(problem) = UnknownFields::find(policy, &spec, cx).first() {
        return Err(invalid(problem));
    }

    let validation = spec.validation;
    let ca = authorities(&policy.key, &validation, files, cx).map_err(invalid)?;
    if let Some(path) = ca {
        variant.keys.set("tls.ca", path);
    }

    variant.is_tls = true;
    variant.keys.set("tls.server_name", validation.hostname);

    let names: Arc<[Arc<str>]> = validation
        .subject_alt_names
        .iter()
        .map(subject_name)
        .collect();
    variant.check = (!names.is_empty()).then_some(CertificateCheck::Names(names));

    Ok(())
}

/// Returns the policy that applies to a backend, and records in `uses` all that target it. One for
/// the port comes before one for the whole Service, and then an older before a younger one.
fn find_policy<'a>(
    backend: &Backend,
    gateway: &ObjectKey,
    uses: &mut Vec<PolicyUse>,
    cx: &Context<'a>,
) -> Result<Option<(&'a Body, PolicySpec)>, BackendError> {
    let mut policies = Vec::new();
    for body in cx.all(ObjectKind::BackendTlsPolicy, &backend.service.namespace) {
        policies.push((&**body, body.spec::<PolicySpec>()?));
    }

    let this_port = Some(backend.port_name.as_str());
    let whole_service = None;

    let mut winner = None;
    for port_name in [this_port, whole_service] {
        let matching = policies
            .iter()
            .filter(|(_, spec)| targets(spec, &backend.service, port_name));
        for (position, (body, spec)) in matching.enumerate() {
            uses.push(PolicyUse {
                policy: body.key.clone(),
                gateway: gateway.clone(),
                is_conflicted: position > 0,
            });
            if winner.is_none() {
                winner = Some((*body, spec.clone()));
            }
        }
    }

    Ok(winner)
}

/// Whether a policy names this port of a Service or, without `port_name`, the whole Service.
fn targets(policy: &PolicySpec, service: &ObjectKey, port_name: Option<&str>) -> bool {
    policy.target_refs.iter().any(|target| {
        target.group.is_empty()
            && target.kind == "Service"
            && target.name == *service.name
            && target.section_name.as_deref() == port_name
    })
}

fn subject_name(name: &SubjectName) -> Arc<str> {
    match name.r#type {
        SubjectType::Uri => name.uri.as_str().into(),
        SubjectType::Hostname => name.hostname.as_str().into(),
    }
}

/// Returns the path of the file with a BackendTLSPolicy's CA certificates, or `None` for the
/// system's CAs.
fn authorities(
    policy: &ObjectKey,
    validation: &PodValidation,
    files: &mut ObjectFiles,
    cx: &Context<'_>,
) -> Result<Option<String>, Problem> {
    let references = &validation.ca_certificate_refs;
    if references.is_empty() && validation.well_known == "System" {
        return Ok(None);
    }

    let kinds = [ObjectKind::ConfigMap, ObjectKind::Secret];
    let mut owners = Vec::new();
    for reference in references {
        owners.push(cx.reference(policy, &reference.local(), &kinds, Reason::InvalidKind)?);
    }

    let path = cx
        .authorities(&owners, files)
        .map_err(|why| Problem::new(Reason::InvalidCACertificateRef, why.to_string()))?;
    Ok(Some(path.display().to_string()))
}

/// Builds the status of a BackendTLSPolicy. `gateways` are those whose routes use it, each with
/// whether older policies for the same targets override it everywhere on that Gateway.
pub(super) fn status(
    policy: &Body,
    gateways: &BTreeMap<&ObjectKey, bool>,
    controller: &str,
    cx: &Context<'_>,
) -> Value {
    if gateways.is_empty() {
        return json!({ "ancestors": [] });
    }

    let spec: PolicySpec = policy.spec().unwrap_or_default();
    let unknown = UnknownFields::find(policy, &spec, cx).first();
    let unresolved = authorities(&policy.key, &spec.validation, &mut ObjectFiles::new(), cx).err();

    let mut ancestors = Vec::new();
    for (gateway, is_conflicted) in gateways.iter().take(ANCESTORS_MAX) {
        let refused = if *is_conflicted {
            let message = "an older policy already applies to the same target";
            Some(Problem::new(Reason::Conflicted, message))
        } else if let Some(problem) = &unknown {
            Some(problem.with_reason(Reason::Invalid))
        } else {
            unresolved
                .as_ref()
                .map(|problem| problem.with_reason(Reason::NoValidCACertificate))
        };

        ancestors.push(json!({
            "ancestorRef": {
                "group": GATEWAY_GROUP,
                "kind": "Gateway",
                "namespace": gateway.namespace,
                "name": gateway.name,
            },
            "controllerName": controller,
            "conditions": [
                holds_unless("Accepted", refused.as_ref()),
                holds_unless("ResolvedRefs", unresolved.as_ref()),
            ],
        }));
    }

    json!({ "ancestors": ancestors })
}
