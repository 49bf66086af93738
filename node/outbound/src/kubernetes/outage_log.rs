//! Logs outages of the Kubernetes API server: one line when an outage begins and one when it ends,
//! however many Services are watched.
//!
//! This module merges the failures of many watches, whereas `node/outbound/src/upstream/outage.rs`
//! rate-limits the log lines about one endpoint.

use cluster::{lock, log, log::NodeLog};
use config::KubernetesService;
use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// Whether a failure concerns the whole API server or one Service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OutageScope {
    /// The failure probably affects all requests to the Kubernetes API server.
    Server,
    /// The failure affects only this Kubernetes Service: it does not exist, or the node may not
    /// read it.
    Service,
}

pub(super) struct OutageLog {
    log: NodeLog,
    /// The Services whose pods are not followed at present, each with the scope of its failure.
    troubled: Mutex<BTreeMap<KubernetesService, OutageScope>>,
    has_advised: AtomicBool,
}

impl OutageLog {
    pub(super) fn new(log: NodeLog) -> Self {
        Self {
            log,
            troubled: Mutex::default(),
            has_advised: AtomicBool::new(false),
        }
    }

    pub(super) fn unwatched(&self) -> Vec<KubernetesService> {
        self.lock().keys().cloned().collect()
    }

    pub(super) fn fail(&self, service: &KubernetesService, scope: OutageScope, why: &str) {
        if let Some(line) = begin(&mut self.lock(), service, scope, why) {
            log!(self.log, Warn, Kubernetes, "{line}");
        }
    }

    /// Records that the API server answers but does not have the Service.
    pub(super) fn miss(&self, service: &KubernetesService) {
        let mut troubled = self.lock();
        let ended = if troubled.get(service) == Some(&OutageScope::Server) {
            end(&mut troubled, service)
        } else {
            None
        };

        let begun = begin(
            &mut troubled,
            service,
            OutageScope::Service,
            "Service not found",
        );
        if let Some(line) = ended {
            log!(self.log, Info, Kubernetes, "{line}");
        }
        if let Some(line) = begun {
            log!(self.log, Warn, Kubernetes, "{line}");
        }
    }

    pub(super) fn recover(&self, service: &KubernetesService) {
        if let Some(line) = end(&mut self.lock(), service) {
            log!(self.log, Info, Kubernetes, "{line}");
        }
    }

    /// Logs that the node may read a Service but not watch it. This is logged once, because one
    /// role usually covers all Services.
    pub(super) fn advise_watch(&self, service: &KubernetesService) {
        if !self.has_advised.swap(true, Relaxed) {
            log!(
                self.log,
                Warn,
                Kubernetes,
                "not permitted to watch Service {service}, so port changes will be \
                 detected with a delay; grant `list` and `watch` on `services` to the node's \
                 service account"
            );
        }
    }

    /// Forgets the outage of a Kubernetes Service that no longer has to be watched.
    pub(super) fn forget(&self, service: &KubernetesService) {
        self.lock().remove(service);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<KubernetesService, OutageScope>> {
        lock(&self.troubled)
    }
}

/// Records that the pods of a Kubernetes Service cannot be watched. Returns the line to log, unless
/// the outage has been logged already.
fn begin(
    troubled: &mut BTreeMap<KubernetesService, OutageScope>,
    service: &KubernetesService,
    scope: OutageScope,
    why: &str,
) -> Option<String> {
    // Trouble may go on for another reason: an API server that has just started refuses everything
    // until it has read its roles.
    if troubled.contains_key(service) {
        return None;
    }

    let is_known = scope == OutageScope::Server
        && troubled.values().any(|known| *known == OutageScope::Server);
    troubled.insert(service.clone(), scope);

    (!is_known).then(|| match scope {
        OutageScope::Server => {
            format!("cannot watch for pod changes, using the last known pods: {why}")
        }
        OutageScope::Service => {
            format!("cannot watch the pods of {service}: {why}")
        }
    })
}

/// Records that the pods of a Kubernetes Service are watched again. Returns the line to log if that
/// ends an outage.
fn end(
    troubled: &mut BTreeMap<KubernetesService, OutageScope>,
    service: &KubernetesService,
) -> Option<String> {
    match troubled.remove(service)? {
        OutageScope::Service => Some(format!("resumed watching the pods of {service}")),
        OutageScope::Server if troubled.values().any(|known| *known == OutageScope::Server) => None,
        OutageScope::Server => Some("the API server is responding again".to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_has_one_line_at_its_beginning_and_one_at_its_end() {
        let service = |name: &str| KubernetesService {
            namespace: "shop".into(),
            name: name.into(),
        };
        let orders = service("orders");
        let users = service("users");

        let mut troubled = BTreeMap::new();
        assert_eq!(
            begin(&mut troubled, &orders, OutageScope::Server, "refused").as_deref(),
            Some("cannot watch for pod changes, using the last known pods: refused")
        );
        assert_eq!(
            begin(&mut troubled, &orders, OutageScope::Service, "forbidden"),
            None
        );
        assert_eq!(
            begin(&mut troubled, &users, OutageScope::Server, "timed out"),
            None
        );
        assert_eq!(end(&mut troubled, &orders), None);
        assert_eq!(
            end(&mut troubled, &users).as_deref(),
            Some("the API server is responding again")
        );
        assert_eq!(end(&mut troubled, &users), None);

        let own = begin(&mut troubled, &orders, OutageScope::Service, "forbidden");
        assert_eq!(
            own.as_deref(),
            Some("cannot watch the pods of orders.shop: forbidden")
        );
        assert_eq!(
            begin(&mut troubled, &orders, OutageScope::Service, "forbidden"),
            None
        );
        assert!(begin(&mut troubled, &users, OutageScope::Service, "forbidden").is_some());
        assert_eq!(
            end(&mut troubled, &orders).as_deref(),
            Some("resumed watching the pods of orders.shop")
        );
    }
}
