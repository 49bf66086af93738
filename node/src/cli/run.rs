//! `shoal run`: starts a node from a configuration file, or from the last good configuration if the
//! file has errors.

use super::{CliContext, CliError, Exit, Terminal, error, serve::serve};
use ::config::{GatewayConfig, Secret};
use lifecycle::{
    reload::{ConfigFiles, StartupLoad},
    saved_configuration::load_saved_configuration,
    startup::StartOptions,
};
use outbound::http_client::ProxySettings;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Configuration file. Default: ./shoal.toml.
    #[arg(short, long, value_name = "FILE", env = "SHOAL_CONFIG")]
    config: Option<PathBuf>,
    /// State directory to use unless the configuration sets `[node] state_dir`. If the
    /// configuration file is missing or invalid, the node starts with the last good configuration
    /// stored here.
    #[arg(long, value_name = "DIR", env = "SHOAL_STATE_DIR")]
    pub(super) state_dir: Option<PathBuf>,
    /// Join token from `shoal cluster token`, for a node that is not yet a member. Overrides the
    /// token in the configuration file.
    #[arg(
        long,
        value_name = "TOKEN",
        env = "SHOAL_JOIN_TOKEN",
        hide_env_values = true
    )]
    join_token: Option<String>,
    /// Run a cluster without certificates or node authentication. Allowed on loopback only.
    #[arg(long)]
    insecure_dev: bool,
}

pub(super) fn run(
    args: Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    super::signals::survive_hangup()?;
    let mut failure = match start_from_files(&args, context, terminal) {
        Ok(ended) => return ended,
        Err(failure) => failure,
    };

    if context.key_vault.return_to_served() {
        write!(terminal.err, "{failure}")?;
        writeln!(
            terminal.err,
            "falling back to the previously used values of the Key Vault secrets"
        )?;

        failure = match start_from_files(&args, context, terminal) {
            Ok(ended) => return ended,
            Err(failure) => failure,
        };
    }

    let (files, gateway) = from_saved_state(&args, failure, context, terminal)?;
    start(&args, files, None, gateway, context, terminal)
}

/// Runs the node from its configuration files. The outer error comes before anything is bound or
/// opened, so that the node can still fall back on its saved configuration.
fn start_from_files(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Result<Exit, CliError>, CliError> {
    let (files, startup, gateway) = from_files(args, context, terminal)?;
    match start(args, files, Some(startup), gateway, context, terminal) {
        // These are found before anything is bound or opened.
        Err(failure)
            if [error::TLS, error::AUTH, error::DEFINITIONS, error::PANIC]
                .contains(&failure.code) =>
        {
            Err(failure)
        }
        ended => Ok(ended),
    }
}

fn start(
    args: &Args,
    files: ConfigFiles,
    startup: Option<StartupLoad>,
    gateway: GatewayConfig,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    if let Some(warning) = insecure_dev_warning(args, &gateway) {
        writeln!(terminal.err, "warning: --insecure-dev: {warning}")?;
    }
    if let Some(directory) = &gateway.node.state_dir {
        context.world.disk().keep_owner_of(directory);
    }

    let given = StartOptions {
        insecure_dev: args.insecure_dev,
        token: args.join_token.clone().map(Secret::new),
        proxy: ProxySettings::from_environment(&context.environment),
        environment: context.environment.clone(),
        key_vault: Some(context.key_vault.clone()),
        ..StartOptions::default()
    };
    serve(gateway, Some(files), startup, given, context)
}

/// Returns the warning to print if the node is started with `--insecure-dev`, which turns off
/// authentication between nodes.
fn insecure_dev_warning(args: &Args, gateway: &GatewayConfig) -> Option<&'static str> {
    args.insecure_dev.then_some(match &gateway.cluster {
        Some(cluster) if cluster.is_loopback_only() => {
            "any process on this machine can impersonate any cluster node"
        }
        // The start fails with the reason.
        Some(_) => "this flag is only allowed on loopback addresses",
        None => "this flag has no effect without `[cluster]`",
    })
}

fn from_files(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<(ConfigFiles, StartupLoad, GatewayConfig), CliError> {
    let files = context.files(&context.file(args.config.as_ref())?);
    let startup = files.load_for_startup(&*context.world);
    let loaded = &startup.loaded;
    for problem in &loaded.problems {
        write!(terminal.err, "{problem}")?;
    }

    match loaded.gateway.clone() {
        Some(gateway) => Ok((files, startup, gateway)),
        None => Err(CliError::problems(&loaded.problems)),
    }
}

/// The last good configuration from `--state-dir`. The node still watches the original files, and
/// serves them once they have no errors.
fn from_saved_state(
    args: &Args,
    failure: CliError,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<(ConfigFiles, GatewayConfig), CliError> {
    let Some(directory) = &args.state_dir else {
        return Err(failure);
    };
    context.world.disk().keep_owner_of(directory);
    context.key_vault.use_copies_in(directory);

    let Some((main, loaded)) =
        load_saved_configuration(&context.world.disk(), directory, &context.environment)
    else {
        match ::cluster::store::NodeStore::open_shared(context.world.disk(), Some(directory)) {
            Ok(_) => writeln!(
                terminal.err,
                "no saved configuration found in {}",
                directory.display()
            )?,
            Err(error) => writeln!(terminal.err, "cannot load the saved configuration: {error}")?,
        }

        return Err(failure);
    };

    let path = args.config.clone().unwrap_or(main);
    let Some(gateway) = loaded.gateway else {
        loaded
            .problems
            .iter()
            .try_for_each(|problem| write!(terminal.err, "{problem}"))?;

        writeln!(
            terminal.err,
            "cannot load the saved configuration in {} either",
            directory.display()
        )?;
        return Err(failure);
    };

    write!(terminal.err, "{failure}")?;
    writeln!(
        terminal.err,
        "falling back to the last good configuration ({}) from {} until {} is fixed",
        gateway.revision,
        directory.display(),
        path.display()
    )?;

    Ok((context.files(&path), gateway))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn insecure_dev_prints_a_warning() {
        let table = [
            (
                "--insecure-dev",
                "[cluster]\nname = \"shop\"\nbind = \"127.0.0.1:7900\"\n",
                Some("any process"),
            ),
            (
                "--insecure-dev",
                "[cluster]\nname = \"shop\"\nbind = \"192.0.2.7:7900\"\n",
                Some("loopback"),
            ),
            ("--insecure-dev", "", Some("without `[cluster]`")),
            (
                "--config=x.toml",
                "[cluster]\nname = \"shop\"\nbind = \"127.0.0.1:7900\"\n",
                None,
            ),
        ];

        for (argument, text, expected) in table {
            #[derive(clap::Parser)]
            struct Command {
                #[command(flatten)]
                args: Args,
            }

            let args = <Command as clap::Parser>::try_parse_from(["run", argument])
                .expect("arguments that are understood")
                .args;
            let text = format!(
                "[node]\nname = \"a\"\nregion = \"eu\"\nstate_dir = \"state\"\n[listen.main]\n\
                 bind = \"127.0.0.1:8080\"\n{text}[[route]]\nmatch = \"/\"\n\
                 respond = {{ body = \"\" }}\n"
            );

            let gateway =
                config_reader::load_text("x.toml".as_ref(), &text, &::config::OsSource::new([]))
                    .gateway
                    .expect("a good file");
            let warning = insecure_dev_warning(&args, &gateway);
            assert!(
                warning.map_or(expected.is_none(), |said| expected
                    .is_some_and(|part| said.contains(part))),
                "{text}: {warning:?}"
            );
        }
    }
}
