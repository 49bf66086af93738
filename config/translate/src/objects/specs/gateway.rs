//! The fields that shoal reads from GatewayClasses, Gateways, ListenerSets, ReferenceGrants and
//! BackendTLSPolicies.

use super::{
    Reference, Texts,
    route::{DefaultScope, ParentRef},
};

specs! {
    pub(crate) struct ClassSpec {
        pub(crate) controller_name: String,
        pub(crate) description: String,
        pub(crate) parameters_ref: Option<Reference>,
    }

    pub(crate) struct GatewaySpec {
        pub(crate) gateway_class_name: String,
        pub(crate) listeners: Vec<ListenerSpec>,
        pub(crate) addresses: Vec<GatewayAddress>,
        pub(crate) allowed_listeners: AllowedListeners,
        pub(crate) infrastructure: Infrastructure,
        pub(crate) tls: GatewayTls,
        pub(crate) default_scope: DefaultScope,
    }

    pub(crate) struct ListenerSetSpec {
        pub(crate) parent_ref: ParentRef,
        pub(crate) listeners: Vec<ListenerSpec>,
    }

    pub(crate) struct GatewayAddress {
        pub(crate) r#type: Option<String>,
        pub(crate) value: String,
    }

    pub(crate) struct Infrastructure {
        pub(crate) labels: Texts,
        pub(crate) annotations: Texts,
        pub(crate) parameters_ref: Option<Reference>,
    }

    pub(crate) struct ListenerSpec {
        pub(crate) name: String,
        pub(crate) port: u16,
        pub(crate) hostname: String,
        pub(crate) protocol: String,
        pub(crate) tls: ListenerTlsSpec,
        pub(crate) allowed_routes: AllowedRoutes,
    }

    pub(crate) struct ListenerTlsSpec {
        pub(crate) mode: Option<String>,
        pub(crate) certificate_refs: Vec<Reference>,
    }

    pub(crate) struct AllowedListeners {
        pub(crate) namespaces: NamespaceRule,
    }

    pub(crate) struct AllowedRoutes {
        pub(crate) namespaces: NamespaceRule,
        pub(crate) kinds: Vec<RouteKind>,
    }

    pub(crate) struct RouteKind {
        pub(crate) group: Option<String>,
        pub(crate) kind: String,
    }

    pub(crate) struct NamespaceRule {
        pub(crate) from: Option<FromNamespaces>,
        pub(crate) selector: Option<Selector>,
    }

    pub(crate) struct Selector {
        pub(crate) match_labels: Texts,
        pub(crate) match_expressions: Vec<LabelCondition>,
    }

    pub(crate) struct LabelCondition {
        pub(crate) key: String,
        pub(crate) operator: String,
        pub(crate) values: Vec<String>,
    }

    pub(crate) struct GatewayTls {
        pub(crate) backend: BackendTls,
        pub(crate) frontend: FrontendTls,
    }

    pub(crate) struct BackendTls {
        pub(crate) client_certificate_ref: Option<Reference>,
    }

    pub(crate) struct FrontendTls {
        pub(crate) default: CallerTls,
        pub(crate) per_port: Vec<PortTls>,
    }

    pub(crate) struct PortTls {
        pub(crate) port: u16,
        pub(crate) tls: CallerTls,
    }

    pub(crate) struct CallerTls {
        pub(crate) validation: Option<CallerValidation>,
    }

    pub(crate) struct CallerValidation {
        pub(crate) mode: Option<String>,
        pub(crate) ca_certificate_refs: Vec<Reference>,
    }

    pub(crate) struct GrantSpec {
        pub(crate) from: Vec<GrantSource>,
        pub(crate) to: Vec<GrantTarget>,
    }

    pub(crate) struct GrantSource {
        pub(crate) group: String,
        pub(crate) kind: String,
        pub(crate) namespace: String,
    }

    pub(crate) struct GrantTarget {
        pub(crate) group: String,
        pub(crate) kind: String,
        /// Empty for all objects of the kind.
        pub(crate) name: String,
    }

    pub(crate) struct PolicySpec {
        pub(crate) target_refs: Vec<PolicyTarget>,
        pub(crate) validation: PodValidation,
    }

    pub(crate) struct PolicyTarget {
        pub(crate) group: String,
        pub(crate) kind: String,
        pub(crate) name: String,
        pub(crate) section_name: Option<String>,
    }

    pub(crate) struct PodValidation {
        pub(crate) hostname: String,
        pub(crate) ca_certificate_refs: Vec<Reference>,
        #[serde(rename = "wellKnownCACertificates")]
        pub(crate) well_known: String,
        pub(crate) subject_alt_names: Vec<SubjectName>,
    }

    pub(crate) struct SubjectName {
        pub(crate) r#type: SubjectType,
        pub(crate) hostname: String,
        pub(crate) uri: String,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum FromNamespaces {
    All,
    Same,
    Selector,
    /// No namespace is admitted. Values that later versions of the specification add are read as
    /// this, too.
    #[serde(other)]
    None,
}

#[derive(
    Clone, Copy, Default, PartialEq, Eq, Hash, Debug, serde::Serialize, serde::Deserialize,
)]
pub(crate) enum SubjectType {
    #[serde(rename = "URI")]
    Uri,
    #[default]
    #[serde(other)]
    Hostname,
}
