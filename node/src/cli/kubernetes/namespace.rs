//! The API server and the namespace in which `shoal kubernetes` works.

use crate::cli::{CliContext, CliError};
use config::is_dns_label;
use outbound::kubernetes::{ApiServer, KubernetesApi, SERVICE_ACCOUNT};
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(super) struct NamespaceArgs {
    /// Kubernetes namespace. Default: the pod's namespace.
    #[arg(long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Kubernetes API server URL. Default: the in-cluster API server.
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// Service account token file.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    )]
    token_file: PathBuf,
    /// PEM file with the API server's CA certificate.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
    )]
    ca_file: PathBuf,
}

pub(super) struct Namespace {
    pub(super) api: KubernetesApi,
    pub(super) name: String,
}

impl Namespace {
    pub(super) fn open(args: &NamespaceArgs, context: &CliContext) -> Result<Self, CliError> {
        let outside = |what: &str, flag: &str| {
            CliError::usage(
                format!("not running in a Kubernetes pod: {what}"),
                format!("run this command in a pod, as the Helm chart does, or pass `{flag}`"),
            )
        };

        let in_cluster = || Some(ApiServer::for_pod(&context.environment)?.url.to_string());
        let url = args
            .server
            .clone()
            .or_else(in_cluster)
            .ok_or_else(|| outside("KUBERNETES_SERVICE_HOST is not set", "--server"))?;

        let namespace = match &args.namespace {
            Some(namespace) => namespace.clone(),
            None => {
                let file = PathBuf::from(SERVICE_ACCOUNT).join("namespace");
                let content = context.world.disk().read(&file);
                let content = content.map_err(|error| {
                    outside(
                        &format!("cannot read {}: {error}", file.display()),
                        "--namespace",
                    )
                })?;
                String::from_utf8_lossy(&content).trim().to_string()
            }
        };

        if !is_dns_label(&namespace) {
            return Err(CliError::usage(
                format!("`{namespace}` is not a valid namespace"),
                "pass a valid name with `--namespace`",
            ));
        }

        let server = ApiServer {
            url: url.into(),
            token: args.token_file.clone(),
            ca: args.ca_file.clone(),
        };

        Ok(Self {
            api: KubernetesApi::new(context.world.clone(), server),
            name: namespace,
        })
    }
}
