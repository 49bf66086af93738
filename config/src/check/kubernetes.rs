//! Checks `[kubernetes]`, and detects the address of the API server if none is configured.

use super::{Definitions, provider};
use crate::{
    KubernetesConfig, ServiceConfig,
    file::{
        ConfigReader,
        kubernetes::{AccountFile, KubernetesTable},
    },
    problem::codes,
    source_text::{Span, Spanned},
};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The directory in which a pod finds its service account token and the API server's CA.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The maximum number of Kubernetes Services whose pods a node watches. Each takes two connections
/// to the API server.
const SERVICES_MAX: usize = 500;

/// Returns how the node reaches the Kubernetes API server. Returns `None`, and needs nothing of the
/// environment, if no service has pods as its endpoints and no Kubernetes objects are served.
pub(super) fn kubernetes(
    table: Option<Spanned<KubernetesTable>>,
    services: &Definitions<ServiceConfig>,
    has_documents: bool,
    r: &mut ConfigReader<'_>,
) -> Option<KubernetesConfig> {
    let mut user = table.as_ref().and_then(|table| {
        table
            .gateway
            .as_ref()
            .map(|it| it.at)
            .or(table.ingress.as_ref().map(|it| it.at))
    });

    let mut named = BTreeSet::new();
    for (service, at) in services
        .all
        .iter()
        .filter_map(|service| Some((service.value.as_ref()?, service.at)))
    {
        named.extend(service.pods.iter().map(|pods| &pods.service));
        user = user.or((!named.is_empty()).then_some(at));
        if named.len() > SERVICES_MAX {
            let problem = r.problems.error(
                codes::OUT_OF_RANGE,
                at,
                format!("a node follows the pods of at most {SERVICES_MAX} Services"),
            );
            problem.help("use names in DNS for some of them: \"http://orders.shop.svc:8080\"");
            return None;
        }
    }

    let Some(user) = user else {
        // A document that needs the table may come at any time.
        if let Some(table) = table
            && r.problems.errors() == 0
            && !has_documents
        {
            let problem = r.problems.warning(
                codes::UNUSED,
                table.at,
                "no service has pods as its endpoints",
            );
            problem.help(
                "write endpoints = [\"k8s://orders.shop:8080\"] into a [service.NAME], \
                 or remove this",
            );
        }

        return None;
    };

    let table = table.map(|table| table.value);
    if table.as_ref().is_some_and(|table| !table.meta.is_valid()) {
        return None;
    }

    let (server, token, ca) = table.map_or((None, None, None), |table| {
        (table.server, table.token, table.ca)
    });
    let server = match server {
        Some(written) => {
            let text = Spanned {
                value: Arc::clone(&written.text),
                at: written.at,
            };
            let (server, is_exposed) = provider::address(&text, r)?;
            if is_exposed {
                let problem = r.problems.error(
                    codes::BAD_URL,
                    written.at,
                    "the token would be readable on the way to this API server",
                );
                problem.help("write https://…; http:// is for this machine only");
                return None;
            }

            server
        }
        None => server_of_pod(user, r)?,
    };

    let token = account_file(token, "token", user, r);

    // Without TLS there is nothing to verify.
    let ca = if server.starts_with("http:") {
        Some(PathBuf::new())
    } else {
        account_file(ca, "ca.crt", user, r)
    };

    Some(KubernetesConfig {
        server,
        token: token?,
        ca: ca?,
    })
}

fn server_of_pod(user: Span, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    if !r.has_external_values() {
        return Some("https://kubernetes.default.svc".into());
    }

    let host = r.implied_variable("KUBERNETES_SERVICE_HOST");
    let port = r.implied_variable("KUBERNETES_SERVICE_PORT");
    let Some(host) = host.filter(|host| !host.is_empty()) else {
        let message = "pods and objects are unknown outside of Kubernetes: \
                       `KUBERNETES_SERVICE_HOST` is not set";
        let problem = r.problems.error(codes::MISSING_ENV, user, message);
        problem.help(
            "write `server`, `token` and `ca` into [kubernetes], or check the file with \
             `--without-secrets`",
        );
        return None;
    };

    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host
    };

    Some(format!("https://{host}:{}", port.as_deref().unwrap_or("443")).into())
}

fn account_file(
    written: Option<Spanned<AccountFile>>,
    name: &str,
    user: Span,
    r: &mut ConfigReader<'_>,
) -> Option<PathBuf> {
    let Some(written) = written else {
        let path = Path::new(ACCOUNT).join(name);
        if r.is_readable_now(&path) {
            return Some(path);
        }

        let message = format!(
            "pods and objects cannot be read from Kubernetes: there is no {}",
            path.display()
        );
        let problem = r.problems.error(codes::UNREADABLE_FILE, user, message);
        problem.help(
            "give this pod the token of a service account: `endpointNamespaces` of the Helm chart, \
             or `automountServiceAccountToken`",
        );
        return None;
    };

    r.check_readable_now(&written.value.0, written.at)
        .map(|()| written.value.0)
}
