//! `shoal run`: starts a node from a configuration file and serves until a signal ends it.
//!
//! SIGHUP reads the files again, and so does a change of them. SIGTERM drains the node: it becomes unready, waits for `drain.wait`, closes
//! its listeners, and lets requests in flight finish within `drain.bound`. SIGINT (ctrl-c) does the same without the wait. A second signal
//! ends the process at once.

use super::{
    CliContext, CliError, Exit, Terminal, count, error,
    local_node::{TokenFile, remove_old_tokens},
    version::VERSION,
    workers::Workers,
};
use crate::{
    lifecycle::{
        reload::{ConfigFiles, ReloadOutcome},
        running_node::RunningNode,
        saved_configuration::load_saved_configuration,
        startup::{StartOptions, start_with_options},
    },
    live::{drain::ShutdownMode, reload_request::ReloadRequest},
    outbound::http_client::ProxySettings,
    telemetry::log::TimestampWriter,
};
use ::config::{GatewayConfig, ListenerConfig, Secret, TlsVersion};
use std::{
    fmt,
    io::{self, Write},
    net::SocketAddr,
    path::PathBuf,
    pin::pin,
    time::Duration,
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
};

/// How long background tasks may take to end.
const LAST_TASKS: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The configuration file; ./shoal.toml if not set.
    #[arg(short, long, value_name = "FILE", env = "SHOAL_CONFIG")]
    config: Option<PathBuf>,
    /// The node's `[node] state_dir`. If the configuration file is missing or has errors, the node starts with the last good configuration,
    /// which is stored there.
    #[arg(long, value_name = "FOLDER", env = "SHOAL_STATE_DIR")]
    state_dir: Option<PathBuf>,
    /// A token from `shoal cluster token`, for a node that is not a member yet. It takes precedence over the token in the file.
    #[arg(long, value_name = "TOKEN", env = "SHOAL_JOIN_TOKEN", hide_env_values = true)]
    join_token: Option<String>,
    /// Run a cluster without certificates, so that nodes are not authenticated. Only for clusters on loopback.
    #[arg(long)]
    insecure_dev: bool,
}

pub(super) fn run(args: Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let failure = match from_files(&args, context, terminal) {
        Ok((files, gateway)) => match start(&args, files, gateway, context, terminal) {
            // These are found before anything is bound or opened, so another configuration can still be started.
            Err(failure) if [error::TLS, error::AUTH, error::DEFINITIONS, error::PANIC].contains(&failure.code) => failure,
            ended => return ended,
        },
        Err(failure) => failure,
    };
    let (files, gateway) = from_saved_state(&args, failure, context, terminal)?;
    start(&args, files, gateway, context, terminal)
}

fn start(
    args: &Args,
    files: ConfigFiles,
    gateway: GatewayConfig,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    if let Some(warning) = insecure_dev_warning(args, &gateway) {
        writeln!(terminal.err, "warning: --insecure-dev: {warning}")?;
    }
    let given = StartOptions {
        insecure_dev: args.insecure_dev,
        token: args.join_token.clone().map(Secret::new),
        proxy: ProxySettings::from_environment(&context.environment),
        demo: None,
    };
    serve(gateway, Some(files), given, context, terminal)
}

/// The warning for `--insecure-dev`.
fn insecure_dev_warning(args: &Args, gateway: &GatewayConfig) -> Option<&'static str> {
    args.insecure_dev.then_some(match &gateway.cluster {
        Some(cluster) if cluster.is_loopback_only() => "any process on this machine can act as any node of the cluster",
        // The start fails with the reason.
        Some(_) => "it works only on loopback",
        None => "it has no effect without [cluster]",
    })
}

fn from_files(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<(ConfigFiles, GatewayConfig), CliError> {
    let files = context.files(&context.file(args.config.as_ref())?);
    let loaded = files.load(&*context.world);
    for problem in &loaded.problems {
        write!(terminal.err, "{problem}")?;
    }
    match loaded.gateway {
        Some(gateway) => Ok((files, gateway)),
        None => Err(CliError::problems(&loaded.problems)),
    }
}

/// The last good configuration from `--state-dir`. The node still watches the original files, and serves them once they have no errors.
fn from_saved_state(
    args: &Args,
    failure: CliError,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<(ConfigFiles, GatewayConfig), CliError> {
    let Some(folder) = &args.state_dir else { return Err(failure) };
    let Some((main, loaded)) = load_saved_configuration(&context.world.disk(), folder, &context.environment) else {
        writeln!(terminal.err, "there is no earlier configuration in {}", folder.display())?;
        return Err(failure);
    };
    let path = args.config.clone().unwrap_or(main);
    let Some(gateway) = loaded.gateway else {
        loaded.problems.iter().try_for_each(|problem| write!(terminal.err, "{problem}"))?;
        writeln!(terminal.err, "the earlier configuration in {} cannot be served either", folder.display())?;
        return Err(failure);
    };
    write!(terminal.err, "{failure}")?;
    writeln!(
        terminal.err,
        "falling back to the last good configuration ({}) from {} until {} has no errors",
        gateway.revision,
        folder.display(),
        path.display()
    )?;
    Ok((context.files(&path), gateway))
}

/// Serves a gateway until a signal ends it. `files` are the files it was read from, for reloads.
pub(super) fn serve(
    gateway: GatewayConfig,
    files: Option<ConfigFiles>,
    given: StartOptions,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let runtime = runtime(gateway.node.workers)?;
    let terminal = &mut Terminal { out: terminal.out, err: &mut TimestampWriter(terminal.err) };
    let served = runtime.block_on(async {
        let mut signals = Signals::new()?;
        let running = start_with_options(context.world.clone(), gateway, given).await?;
        let source = files.as_ref().map(|files| files.path.display().to_string());
        let mut banner = StartupBanner::of(&running, source);
        running.admin_address().into_iter().for_each(|address| remove_old_tokens(address, context));
        let token_file =
            running.admin_address().zip(banner.token.as_deref()).map(|(address, token)| TokenFile::write(address, token, context));
        banner.token_place = token_file.as_ref().map(|written| match written {
            Ok(file) => format!("commands of this user find it in {}", file.path.display()),
            Err(why) => format!("commands need it in SHOAL_TOKEN: {why}"),
        });
        write!(terminal.err, "{banner}")?;
        let (leaving, by) = serve_until_shutdown(&running, files.as_ref(), &mut signals, terminal.err).await;
        leave(running, leaving, by, &mut signals, terminal.err).await
    });
    // A task that is stuck in a write to a blocked terminal must not keep the process alive.
    runtime.stop(LAST_TASKS);
    served
}

pub(super) fn runtime(workers: Option<usize>) -> Result<Workers, CliError> {
    Workers::start(workers).map_err(|error| setup_failed(&error))
}

fn setup_failed(error: &io::Error) -> CliError {
    CliError { exit: Exit::Failed, code: error::SIGNALS, message: format!("the process cannot be set up: {error}"), help: None }
}

/// The signals that a node handles.
pub(super) struct Signals {
    hangup: Signal,
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Signals are kept from now on, even if nothing waits for them yet.
    pub(super) fn new() -> Result<Self, CliError> {
        let listen = |kind| signal(kind).map_err(|error| setup_failed(&error));
        Ok(Self {
            hangup: listen(SignalKind::hangup())?,
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    pub(super) async fn leaving(&mut self) -> ShutdownMode {
        tokio::select! {
            _ = self.terminate.recv() => ShutdownMode::Graceful,
            _ = self.interrupt.recv() => ShutdownMode::Immediate,
        }
    }
}

/// What made a node leave.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaveTrigger {
    Signal,
    /// A request on the admin API. The process manager may still send a signal, which must not cut the drain short.
    Operator,
}

/// Handles reloads, and returns when the node has to leave.
async fn serve_until_shutdown(
    running: &RunningNode,
    files: Option<&ConfigFiles>,
    signals: &mut Signals,
    err: &mut (dyn Write + Send),
) -> (ShutdownMode, LeaveTrigger) {
    let Some(files) = files else {
        return tokio::select! {
            leaving = signals.leaving() => (leaving, LeaveTrigger::Signal),
            leaving = running.shutdown_requested() => (leaving, LeaveTrigger::Operator),
        };
    };
    // One pending reload covers all signals that arrive before it is done.
    let (ask, asked) = mpsc::channel(1);
    running.set_reload_sender(ask.clone());
    let path = files.path.display();
    let mut watch = pin!(files.watch(running, asked, |reloaded| {
        // If standard error is closed, the result is still in the metrics.
        let _ = report_reload(&reloaded, &path, &running.gateway().revision.0, err);
    }));
    loop {
        tokio::select! {
            () = &mut watch => unreachable!("files are watched for as long as the node runs"),
            _ = signals.hangup.recv() => {
                let _ = ask.try_send(ReloadRequest::default());
            }
            _ = signals.terminate.recv() => return (ShutdownMode::Graceful, LeaveTrigger::Signal),
            _ = signals.interrupt.recv() => return (ShutdownMode::Immediate, LeaveTrigger::Signal),
            leaving = running.shutdown_requested() => return (leaving, LeaveTrigger::Operator),
        }
    }
}

fn report_reload(reloaded: &ReloadOutcome, path: &impl fmt::Display, serving: &str, err: &mut (dyn Write + Send)) -> io::Result<()> {
    if let ReloadOutcome::Rejected { problems, .. } = reloaded {
        problems.iter().try_for_each(|problem| write!(err, "{problem}"))?;
    }
    writeln!(err, "{}", reloaded.summary(path, serving))
}

async fn leave(
    running: RunningNode,
    leaving: ShutdownMode,
    by: LeaveTrigger,
    signals: &mut Signals,
    err: &mut (dyn Write + Send),
) -> Result<Exit, CliError> {
    let gateway = running.gateway();
    let bound = gateway.node.drain_bound;
    let wait = match leaving {
        ShutdownMode::Graceful => gateway.node.drain_wait,
        ShutdownMode::Immediate => Duration::ZERO,
    };
    let _ = writeln!(err, "leaving: {}", running.drain_plan(wait, bound));
    let hurried = async {
        if by == LeaveTrigger::Operator {
            signals.leaving().await;
        }
        signals.leaving().await
    };
    tokio::select! {
        cut_off = running.drain(wait, bound) => {
            let _ = match cut_off {
                0 => writeln!(err, "left"),
                cut_off => writeln!(err, "left; {} had to be cut off", count(cut_off, "connection")),
            };
        }
        _ = hurried => {
            let _ = writeln!(err, "left at once");
        }
    }
    Ok(Exit::Ok)
}

/// What a node prints once all its listeners are bound.
pub(super) struct StartupBanner {
    source: Option<String>,
    revision: String,
    listeners: Vec<(String, String)>,
    admin: Option<String>,
    /// The name of the cluster, and the address for other nodes.
    cluster: Option<String>,
    /// The admin token, if it was created at the start.
    token: Option<String>,
    /// How commands get that token.
    token_place: Option<String>,
    serves: String,
}

impl StartupBanner {
    pub(super) fn of(running: &RunningNode, source: Option<String>) -> Self {
        let gateway = running.gateway();
        let mut listeners = Vec::new();
        for (name, address) in running.addresses() {
            let listener = gateway.listeners.iter().find(|listener| listener.name == name);
            let speaks = listener.map(|listener| listening(address, listener)).unwrap_or_default();
            listeners.push((name.to_string(), speaks));
        }
        let admin = running.admin_address().map(|address| url(address, gateway.admin.tls.is_some()));
        let made = gateway.admin.token.is_none().then(|| running.admin_token().reveal().to_string());
        let limits = gateway.routes.iter().map(|route| route.limits.len()).sum();
        let serves = [count(gateway.routes.len(), "route"), count(gateway.services.len(), "service"), count(limits, "limit")];
        Self {
            source,
            revision: gateway.revision.to_string(),
            listeners,
            token: made.filter(|_| admin.is_some()),
            token_place: None,
            admin,
            cluster: running.cluster().map(|(name, advertised, _)| format!("{name}, reached by other nodes at {advertised}")),
            serves: serves.join(", "),
        }
    }
}

impl fmt::Display for StartupBanner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = self.source.as_ref().map(|source| format!("{source} ")).unwrap_or_default();
        writeln!(f, "shoal {VERSION}  config {source}({})", self.revision)?;
        let names = self.listeners.iter().map(|(name, _)| name.chars().count());
        let width = names.chain(["admin".len(), "serves".len(), self.cluster.as_ref().map_or(0, |_| "cluster".len())]).max().unwrap_or(0);
        for (name, speaks) in &self.listeners {
            writeln!(f, "  {name:<width$}  {speaks}")?;
        }
        match &self.admin {
            Some(admin) => writeln!(f, "  {:<width$}  {admin}", "admin")?,
            None => writeln!(f, "  {:<width$}  off", "admin")?,
        }
        if let Some(token) = &self.token {
            writeln!(f, "  {:<width$}  token {token}, made for this run", "")?;
        }
        if let Some(place) = &self.token_place {
            writeln!(f, "  {:<width$}  {place}", "")?;
        }
        if let Some(cluster) = &self.cluster {
            writeln!(f, "  {:<width$}  {cluster}", "cluster")?;
        }
        writeln!(f, "  {:<width$}  {}", "serves", self.serves)
    }
}

fn url(address: SocketAddr, tls: bool) -> String {
    format!("{}://{address}", if tls { "https" } else { "http" })
}

/// The address of a listener and its protocols.
fn listening(address: SocketAddr, listener: &ListenerConfig) -> String {
    let mut speaks = vec![url(address, listener.tls.is_some())];
    speaks.extend(listener.http1.then(|| "h1".to_string()));
    speaks.extend(listener.http2.then(|| "h2".to_string()));
    if let Some(tls) = &listener.tls {
        speaks.push(match tls.version_min {
            TlsVersion::Tls12 => "tls 1.2+".to_string(),
            TlsVersion::Tls13 => "tls 1.3".to_string(),
        });
    }
    if !listener.proxy_protocol.is_empty() {
        speaks.push("proxy protocol".to_string());
    }
    let is_any_ipv4 = |other: &SocketAddr| other.is_ipv4() && other.ip().is_unspecified() && other.port() == address.port();
    if address.is_ipv6() && address.ip().is_unspecified() && !listener.bind.iter().any(is_any_ipv4) {
        speaks.push(format!("IPv6 only; add \"0.0.0.0:{}\" for IPv4", address.port()));
    }
    speaks.join("  ")
}

/// Like [`listening`], for all addresses of a listener in a configuration.
pub(super) fn listens(listener: &ListenerConfig) -> String {
    let all: Vec<_> = listener.bind.iter().map(|address| listening(*address, listener)).collect();
    all.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::config::{ConfigDiff, Revision};

    #[test]
    fn insecure_dev_prints_a_warning() {
        let table = [
            ("--insecure-dev", "[cluster]\nname = \"shop\"\nbind = \"127.0.0.1:7900\"\n", Some("any process")),
            ("--insecure-dev", "[cluster]\nname = \"shop\"\nbind = \"192.0.2.7:7900\"\n", Some("loopback")),
            ("--insecure-dev", "", Some("without [cluster]")),
            ("--config=x.toml", "[cluster]\nname = \"shop\"\nbind = \"127.0.0.1:7900\"\n", None),
        ];
        for (argument, text, expected) in table {
            #[derive(clap::Parser)]
            struct Command {
                #[command(flatten)]
                args: Args,
            }
            let args = <Command as clap::Parser>::try_parse_from(["run", argument]).expect("arguments that are understood").args;
            let text = format!(
                "[node]\nname = \"a\"\nregion = \"eu\"\nstate_dir = \"state\"\n[listen.main]\nbind = \"127.0.0.1:8080\"\n{text}[[route]]\nmatch = \"/\"\nrespond = {{ body = \"\" }}\n"
            );
            let gateway = ::config::load_text("x.toml".as_ref(), &text, &::config::OsSource::new([])).gateway.expect("a good file");
            let warning = insecure_dev_warning(&args, &gateway);
            assert!(warning.map_or(expected.is_none(), |said| expected.is_some_and(|part| said.contains(part))), "{text}: {warning:?}");
        }
    }

    #[test]
    fn the_banner_lists_all_listeners() {
        let mut banner = StartupBanner {
            source: Some("shop.toml".into()),
            revision: "a1f3c9".into(),
            listeners: vec![
                ("main".into(), "http://0.0.0.0:8080  h1  h2".into()),
                ("secure-one".into(), "https://[::]:8443  h2  tls 1.3".into()),
            ],
            admin: Some("http://127.0.0.1:9901".into()),
            cluster: None,
            token: Some("4fe1".into()),
            token_place: None,
            serves: "3 routes, 1 service, 0 limits".into(),
        };
        let expected = "\
shoal VERSION  config shop.toml (a1f3c9)
  main        http://0.0.0.0:8080  h1  h2
  secure-one  https://[::]:8443  h2  tls 1.3
  admin       http://127.0.0.1:9901
              token 4fe1, made for this run
  serves      3 routes, 1 service, 0 limits
";
        assert_eq!(banner.to_string(), expected.replace("VERSION", VERSION));
        banner = StartupBanner { source: None, listeners: Vec::new(), admin: None, cluster: None, token: None, ..banner };
        let expected = "shoal VERSION  config (a1f3c9)\n  admin   off\n  serves  3 routes, 1 service, 0 limits\n";
        assert_eq!(banner.to_string(), expected.replace("VERSION", VERSION));
    }

    #[test]
    fn a_reload_is_reported_in_one_line() {
        let line = |reloaded: &ReloadOutcome| {
            let mut err = Vec::new();
            report_reload(reloaded, &"shop.toml", "a1f3c9", &mut err).expect("a vector takes everything");
            String::from_utf8(err).expect("text")
        };
        let applied = ReloadOutcome::Applied { revision: Revision("b2".into()), diff: Box::default() };
        assert_eq!(line(&applied), "reloaded shop.toml (b2): nothing in the files has changed; certificates and secrets were read again\n");
        let applied = ReloadOutcome::Applied {
            revision: Revision("b2".into()),
            diff: Box::new(ConfigDiff { admin: true, later: vec!["[admin]"], ..ConfigDiff::default() }),
        };
        assert_eq!(line(&applied), "reloaded shop.toml (b2): admin; at the next start: [admin]\n");
        let kept = Some("[admin]: the certificate has expired".to_string());
        let applied =
            ReloadOutcome::Applied { revision: Revision("b2".into()), diff: Box::new(ConfigDiff { kept, ..ConfigDiff::default() }) };
        let expected =
            "nothing in the files has changed; certificates and secrets were read again; as it was: [admin]: the certificate has expired";
        assert_eq!(line(&applied), format!("reloaded shop.toml (b2): {expected}\n"));
        let error = Some("[listen.main]: 127.0.0.1:1 is taken".to_string());
        let rejected = ReloadOutcome::Rejected { problems: Vec::new(), error };
        assert_eq!(line(&rejected), "not reloaded: [listen.main]: 127.0.0.1:1 is taken; still serving revision a1f3c9\n");
        let rejected = ReloadOutcome::Rejected { problems: Vec::new(), error: None };
        assert_eq!(line(&rejected), "not reloaded: 0 errors, 0 warnings; still serving revision a1f3c9\n");
    }
}
