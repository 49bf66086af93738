//! `shoal cluster secrets`: writes the secrets from which identical nodes start. It needs no node and
//! no configuration.

use super::{
    ROOT_KEY, already_exists, authority_error, certificate_life, check_label, check_region,
    read_text, root::ClusterRoot, write_secret,
};
use crate::cli::{
    CliContext, CliError, Exit, OutputFormat, Terminal, configured_node::memory_error, duration,
};
use membership::{
    authority::{CertificateSigner, RootAuthority},
    region_secret::RegionSecret,
};
use serde_json::json;
use std::{
    collections::BTreeMap,
    fs::DirBuilder,
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// The cluster name, which must match `[cluster] name`.
    cluster: String,
    /// A region to create a secret for. May be repeated or comma-separated, such as `eu,us`.
    #[arg(long, value_name = "REGION", required = true, value_delimiter = ',')]
    region: Vec<String>,
    /// The directory to write the files to.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Add the regions to an existing cluster, using this root key.
    #[arg(long, value_name = "FILE", requires = "from")]
    root_key: Option<PathBuf>,
    /// The current secret of any existing region, to copy the shared keys from. Requires
    /// `--root-key`.
    #[arg(long, value_name = "FILE", requires = "root_key")]
    from: Option<PathBuf>,
    /// How long node certificates are valid. Nodes renew them after two thirds of that time.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    certificate_life: Option<Duration>,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

/// The files that the command writes.
struct NewFiles<'a> {
    /// `None` for an existing cluster.
    root_key: Option<PathBuf>,
    secrets: BTreeMap<&'a str, PathBuf>,
}

pub(super) fn create(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    check_label("cluster name", &args.cluster)?;
    let life = certificate_life(args.certificate_life)?;
    let files = NewFiles::from_args(args)?;
    files.refuse_existing(context)?;

    let wall = context.world.wall_time();
    let root = match (&args.root_key, &args.from) {
        (Some(key), Some(secret)) => existing_root(&args.cluster, key, secret, context)?,
        _ => ClusterRoot::create(&args.cluster, wall)?,
    };

    create_directory(&args.dir)?;

    // The root key is written first: without it the cluster could never get another region.
    if let Some(file) = &files.root_key {
        write_secret(file, &root.authority.reveal_key(), context)?;
    }
    for (region, file) in &files.secrets {
        let secret = root.region_secret(&args.cluster, region, life, wall)?;
        write_secret(file, &secret.reveal(), context)?;
    }

    match args.output {
        OutputFormat::Text => files.print(&args.cluster, terminal)?,
        OutputFormat::Json => {
            let created = json!({
                "cluster": args.cluster,
                "authority": root.authority.hash().to_string(),
                "root_key_file": files.root_key,
                "secrets": files.secrets,
                "certificate_life_s": life.as_secs(),
            });
            writeln!(terminal.out, "{created:#}")?;
        }
    }

    Ok(Exit::Ok)
}

fn create_directory(directory: &Path) -> Result<(), CliError> {
    let created = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory);
    created.map_err(|error| memory_error(format!("cannot create {}: {error}", directory.display())))
}

/// The secret has the root's certificate and the shared keys.
fn existing_root(
    cluster: &str,
    key_file: &Path,
    secret_file: &Path,
    context: &CliContext,
) -> Result<ClusterRoot, CliError> {
    let secret = read_text(secret_file, context)?
        .parse()
        .and_then(|secret: RegionSecret| secret.for_cluster(cluster))
        .map_err(|error| authority_error(format!("{}: {error}", secret_file.display())))?;

    let signer = CertificateSigner::open(cluster, &secret.authority)?;
    let authority = RootAuthority::read(signer.root(), &read_text(key_file, context)?);
    let authority = authority.map_err(|error| {
        let (key, secret) = (key_file.display(), secret_file.display());
        authority_error(format!("{key} is not the root key for {secret}: {error}"))
    })?;

    Ok(ClusterRoot {
        authority,
        keyring: secret.keyring,
    })
}

impl<'a> NewFiles<'a> {
    fn from_args(args: &'a Args) -> Result<Self, CliError> {
        let directory = args.dir.strip_prefix(".").unwrap_or(&args.dir);
        let mut secrets = BTreeMap::new();
        for region in &args.region {
            check_region(region)?;
            secrets.insert(&**region, directory.join(format!("{region}.secret")));
        }

        Ok(Self {
            root_key: args.root_key.is_none().then(|| directory.join(ROOT_KEY)),
            secrets,
        })
    }

    fn refuse_existing(&self, context: &CliContext) -> Result<(), CliError> {
        let disk = context.world.disk();
        let mut all = self.root_key.iter().chain(self.secrets.values());
        let Some(file) = all.find(|file| disk.stamp(file).is_ok()) else {
            return Ok(());
        };

        let help = match self.root_key {
            Some(_) => {
                "to add a region to that cluster, pass `--root-key` and `--from`; to create \
                 another cluster, pass a different `--dir`"
            }
            None => {
                "to create a new CA for the region, write its secret to another directory with \
                 `--dir`"
            }
        };
        Err(CliError {
            help: Some(help.into()),
            ..already_exists(format!("{} already exists", file.display()))
        })
    }

    fn print(&self, cluster: &str, terminal: &mut Terminal<'_>) -> io::Result<()> {
        let out = &mut terminal.out;
        match self.root_key {
            Some(_) => writeln!(out, "created cluster `{cluster}`")?,
            None => writeln!(out, "created secrets for the existing cluster `{cluster}`")?,
        }

        for (region, file) in &self.secrets {
            let file = file.display().to_string();
            writeln!(out, "  {file:<18}  for all nodes in region `{region}`")?;
        }
        if let Some(file) = &self.root_key {
            let file = file.display().to_string();
            writeln!(
                out,
                "  {file:<18}  keep offline; needed only for new regions and lock-outs"
            )?;
        }

        writeln!(
            out,
            "\nnext: copy each secret to its nodes, and start them with this configuration:\n  \
             [cluster]\n  \
             name      = \"{cluster}\"\n  \
             bind      = \"0.0.0.0:7900\"\n  \
             join      = [\"HOST:7900\", \"OTHER-HOST:7900\"]\n  \
             authority = {{ file = \"/etc/shoal/region.secret\" }}"
        )
    }
}
