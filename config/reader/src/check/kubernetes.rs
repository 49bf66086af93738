//! Checks `[kubernetes]`, and detects the address of the API server if none is configured.

use super::{Definitions, provider, span_of};
use crate::file::{
    ConfigReader,
    kubernetes::{AccountFile, KubernetesTable},
    reference::ExternalText,
};
use config::{
    KubernetesConfig, ServiceConfig,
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
    check_watched_count(services, r)?;

    let Some(needed_at) = first_need(table.as_deref(), services) else {
        // A node that serves documents gets no warning: one that needs the table may come later.
        if let Some(table) = table
            && r.problems.errors() == 0
            && !has_documents
        {
            warn_of_unused_table(table.at, r);
        }
        return None;
    };

    connection(table.map(|table| table.value), needed_at, r)
}

/// Reports the service with which the node would watch too many Kubernetes Services, and then
/// returns `None`.
fn check_watched_count(
    services: &Definitions<ServiceConfig>,
    r: &mut ConfigReader<'_>,
) -> Option<()> {
    let mut watched = BTreeSet::new();
    for (at, service) in services.valid() {
        watched.extend(service.pods.iter().map(|pods| &pods.service));
        if watched.len() > SERVICES_MAX {
            let problem = r.problems.error(
                codes::OUT_OF_RANGE,
                at,
                format!("too many Kubernetes Services to watch (maximum {SERVICES_MAX} per node)"),
            );
            problem.help(
                "switch some services from Kubernetes discovery to a DNS name, for example \
                 \"http://orders.shop.svc:8080\"",
            );
            return None;
        }
    }

    Some(())
}

/// Returns the location of the first setting that needs the API server. Problems of the environment
/// are reported there.
fn first_need(
    table: Option<&KubernetesTable>,
    services: &Definitions<ServiceConfig>,
) -> Option<Span> {
    if let Some(table) = table
        && let Some(at) = span_of(&table.gateway).or(span_of(&table.ingress))
    {
        return Some(at);
    }

    let (at, _) = services
        .valid()
        .find(|(_, service)| !service.pods.is_empty())?;
    Some(at)
}

fn warn_of_unused_table(at: Span, r: &mut ConfigReader<'_>) {
    let help = "set `endpoints = [\"k8s://orders.shop:8080\"]` in a [service.NAME], or remove \
                [kubernetes]";
    r.problems
        .warning(
            codes::UNUSED,
            at,
            "[kubernetes] is unused: no service has Kubernetes pods as endpoints",
        )
        .help(help);
}

/// Returns the API server and the files for reaching it. For keys that `table` lacks, the values
/// come from the pod in which the node runs.
fn connection(
    table: Option<KubernetesTable>,
    needed_at: Span,
    r: &mut ConfigReader<'_>,
) -> Option<KubernetesConfig> {
    let (server, token, ca) = match table {
        Some(table) if !table.meta.is_valid() => return None,
        Some(table) => (table.server, table.token, table.ca),
        None => (None, None, None),
    };

    let server = match server {
        Some(written) => written_server(&written, r)?,
        None => server_of_pod(needed_at, r)?,
    };
    let token = account_file(token, "token", needed_at, r);

    // Without TLS there is nothing to verify.
    let ca = if server.starts_with("http:") {
        Some(PathBuf::new())
    } else {
        account_file(ca, "ca.crt", needed_at, r)
    };

    Some(KubernetesConfig {
        server,
        token: token?,
        ca: ca?,
    })
}

fn written_server(written: &Spanned<ExternalText>, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    let text = Spanned {
        value: Arc::clone(&written.text),
        at: written.at,
    };
    let (server, is_exposed) = provider::address(&text, r)?;
    if is_exposed {
        let message = "`server` does not use TLS, so the Kubernetes token would be sent in \
                       plaintext";
        r.problems
            .error(codes::BAD_URL, written.at, message)
            .help("use an https:// URL; http:// is only allowed for localhost");
        return None;
    }

    Some(server)
}

fn server_of_pod(needed_at: Span, r: &mut ConfigReader<'_>) -> Option<Arc<str>> {
    // A check without the node's environment, as in a CI job, assumes the usual address.
    if !r.has_external_values() {
        return Some("https://kubernetes.default.svc".into());
    }

    let host = r.implied_variable("KUBERNETES_SERVICE_HOST");
    let port = r.implied_variable("KUBERNETES_SERVICE_PORT");
    let Some(host) = host.filter(|host| !host.is_empty()) else {
        let message = "cannot locate the Kubernetes API server: `KUBERNETES_SERVICE_HOST` is not \
                       set";
        let problem = r.problems.error(codes::MISSING_ENV, needed_at, message);
        problem.help(
            "outside Kubernetes, set `server`, `token` and `ca` in [kubernetes], or check the file \
             with `--without-secrets`",
        );
        return None;
    };

    // An IPv6 address needs brackets in a URL.
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host
    };

    Some(format!("https://{host}:{}", port.as_deref().unwrap_or("443")).into())
}

/// Returns the path of the token or the CA: the written one, or else the file `name` of the pod's
/// service account. Reports a file that cannot be read.
fn account_file(
    written: Option<Spanned<AccountFile>>,
    name: &str,
    needed_at: Span,
    r: &mut ConfigReader<'_>,
) -> Option<PathBuf> {
    let Some(written) = written else {
        let path = Path::new(ACCOUNT).join(name);
        if r.is_readable_now(&path) {
            return Some(path);
        }

        let message = format!(
            "cannot access the Kubernetes API: service account file {} not found",
            path.display()
        );
        let problem = r.problems.error(codes::UNREADABLE_FILE, needed_at, message);
        problem.help(
            "set `automountServiceAccountToken: true` on the pod, or set `endpointNamespaces` if \
             you use the Helm chart",
        );
        return None;
    };

    r.check_readable_now(&written.value.0, written.at)?;
    Some(written.value.0)
}
