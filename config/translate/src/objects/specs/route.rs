//! The fields that shoal reads from Gateway API routes. TLSRoutes and TCPRoutes have a subset of
//! those of HTTPRoutes.

use super::Reference;
use crate::objects::{GATEWAY_GROUP, ObjectKey, ObjectKind};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A route's reference to a Gateway or ListenerSet. The route's status repeats it.
#[derive(Clone, Default, PartialEq, Hash, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ParentRef {
    pub(crate) group: Option<String>,
    pub(crate) kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) section_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) port: Option<u16>,
}

impl ParentRef {
    /// Returns the Gateway or ListenerSet that this reference names from `namespace`, or `None` for
    /// any other kind.
    pub(crate) fn key(&self, namespace: &str) -> Option<ObjectKey> {
        let kind = match (
            self.group.as_deref().unwrap_or(GATEWAY_GROUP),
            self.kind.as_deref().unwrap_or("Gateway"),
        ) {
            (GATEWAY_GROUP, "Gateway") => ObjectKind::Gateway,
            (GATEWAY_GROUP, "ListenerSet") => ObjectKind::ListenerSet,
            _ => return None,
        };

        Some(ObjectKey::new(
            kind,
            self.namespace.as_deref().unwrap_or(namespace),
            &self.name,
        ))
    }
}

specs! {
    pub(crate) struct RouteSpec {
        pub(crate) parent_refs: Vec<ParentRef>,
        pub(crate) hostnames: Vec<String>,
        /// The rules of the route. If absent, the route has one rule for all requests.
        pub(crate) rules: Option<Vec<Rule>>,
        pub(crate) use_default_gateways: DefaultScope,
    }

    pub(crate) struct Rule {
        pub(crate) name: String,
        pub(crate) matches: Vec<RuleMatch>,
        pub(crate) filters: Vec<Filter>,
        pub(crate) backend_refs: Vec<BackendRef>,
        pub(crate) timeouts: Timeouts,
        pub(crate) retry: Option<Retry>,
        /// It restricts no caller, so shoal reports it without applying it.
        pub(crate) session_persistence: Option<Value>,
    }

    pub(crate) struct RuleMatch {
        pub(crate) path: PathCondition,
        pub(crate) method: Option<MethodCondition>,
        pub(crate) headers: Vec<NamedValue>,
        pub(crate) query_params: Vec<NamedValue>,
    }

    pub(crate) struct PathCondition {
        pub(crate) r#type: Option<MatchType>,
        pub(crate) value: Option<String>,
    }

    pub(crate) struct CallCondition {
        pub(crate) r#type: Option<MatchType>,
        pub(crate) service: Option<String>,
        pub(crate) method: Option<String>,
    }

    /// A header to set, or a condition on a header or parameter.
    pub(crate) struct NamedValue {
        pub(crate) r#type: Option<MatchType>,
        pub(crate) name: String,
        pub(crate) value: String,
    }

    pub(crate) struct BackendRef {
        pub(crate) group: String,
        pub(crate) kind: Option<String>,
        pub(crate) namespace: Option<String>,
        pub(crate) name: String,
        pub(crate) port: Option<u16>,
        pub(crate) weight: Option<u32>,
        pub(crate) filters: Vec<Filter>,
    }

    /// A filter of a rule or backend. Only the field that `type` names is used.
    pub(crate) struct Filter {
        pub(crate) r#type: String,
        pub(crate) request_header_modifier: HeaderModifier,
        pub(crate) response_header_modifier: HeaderModifier,
        pub(crate) request_redirect: Redirect,
        pub(crate) url_rewrite: Rewrite,
        pub(crate) cors: Cors,
        pub(crate) request_mirror: Mirror,
        pub(crate) extension_ref: Reference,
    }

    pub(crate) struct HeaderModifier {
        pub(crate) set: Vec<NamedValue>,
        pub(crate) add: Vec<NamedValue>,
        pub(crate) remove: Vec<String>,
    }

    pub(crate) struct Redirect {
        pub(crate) scheme: Option<String>,
        pub(crate) hostname: Option<String>,
        pub(crate) port: Option<u16>,
        pub(crate) path: Option<PathModifier>,
        pub(crate) status_code: Option<u16>,
    }

    pub(crate) struct Rewrite {
        pub(crate) hostname: Option<String>,
        pub(crate) path: Option<PathModifier>,
    }

    pub(crate) struct PathModifier {
        pub(crate) r#type: String,
        pub(crate) replace_full_path: String,
        pub(crate) replace_prefix_match: String,
    }

    pub(crate) struct Cors {
        pub(crate) allow_origins: Vec<String>,
        pub(crate) allow_credentials: bool,
        pub(crate) allow_methods: Vec<String>,
        pub(crate) allow_headers: Vec<String>,
        pub(crate) expose_headers: Vec<String>,
        pub(crate) max_age: Option<u64>,
    }

    pub(crate) struct Mirror {
        pub(crate) backend_ref: BackendRef,
        pub(crate) percent: Option<u32>,
        pub(crate) fraction: Option<Fraction>,
    }

    pub(crate) struct Fraction {
        pub(crate) numerator: u32,
        pub(crate) denominator: Option<u32>,
    }

    pub(crate) struct Retry {
        pub(crate) codes: Vec<u16>,
        pub(crate) attempts: Option<u32>,
        pub(crate) backoff: Option<String>,
    }

    pub(crate) struct Timeouts {
        pub(crate) request: Option<String>,
        pub(crate) backend_request: Option<String>,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) enum MatchType {
    Exact,
    PathPrefix,
    #[serde(other)]
    RegularExpression,
}

/// Whether routes attach to Gateways that they do not name. shoal understands only that they do not.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(crate) enum DefaultScope {
    #[default]
    #[serde(other)]
    None,
}

/// `method` of an HTTPRoute or of a GRPCRoute.
#[derive(Clone, PartialEq, Hash, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum MethodCondition {
    Http(String),
    Grpc(CallCondition),
}

impl RouteSpec {
    /// Drops the fields that a route of this kind does not have, so that they count as unknown.
    pub(crate) fn reduced_to(mut self, kind: ObjectKind) -> Self {
        if kind == ObjectKind::TcpRoute {
            self.hostnames.clear();
        }

        if kind.is_tunnel_route() {
            for rule in self.rules.iter_mut().flatten() {
                *rule = Rule {
                    name: std::mem::take(&mut rule.name),
                    backend_refs: std::mem::take(&mut rule.backend_refs),
                    ..Rule::default()
                };
                for backend in &mut rule.backend_refs {
                    backend.filters.clear();
                }
            }
        }

        self
    }
}

impl BackendRef {
    pub(crate) fn reference(&self) -> Reference {
        Reference {
            group: self.group.clone(),
            kind: self.kind.clone(),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
        }
    }
}
