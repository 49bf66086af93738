//! `shoal cluster`: creates the certificate authorities and secrets of a cluster, and the tokens
//! with which nodes join.
//!
//! `secrets` needs no node. `init` and `token` work on the files of a node, whether or not it is
//! running. The others need a running one.

mod export_secret;
mod lock_out;
pub(super) mod root;
pub(super) mod rotate;
mod secrets;

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    configured_node::{ConfiguredNode, memory_error, retry_while_in_use},
    duration, error,
};
use ::{
    cluster::{
        join_token::{JoinRole, JoinToken},
        keyring::{Keyring, SecretKey},
        store::RegionAuthority,
    },
    config::{Secret, format_duration, is_dns_label, strip_bom},
};
use membership::{
    authority::{AuthorityError, NODE_LIFE, RootAuthority},
    enrolment::{EnrolRefusal, EnrolmentServer},
    region_secret::RegionSecret,
};
use serde_json::json;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// The file name of the root CA's key in `[node] state_dir`, unless --root-key names another. The
/// certificate has the extension `.pem`.
const ROOT_KEY: &str = "cluster-root.key";

/// The shortest lifetime of node certificates. Nodes would renew shorter ones all the time.
const LIFE_MIN: Duration = Duration::from_secs(10);

/// The shortest validity of a join token. Less is not enough to copy a token and start a node with
/// it.
const EXPIRES_MIN: Duration = Duration::from_secs(1);

#[derive(clap::Subcommand, Debug)]
pub(super) enum Verb {
    /// Create a cluster offline: generate the root key and one secret per region. Nodes start with
    /// their region's secret.
    Secrets(secrets::Args),
    /// Export the current region secret from a running node. Required after a rotation or a
    /// lock-out.
    ExportSecret(export_secret::Args),
    /// Create a cluster with this node as its first member, or with `--region`, create the CA
    /// (certificate authority) for another region.
    Init(InitArgs),
    /// Create and print a join token for new nodes.
    Token(TokenArgs),
    /// Rotate a shared secret on all members, or resume the last rotation. To run a single step on
    /// one node, use `shoal keyring rotate`. To rotate an API key, use `shoal keys rotate`.
    Rotate(rotate::Args),
    /// Permanently lock out a node: revoke its certificate, its join tokens and any CA it holds,
    /// and close its peer connections.
    LockOut(lock_out::Args),
}

#[derive(clap::Args, Debug)]
pub(super) struct InitArgs {
    /// The node's configuration file. Default: ./shoal.toml.
    #[arg(short, long, value_name = "FILE", env = "SHOAL_CONFIG")]
    config: Option<PathBuf>,
    /// Create the CA for this region in an existing cluster.
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// The root CA's key file. The root certificate must be in the same directory. Default: in the
    /// node's `state_dir`.
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    /// How long node certificates are valid. Nodes renew them after two thirds of that time.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    certificate_life: Option<Duration>,
    /// Replace the region's existing CA. Certificates signed by the old CA remain valid.
    #[arg(long, requires = "region")]
    replace: bool,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(clap::Args, Debug)]
pub(super) struct TokenArgs {
    /// The node's configuration file. Default: ./shoal.toml.
    #[arg(short, long, value_name = "FILE", env = "SHOAL_CONFIG")]
    config: Option<PathBuf>,
    /// The region that nodes may join with the token. Default: this node's region.
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// How long the token is valid.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
    expires: Duration,
    /// Also send the region's CA to nodes that join with this token, so that they can admit other
    /// nodes.
    #[arg(long)]
    signer: bool,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn perform(
    verb: Verb,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    match verb {
        Verb::Secrets(args) => secrets::create(&args, context, terminal),
        Verb::ExportSecret(args) => export_secret::export(&args, context, terminal),
        Verb::Init(args) => init(args, context, terminal),
        Verb::Token(args) => token(args, context, terminal),
        Verb::Rotate(args) => rotate::rotate(&args, context, terminal),
        Verb::LockOut(args) => lock_out::lock_out(&args, context, terminal),
    }
}

fn init(
    args: InitArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let here = ConfiguredNode::new(args.config.as_ref(), context, terminal)?;
    let life = certificate_life(args.certificate_life)?;
    let key_file = args
        .root_key
        .clone()
        .unwrap_or_else(|| here.directory.join(ROOT_KEY));

    match &args.region {
        None => create_cluster(&here, &key_file, life, args.output, context, terminal),
        Some(region) => {
            create_region_authority(&here, region, &key_file, life, &args, context, terminal)
        }
    }
}

/// Creates the root CA, this region's CA, this node's certificate and the keyring.
fn create_cluster(
    here: &ConfiguredNode,
    key_file: &Path,
    life: Duration,
    output: OutputFormat,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let (world, disk) = (&context.world, context.world.disk());
    let certificate_file = key_file.with_extension("pem");
    for file in [key_file, &certificate_file] {
        if disk.stamp(file).is_ok() {
            return Err(already_exists(format!("{} already exists", file.display())));
        }
    }

    let memory = here.memory(context)?;
    if memory.credentials().is_some()
        || memory.keyring().is_some()
        || !memory.region_authorities().is_empty()
    {
        return Err(already_exists(format!(
            "the node in {} already belongs to a cluster",
            here.directory.display()
        )));
    }

    let cluster = here.cluster();
    let (node, region, wall) = (&here.node.name, &here.node.region, world.wall_time());
    let root = RootAuthority::create(&cluster.name, wall)?;
    let signer = root.create_region_authority(&cluster.name, region, life, wall)?;
    let credentials = membership::authority::CertificateSigner::open(&cluster.name, &signer)?
        .issue_first(node, wall)?;

    // What this node has stored before may need its peppers.
    let mut keyring = Keyring::new([random_key()?, random_key()?, random_key()?]);
    if let Some(own) = memory.own_keyring() {
        keyring.take_peppers_of(&own);
    }

    let unwritable = |file: &Path, error: std::io::Error| {
        memory_error(format!("cannot write {}: {error}", file.display()))
    };

    // The root key is written first: without it the cluster could never get another region.
    write_secret(key_file, &root.reveal_key(), context)?;
    disk.replace(&certificate_file, root.pem().as_bytes())
        .map_err(|error| unwritable(&certificate_file, error))?;
    retry_while_in_use(|| memory.keep_keyring(&keyring))?;
    retry_while_in_use(|| memory.save_region_authority(&signer))?;
    retry_while_in_use(|| memory.keep_credentials(&credentials))?;

    if output == OutputFormat::Json {
        let created = json!({
            "cluster": cluster.name,
            "authority": root.hash().to_string(),
            "node": node,
            "region": region,
            "state_dir": here.directory.display().to_string(),
            "root_certificate": certificate_file.display().to_string(),
            "root_key_file": key_file.display().to_string(),
            "certificate_life_s": life.as_secs(),
        });

        writeln!(terminal.out, "{created:#}")?;
        return Ok(Exit::Ok);
    }

    let (program, file) = (&context.program, here.file.display());
    writeln!(
        terminal.out,
        "created cluster `{}` (CA {}) with node `{node}` in region `{region}`\n  \
         state             {}\n  \
         root certificate  {}\n  \
         root key          {}\n  \
         certificates      valid for {}, renewed automatically\n\n\
         next:\n  \
         1. keep the root key offline: it is needed only for new regions (`{program} cluster init \
         --region`),\n     \
         and anyone who has it can impersonate any node\n  \
         2. {}\n  \
         3. {program} cluster token -c {file}   prints a token for the next node",
        cluster.name,
        root.hash(),
        here.directory.display(),
        certificate_file.display(),
        key_file.display(),
        format_duration(life),
        context.start_command(&here.file),
    )?;

    Ok(Exit::Ok)
}

/// Creates the CA of another region with the root key.
fn create_region_authority(
    here: &ConfiguredNode,
    region: &str,
    key_file: &Path,
    life: Duration,
    args: &InitArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    check_region(region)?;
    let read = |file: &Path| {
        read_text(file, context).map_err(|error| CliError {
            help: Some(
                "the cluster's root key is required; pass its file with `--root-key`".to_string(),
            ),
            ..error
        })
    };

    // The root's certificate is no secret, and every member has it.
    let key = read(key_file)?;
    let memory = here.memory(context)?;
    let certificate = match memory.credentials() {
        Some(own) => own.roots.to_string(),
        None => read(&key_file.with_extension("pem"))?,
    };
    let root = RootAuthority::read(&certificate, &key).map_err(|error| {
        let file = key_file.display();
        authority_error(format!("{file} is not this cluster's root key: {error}"))
    })?;

    if memory.region_authority(region).is_some() && !args.replace {
        return Err(already_exists(format!(
            "this node already has the CA for region `{region}`; pass `--replace` to create a new \
             one"
        )));
    }

    let name = &here.cluster().name;
    let signer: RegionAuthority =
        root.create_region_authority(name, region, life, context.world.wall_time())?;
    retry_while_in_use(|| memory.save_region_authority(&signer))?;

    if args.output == OutputFormat::Json {
        let authority = root.hash().to_string();
        let created = json!({
            "cluster": name,
            "authority": authority,
            "region": region,
            "certificate_life_s": life.as_secs(),
        });

        writeln!(terminal.out, "{created:#}")?;
        return Ok(Exit::Ok);
    }

    let (program, file) = (&context.program, here.file.display());
    writeln!(
        terminal.out,
        "created the CA for region `{region}` in cluster `{name}`; nodes in that region can now \
         join through this node\n\n\
         next:\n  \
         {program} cluster token -c {file} --region {region} --signer   prints a token for the \
         first node there;\n  \
         the region's other nodes can then join through that node"
    )?;

    Ok(Exit::Ok)
}

fn token(
    args: TokenArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    if let Some(region) = &args.region {
        check_region(region)?;
    }
    if args.expires < EXPIRES_MIN {
        return Err(CliError::usage(
            format!(
                "token lifetime of {} is too short",
                format_duration(args.expires)
            ),
            format!("use at least {}", format_duration(EXPIRES_MIN)),
        ));
    }

    let IssuedToken { token, has_signer } = issue_token(&args, context, terminal)?;
    let region = token.unverified_grant().region.clone();
    let token = token.reveal();

    match args.output {
        OutputFormat::Json => {
            let valid_for_s = args.expires.as_secs();
            let created = json!({
                "token": token.reveal(),
                "region": region,
                "signer": args.signer,
                "valid_for_s": valid_for_s,
            });

            writeln!(terminal.out, "{created:#}")?;
        }
        OutputFormat::Text => writeln!(terminal.out, "{}", token.reveal())?,
    }

    let may = if args.signer {
        " and then admit other nodes"
    } else {
        ""
    };

    writeln!(
        terminal.err,
        "this token is valid for {}; nodes can use it to join region `{region}`{may}",
        format_duration(args.expires)
    )?;

    if !has_signer {
        writeln!(
            terminal.err,
            "this node cannot sign certificates for that region; make sure a node that can is \
             running"
        )?;
    }

    Ok(Exit::Ok)
}

struct IssuedToken {
    token: JoinToken,
    /// Whether this node can sign the certificates of those that join with it.
    has_signer: bool,
}

/// Signs a token with the keys in the node's `state_dir`, or with its region's secret if it has none.
fn issue_token(
    args: &TokenArgs,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<IssuedToken, CliError> {
    let world = &context.world;
    let (expires, number) = (world.wall_time() + args.expires, world.random_u64());
    let role = if args.signer {
        JoinRole::Signer
    } else {
        JoinRole::Member
    };

    if let Some((cluster, secret)) = secret_of_diskless_node(args.config.as_ref(), context)? {
        writeln!(
            terminal.err,
            "this token is signed with the secret in `[cluster] authority`; if that secret \
             predates a key rotation or a lock-out, update it with `shoal cluster export-secret` \
             and create a new token"
        )?;

        let own_region = &*secret.authority.region;
        let region = args.region.as_deref().unwrap_or(own_region);
        return Ok(IssuedToken {
            token: secret.join_token(&cluster, region, role, expires, number)?,
            has_signer: region == own_region,
        });
    }

    let here = ConfiguredNode::new(args.config.as_ref(), context, terminal)?;
    let memory = Arc::new(here.memory(context)?);
    if memory.keyring().is_none() {
        return Err(CliError {
            exit: Exit::Failed,
            code: error::NO_CLUSTER,
            message: format!(
                "the node configured in {} has not joined a cluster yet",
                here.file.display()
            ),
            help: Some(
                "run `shoal cluster init` to create a cluster; to join an existing one, start the \
                 node with its region's secret or a join token from a member"
                    .into(),
            ),
        });
    }

    let region = args.region.as_deref().unwrap_or(&here.node.region);
    let has_signer = memory.region_authority(region).is_some();
    let enrolment = EnrolmentServer::new(here.cluster().name.clone(), memory);
    Ok(IssuedToken {
        token: enrolment.create_join_token(region, role, expires, number)?,
        has_signer,
    })
}

/// Returns the cluster's name and the secret in `[cluster] authority`, if the node has that and no
/// `state_dir`. Mistakes in the file are left to [`ConfiguredNode`], which reports them.
fn secret_of_diskless_node(
    named: Option<&PathBuf>,
    context: &CliContext,
) -> Result<Option<(Arc<str>, RegionSecret)>, CliError> {
    let files = context.files(&context.file(named)?);
    let Ok(node) = files.load_identity(&*context.world, true) else {
        return Ok(None);
    };
    let (Some(cluster), None) = (node.cluster, node.state_dir) else {
        return Ok(None);
    };
    let Some(text) = cluster.authority else {
        return Ok(None);
    };

    let secret = RegionSecret::for_node(&text, &cluster.name, &node.region)
        .map_err(|error| authority_error(format!("[cluster] authority: {error}")))?;
    Ok(Some((cluster.name, secret)))
}

/// Checks the value of --certificate-life.
pub(super) fn certificate_life(given: Option<Duration>) -> Result<Duration, CliError> {
    let life = given.unwrap_or(NODE_LIFE);
    if life >= LIFE_MIN {
        return Ok(life);
    }

    Err(CliError::usage(
        format!(
            "certificate lifetime of {} is too short",
            format_duration(life)
        ),
        format!("use at least {}", format_duration(LIFE_MIN)),
    ))
}

fn read_text(file: &Path, context: &CliContext) -> Result<String, CliError> {
    let content = context.world.disk().read(file);
    let content = content
        .map_err(|error| authority_error(format!("cannot read {}: {error}", file.display())))?;
    Ok(strip_bom(&String::from_utf8_lossy(&content)).to_string())
}

/// Writes a file that only its owner can read.
fn write_secret(file: &Path, secret: &Secret, context: &CliContext) -> Result<(), CliError> {
    let disk = context.world.disk();
    let written = disk.replace_secret(file, secret.reveal().as_bytes());
    written.map_err(|error| memory_error(format!("cannot write {}: {error}", file.display())))
}

/// 256 random bits from the operating system.
pub(super) fn random_key() -> Result<SecretKey, CliError> {
    let mut bits = [0; 32];
    let source = rustls::crypto::aws_lc_rs::default_provider().secure_random;
    source
        .fill(&mut bits)
        .map_err(|_| authority_error("the operating system returned no random data".to_string()))?;
    Ok(SecretKey::new(bits))
}

pub(super) fn check_region(region: &str) -> Result<(), CliError> {
    check_label("region", region)
}

/// `what` says what the name is for.
pub(super) fn check_label(what: &str, name: &str) -> Result<(), CliError> {
    if is_dns_label(name) {
        return Ok(());
    }

    Err(CliError::usage(
        format!("invalid {what} `{name}`"),
        "use up to 63 lower-case letters, digits and `-`",
    ))
}

fn already_exists(message: String) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::CLUSTER_EXISTS,
        message,
        help: None,
    }
}

fn authority_error(message: String) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::AUTHORITY,
        message,
        help: None,
    }
}

impl From<AuthorityError> for CliError {
    fn from(error: AuthorityError) -> Self {
        authority_error(error.to_string())
    }
}

impl From<EnrolRefusal> for CliError {
    fn from(refusal: EnrolRefusal) -> Self {
        let help = match refusal {
            EnrolRefusal::NoKeyring => Some(
                "the node must belong to a cluster; run `shoal cluster init` to create one"
                    .to_string(),
            ),
            EnrolRefusal::NoSigner { .. } => Some(
                "run this command on the node that created the region's CA, or on a node that \
                 joined with a `--signer` token"
                    .to_string(),
            ),
            _ => None,
        };

        Self {
            help,
            ..authority_error(refusal.to_string())
        }
    }
}

#[cfg(test)]
mod tests;
