//! `shoal kubernetes`: makes and renews the Secrets with which a cluster runs in Kubernetes, and
//! checks a rollback.
//!
//! All commands run in a pod, as jobs of the Helm chart, and are safe to repeat: they do not
//! change existing Secrets that are still usable.

mod namespace;
mod rollback;

use self::namespace::{Namespace, NamespaceArgs};
use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    backup::{
        PassphraseArgs,
        restore::{OpenedBackup, check_same_root},
    },
    block_on,
    cluster::{certificate_life, check_label, check_region, random_key, root::ClusterRoot},
    duration, error,
};
use ::{
    cluster::join_token::{JoinRole, JoinToken},
    config::{Secret, format_duration},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use membership::{
    authority::{CertificateSigner, RootAuthority},
    region_secret::RegionSecret,
};
use outbound::kubernetes::{ApiError, KubernetesApi};
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{self, Write},
    path::PathBuf,
    time::Duration,
};

/// The shortest validity of a join token that `shoal kubernetes` creates. A shorter one could
/// expire before the command's next run replaces it.
const EXPIRES_MIN: Duration = Duration::from_secs(60);

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Create any missing Secrets for a cluster or an additional region.
    Init(InitArgs),
    /// Store a join token for nodes outside Kubernetes in a Secret, and renew it before it expires.
    JoinToken(JoinTokenArgs),
    /// Fail if a Helm rollback would replace all pods at once, and so lose the cluster's API keys.
    CheckRollback(rollback::Args),
}

#[derive(clap::Args, Debug)]
pub(super) struct InitArgs {
    #[command(flatten)]
    region: RegionArgs,
    /// Additional region to create a Secret for. Copy the Secret to that region's Kubernetes
    /// cluster afterwards. May be repeated.
    #[arg(long, value_name = "REGION")]
    add_region: Vec<String>,
    /// Never create a new cluster; fail unless this region's Secret or the root Secret exists.
    #[arg(long)]
    existing: bool,
    /// Lifetime of node certificates. Nodes renew them two thirds of the way through their
    /// lifetime.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    certificate_life: Option<Duration>,
    /// Create this region's Secret from a backup file, or from the newest backup in a directory.
    #[arg(long, value_name = "PATH")]
    restore: Option<PathBuf>,
    #[command(flatten)]
    sealed: PassphraseArgs,
}

#[derive(clap::Args, Debug)]
pub(super) struct JoinTokenArgs {
    #[command(flatten)]
    region: RegionArgs,
    /// Token lifetime. The token is replaced once half of its lifetime has passed.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = duration)]
    expires: Duration,
}

#[derive(clap::Args, Debug)]
struct RegionArgs {
    /// Cluster name, matching the nodes' `[cluster] name`.
    #[arg(long, value_name = "NAME")]
    cluster: String,
    /// Region, matching the nodes' `[node] region`.
    #[arg(long, value_name = "REGION")]
    region: String,
    /// Prefix for the Secret names: PREFIX-root, PREFIX-region-REGION, PREFIX-admin and
    /// PREFIX-join.
    #[arg(long, value_name = "PREFIX")]
    prefix: String,
    #[command(flatten)]
    namespace: NamespaceArgs,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn perform(
    verb: Verb,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    match verb {
        Verb::Init(args) => {
            let secrets = SecretStore::open(&args.region, context)?;
            args.add_region
                .iter()
                .try_for_each(|region| check_region(region))?;
            let mut report = SecretReport::new(args.region.output, terminal.out);
            block_on(init(&args, &secrets, context, &mut report))??;
            report.finish()
        }
        Verb::JoinToken(args) => {
            if args.expires < EXPIRES_MIN {
                return Err(CliError::usage(
                    format!(
                        "token lifetime {} is too short",
                        format_duration(args.expires)
                    ),
                    format!(
                        "set `--expires` to at least {}",
                        format_duration(EXPIRES_MIN)
                    ),
                ));
            }

            let secrets = SecretStore::open(&args.region, context)?;
            let mut report = SecretReport::new(args.region.output, terminal.out);
            block_on(renew_join_token(&args, &secrets, context, &mut report))??;
            report.finish()
        }
        Verb::CheckRollback(args) => rollback::check(&args, context, terminal),
    }
}

async fn init(
    args: &InitArgs,
    secrets: &SecretStore,
    context: &CliContext,
    report: &mut SecretReport<'_>,
) -> Result<(), CliError> {
    let own = &args.region.region;
    let life = certificate_life(args.certificate_life)?;
    let backup = args
        .restore
        .as_ref()
        .map(|path| OpenedBackup::open(path, None, &args.sealed, &*context.world.disk()))
        .transpose()?;
    let restored = backup
        .map(|backup| backup.region_secret(&args.region.cluster, own))
        .transpose()?;

    let mut root = None;
    for region in std::iter::once(own).chain(&args.add_region) {
        let name = args.region.region_secret(region);
        if let Some(found) = secrets.read(&name).await? {
            let present = read_region_secret(&found, &name, &args.region.cluster, region)?;
            if let Some(restored) = restored.as_ref()
                && region == own
            {
                check_same_root(
                    &args.region.cluster,
                    &restored.authority,
                    &present.authority,
                )?;
            }

            report.add(
                &name,
                SecretAction::Kept,
                &format!("secret {name} already exists"),
            )?;
            continue;
        }

        if let Some(restored) = restored.as_ref()
            && region == own
        {
            secrets
                .create(&name, &[("region", &restored.reveal())], report)
                .await?;
            continue;
        }

        let root = match &root {
            Some(root) => root,
            None => {
                let may_create = region == own && !args.existing;
                root.insert(
                    find_or_create_root(&args.region, &name, may_create, secrets, context, report)
                        .await?,
                )
            }
        };

        let wall = context.world.wall_time();
        let secret = root.region_secret(&args.region.cluster, region, life, wall)?;
        let text = secret.reveal();
        secrets.create(&name, &[("region", &text)], report).await?;
    }

    let name = format!("{}-admin", args.region.prefix);
    match secrets.read(&name).await? {
        Some(_) => report.add(
            &name,
            SecretAction::Kept,
            &format!("secret {name} already exists"),
        )?,
        None => {
            secrets
                .create(&name, &[("token", &random_key()?.reveal())], report)
                .await?
        }
    }

    Ok(())
}

/// Reads the root CA and keyring from their Kubernetes Secret, or creates them if `may_create`.
/// `wanted` is the name of the Secret that is to be made with them.
async fn find_or_create_root(
    args: &RegionArgs,
    wanted: &str,
    may_create: bool,
    secrets: &SecretStore,
    context: &CliContext,
    report: &mut SecretReport<'_>,
) -> Result<ClusterRoot, CliError> {
    let name = format!("{}-root", args.prefix);
    if let Some(found) = secrets.read(&name).await? {
        let part = |key: &str| {
            found
                .get(key)
                .ok_or_else(|| unusable(&name, &format!("missing key `{key}`")))
        };

        let authority = RootAuthority::read(part("root.pem")?.reveal(), part("root.key")?.reveal());
        let keyring = part("keyring")?
            .reveal()
            .parse()
            .map_err(|error| unusable(&name, &format!("{error}")))?;
        return Ok(ClusterRoot {
            authority: authority.map_err(|error| unusable(&name, &error.to_string()))?,
            keyring,
        });
    }

    if !may_create {
        return Err(CliError {
            exit: Exit::Failed,
            code: error::KUBERNETES,
            message: format!("cannot create Secret {wanted}: root Secret {name} not found"),
            help: Some(format!(
                "add the region in the original Kubernetes cluster (`--add-region`, or the chart's \
                 `regions` value), then copy {wanted} from there to namespace {}",
                secrets.namespace
            )),
        });
    }

    let root = ClusterRoot::create(&args.cluster, context.world.wall_time())?;
    let certificate = Secret::new(root.authority.pem().to_string());
    let parts = [
        ("root.key", &root.authority.reveal_key()),
        ("root.pem", &certificate),
        ("keyring", &root.keyring.reveal()),
    ];
    secrets.create(&name, &parts, report).await?;

    Ok(root)
}

async fn renew_join_token(
    args: &JoinTokenArgs,
    secrets: &SecretStore,
    context: &CliContext,
    report: &mut SecretReport<'_>,
) -> Result<(), CliError> {
    let (cluster, region, wall) = (
        &args.region.cluster,
        &args.region.region,
        context.world.wall_time(),
    );
    let source = args.region.region_secret(region);
    let Some(found) = secrets.read(&source).await? else {
        return Err(unusable(
            &source,
            "not found; create it with `shoal kubernetes init`",
        ));
    };

    let secret = read_region_secret(&found, &source, cluster, region)?;
    let authority = CertificateSigner::open(cluster, &secret.authority)?.hash();

    let name = format!("{}-join", args.region.prefix);
    let held = secrets.read(&name).await?;
    let token = held
        .as_ref()
        .and_then(|held| held.get("token")?.reveal().parse::<JoinToken>().ok());
    let valid_until = token
        .as_ref()
        .and_then(|token| Some(token.verify(&secret.keyring, authority, wall).ok()?.expires));
    let left = valid_until
        .and_then(|expires| expires.duration_since(wall).ok())
        .unwrap_or_default();

    if left > args.expires / 2 {
        let left = format_duration(Duration::from_secs(left.as_secs()));
        report.add(
            &name,
            SecretAction::Kept,
            &format!("token in secret {name} is valid for another {left}"),
        )?;
        return Ok(());
    }

    let (expires, number) = (wall + args.expires, context.world.random_u64());
    let token = secret.join_token(cluster, region, JoinRole::Member, expires, number)?;
    let token = token.reveal();
    match held {
        None => secrets.create(&name, &[("token", &token)], report).await?,
        Some(_) => secrets.replace(&name, &[("token", &token)], report).await?,
    }

    Ok(())
}

impl RegionArgs {
    fn region_secret(&self, region: &str) -> String {
        format!("{}-region-{region}", self.prefix)
    }
}

fn read_region_secret(
    found: &SecretParts,
    name: &str,
    cluster: &str,
    region: &str,
) -> Result<RegionSecret, CliError> {
    let text = found
        .get("region")
        .ok_or_else(|| unusable(name, "missing key `region`"))?;
    let read = RegionSecret::for_node(text, cluster, &region.into());
    read.map_err(|error| unusable(name, &error.to_string()))
}

fn unusable(name: &str, why: &str) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::KUBERNETES,
        message: format!("cannot use secret {name}: {why}"),
        help: Some(
            "nothing was changed; fix the Secret, or delete it if no node uses it".to_string(),
        ),
    }
}

/// Reports what `shoal kubernetes` has done with each Kubernetes Secret: as text at once, or as
/// JSON at the end.
struct SecretReport<'a> {
    output: OutputFormat,
    out: &'a mut (dyn Write + Send),
    secrets: Vec<HandledSecret>,
}

#[derive(Serialize)]
struct HandledSecret {
    name: String,
    action: SecretAction,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum SecretAction {
    Kept,
    Created,
    Replaced,
}

impl<'a> SecretReport<'a> {
    fn new(output: OutputFormat, out: &'a mut (dyn Write + Send)) -> Self {
        Self {
            output,
            out,
            secrets: Vec::new(),
        }
    }

    fn add(&mut self, name: &str, action: SecretAction, line: &str) -> io::Result<()> {
        match self.output {
            OutputFormat::Json => self.secrets.push(HandledSecret {
                name: name.into(),
                action,
            }),
            OutputFormat::Text => writeln!(self.out, "{line}")?,
        }

        Ok(())
    }

    fn finish(self) -> Result<Exit, CliError> {
        if self.output == OutputFormat::Json {
            writeln!(self.out, "{:#}", json!({ "secrets": self.secrets }))?;
        }
        Ok(Exit::Ok)
    }
}

/// The keys of a Secret with their values.
type SecretParts = BTreeMap<String, Secret>;

/// Reads and writes the Secrets of one Kubernetes namespace through the API server.
struct SecretStore {
    api: KubernetesApi,
    namespace: String,
    cluster: String,
}

impl SecretStore {
    fn open(args: &RegionArgs, context: &CliContext) -> Result<Self, CliError> {
        check_region(&args.region)?;
        check_label("cluster", &args.cluster)?;
        check_label("prefix", &args.prefix)?;

        let Namespace { api, name } = Namespace::open(&args.namespace, context)?;
        Ok(Self {
            api,
            namespace: name,
            cluster: args.cluster.clone(),
        })
    }

    fn collection(&self) -> String {
        format!("/api/v1/namespaces/{}/secrets", self.namespace)
    }

    /// Reads the keys and values of a Kubernetes Secret. `None` if there is no such Secret.
    async fn read(&self, name: &str) -> Result<Option<SecretParts>, CliError> {
        let found = match self.api.get(&format!("{}/{name}", self.collection())).await {
            Err(error) if error.is_not_found() => return Ok(None),
            found => found.map_err(|error| self.failed("read", name, &error))?,
        };

        let data = found["data"].as_object().into_iter().flatten();
        let decoded = data.filter_map(|(key, value)| {
            let text = String::from_utf8(BASE64.decode(value.as_str()?).ok()?).ok()?;
            Some((key.clone(), Secret::new(text)))
        });
        Ok(Some(decoded.collect()))
    }

    async fn create(
        &self,
        name: &str,
        parts: &[(&str, &Secret)],
        report: &mut SecretReport<'_>,
    ) -> Result<(), CliError> {
        let created = self
            .api
            .create(&self.collection(), &self.object(name, parts))
            .await;
        created.map_err(|error| self.failed("create", name, &error))?;
        report.add(
            name,
            SecretAction::Created,
            &format!("created secret {name}"),
        )?;

        Ok(())
    }

    async fn replace(
        &self,
        name: &str,
        parts: &[(&str, &Secret)],
        report: &mut SecretReport<'_>,
    ) -> Result<(), CliError> {
        let replaced = self
            .api
            .replace(
                &format!("{}/{name}", self.collection()),
                &self.object(name, parts),
            )
            .await;
        replaced.map_err(|error| self.failed("replace", name, &error))?;
        report.add(
            name,
            SecretAction::Replaced,
            &format!("replaced secret {name}"),
        )?;

        Ok(())
    }

    fn object(&self, name: &str, parts: &[(&str, &Secret)]) -> Value {
        let data: BTreeMap<&str, String> = parts
            .iter()
            .map(|(key, value)| (*key, BASE64.encode(value.reveal())))
            .collect();

        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {
                "name": name,
                "labels": {
                    "app.kubernetes.io/name": "shoal",
                    "app.kubernetes.io/part-of": self.cluster,
                },
            },
            "type": "Opaque",
            "data": data,
        })
    }

    fn failed(&self, verb: &str, name: &str, error: &ApiError) -> CliError {
        let help = if error.is_forbidden() {
            Some("grant the service account a Role with access to Secrets, as the Helm chart does")
        } else if error.is_unauthorized() {
            Some("the API server rejected the token; check the file passed to `--token-file`")
        } else if error.is_conflict() {
            Some("a concurrent run created the Secret first; run the command again")
        } else {
            None
        };

        CliError {
            exit: Exit::Failed,
            code: error::KUBERNETES,
            message: format!(
                "cannot {verb} secret {name} in namespace {}: {error}",
                self.namespace
            ),
            help: help.map(String::from),
        }
    }
}
