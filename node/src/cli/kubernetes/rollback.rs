//! `shoal kubernetes check-rollback`: stops a rollback, or a sync of Argo CD, that would replace all
//! pods at once.
//!
//! Pods with volumes belong to a StatefulSet, and others to a Deployment. Helm replaces one by the
//! other in a single step, in which no new pod gets the cluster's API keys from an old one.

use super::namespace::{Namespace, NamespaceArgs};
use crate::cli::{CliContext, CliError, Exit, Terminal, block_on, cluster::check_label, error};
use serde::Deserialize;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Name of the release's Deployment or StatefulSet.
    #[arg(long, value_name = "NAME")]
    name: String,
    /// The revision to roll back to has volumes.
    #[arg(long)]
    to_volumes: bool,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

/// A Deployment or a StatefulSet.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Workload {
    status: WorkloadStatus,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WorkloadStatus {
    ready_replicas: u64,
}

pub(super) fn check(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    check_label("name", &args.name)?;
    let namespace = Namespace::open(&args.namespace, context)?;

    if block_on(replaces_all_pods(args, &namespace))?? {
        return Err(CliError {
            exit: Exit::Failed,
            code: error::KUBERNETES,
            message: "this change of `persistence.enabled` would replace all pods at once and \
                      lose the cluster's API keys"
                .into(),
            help: Some(format!(
                "with Argo CD, sync with `persistence.handover=true` first, and then with `auto`; \
                 after `helm rollback`, run `kubectl delete secret -l \
                 owner=helm,name=RELEASE,status=pending-rollback` to cancel it, and then `helm \
                 upgrade` twice with `--reset-then-reuse-values --set persistence.enabled={} \
                 --wait`",
                args.to_volumes
            )),
        });
    }

    writeln!(terminal.out, "the change keeps the cluster's state")?;
    Ok(Exit::Ok)
}

async fn replaces_all_pods(args: &Args, namespace: &Namespace) -> Result<bool, CliError> {
    let (kept, removed) = if args.to_volumes {
        ("statefulsets", "deployments")
    } else {
        ("deployments", "statefulsets")
    };

    if ready_pods(removed, &args.name, namespace).await?.is_none() {
        return Ok(false);
    }

    let ready = ready_pods(kept, &args.name, namespace).await?;
    Ok(ready.unwrap_or(0) == 0)
}

/// Returns the number of ready pods of a workload, or `None` if there is no such workload.
async fn ready_pods(
    resource: &str,
    name: &str,
    namespace: &Namespace,
) -> Result<Option<u64>, CliError> {
    let path = format!(
        "/apis/apps/v1/namespaces/{}/{resource}/{name}",
        namespace.name
    );

    match namespace.api.get(&path).await {
        Ok(found) => {
            let workload: Workload = serde_json::from_value(found).unwrap_or_default();
            Ok(Some(workload.status.ready_replicas))
        }
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(CliError {
            exit: Exit::Failed,
            code: error::KUBERNETES,
            message: format!(
                "cannot read {resource}/{name} in namespace {}: {error}",
                namespace.name
            ),
            help: Some("grant the service account `get` on it, as the Helm chart does".into()),
        }),
    }
}
