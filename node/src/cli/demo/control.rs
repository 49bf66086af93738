//! Commands for a running demo, such as partitioning its regions. The demo reads a one-line command
//! on a loopback port, and replies with a JSON object.
//!
//! There is no token: any process on this machine may send commands. Web pages cannot, because the
//! first line of an HTTP request is not a valid command.

use super::{
    nodes::{DemoCluster, DemoNode, REGIONS},
    spike::{SPIKE, SPIKE_FOR, send_spike},
    traffic,
};
use crate::cli::{CliContext, CliError, Exit, OutputFormat, Terminal, error};
use cluster::{BoxStream, Listener, World};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{
    future::poll_fn,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    task::JoinHandle,
    time::timeout,
};

/// The address on which a running demo listens for commands, unless the port is taken.
pub(super) const CONTROL: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 9900);

const LINE_MAX: u64 = 128;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Requests per second that a flood sends to each node, and how long it lasts.
const FLOOD: u32 = 60;
const FLOOD_FOR: Duration = Duration::from_secs(60);

#[derive(clap::Subcommand, Debug, Clone, PartialEq)]
pub(crate) enum DemoCommand {
    /// Create a network partition between the two regions.
    Partition(ControlArgs),
    /// Kill a node.
    Kill {
        /// The node to kill: `eu-1`, `eu-2` or `us-1`.
        node: String,
        #[command(flatten)]
        args: ControlArgs,
    },
    /// Flood all nodes with requests far above the rate limit for one minute.
    Flood(ControlArgs),
    /// Overload a service with three times its capacity for one minute.
    Spike(ControlArgs),
    /// Guess API keys on each node in turn until the caller is banned.
    Guess(ControlArgs),
    /// Stop the traffic spike.
    Calm(ControlArgs),
    /// Undo all of the above, except the ban.
    Heal(ControlArgs),
}

#[derive(clap::Args, Debug, Clone, PartialEq)]
pub(crate) struct ControlArgs {
    /// The demo's control address, as printed at startup.
    #[arg(long, value_name = "ADDR", default_value_t = CONTROL)]
    at: SocketAddr,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

impl DemoCommand {
    fn line(&self) -> (String, &ControlArgs) {
        match self {
            Self::Partition(args) => ("partition".into(), args),
            Self::Kill { node, args } => (format!("kill {node}"), args),
            Self::Flood(args) => ("flood".into(), args),
            Self::Spike(args) => ("spike".into(), args),
            Self::Guess(args) => ("guess".into(), args),
            Self::Calm(args) => ("calm".into(), args),
            Self::Heal(args) => ("heal".into(), args),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct DemoReply {
    /// Whether the command was carried out.
    done: bool,
    text: String,
}

/// Sends a command to a running demo and prints its reply.
pub(super) async fn send_command(
    demo_command: &DemoCommand,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let (line, &ControlArgs { at, output }) = demo_command.line();
    let said = timeout(TIMEOUT, async {
        let mut stream = context.world.connect(at).await?;
        stream.write_all(format!("{line}\n").as_bytes()).await?;
        let mut said = String::new();
        stream.take(1 << 16).read_to_string(&mut said).await?;
        serde_json::from_str::<DemoReply>(&said).map_err(io::Error::from)
    });

    let DemoReply { done, text } = said
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(|error| CliError {
            exit: Exit::Unreachable,
            code: error::UNREACHABLE,
            message: format!("cannot reach a demo at {at}: {error}"),
            help: Some(
                "start a demo with `shoal demo`, and use the control address that it prints".into(),
            ),
        })?;

    match output {
        OutputFormat::Json => writeln!(
            terminal.out,
            "{:#}",
            json!({ "done": done, "text": text.trim_end() })
        )?,
        OutputFormat::Text => write!(terminal.out, "{text}")?,
    }

    Ok(if done { Exit::Ok } else { Exit::Failed })
}

/// Opens the demo's listener for commands at `CONTROL`, or on any free loopback port if that
/// address is taken.
pub(super) async fn listen(world: &dyn World) -> io::Result<Box<dyn Listener>> {
    match world.listen(CONTROL).await {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            world.listen((Ipv4Addr::LOCALHOST, 0).into()).await
        }
        listened => listened,
    }
}

/// Runs the demo's commands, from its control port and from the web console's buttons, one after
/// the other. It never returns.
pub(super) async fn run_commands(
    world: &Arc<dyn World>,
    listener: &mut Box<dyn Listener>,
    nodes: &mut DemoCluster,
) {
    let mut load = ExtraLoad::default();
    let buttons = nodes.buttons.clone();
    loop {
        let accepted = tokio::select! {
            accepted = poll_fn(|cx| listener.poll_accept(cx)) => accepted,
            command = buttons.pressed() => {
                run_command(world, command, nodes, &mut load).await;
                continue;
            }
        };

        let Ok((stream, _)) = accepted else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };

        // A caller that sends nothing must not block the others for long. One that has closed its
        // connection gets no reply.
        let _ = timeout(TIMEOUT, answer(world, stream, nodes, &mut load)).await;
    }
}

#[derive(Default)]
struct ExtraLoad {
    flood: LoadTasks,
    spike: LoadTasks,
}

/// The tasks that generate the load of a demo's flood or spike. They stop when this is dropped.
#[derive(Default)]
struct LoadTasks(Vec<JoinHandle<()>>);

impl LoadTasks {
    /// Aborts the tasks that generate the demo's extra load. Returns whether any was still running.
    fn end(&mut self) -> bool {
        self.0.drain(..).fold(false, |ended, task| {
            let running = !task.is_finished();
            task.abort();
            ended || running
        })
    }
}

impl Drop for LoadTasks {
    fn drop(&mut self) {
        self.end();
    }
}

async fn answer(
    world: &Arc<dyn World>,
    stream: BoxStream,
    nodes: &mut DemoCluster,
    load: &mut ExtraLoad,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    (&mut stream).take(LINE_MAX).read_line(&mut line).await?;
    let reply = run_command(world, line.trim(), nodes, load).await;
    let body = serde_json::to_vec(&reply)?;
    stream.write_all(&body).await?;
    stream.shutdown().await
}

async fn run_command(
    world: &Arc<dyn World>,
    order: &str,
    nodes: &mut DemoCluster,
    load: &mut ExtraLoad,
) -> DemoReply {
    let text: String = match order.split_once(' ').unwrap_or((order, "")) {
        ("partition", _) if nodes.network.set_connected(false) => {
            "eu and us are now partitioned; both regions keep serving\nthe nodes will detect the \
             partition within seconds\n"
                .into()
        }
        ("partition", _) => "eu and us are already partitioned\n".into(),
        ("kill", name) if nodes.kill(name).await => {
            format!("killed {name}; run `shoal demo heal` to restart it\n")
        }
        ("kill", name) => {
            return DemoReply {
                done: false,
                text: format!(
                    "node `{name}` is not running; the demo's nodes are eu-1, eu-2 and us-1\n"
                ),
            };
        }
        ("flood", _) => {
            load.flood.end();
            let flood = |node: &DemoNode| {
                let (responses, running) = nodes.buttons.begin_flood(node.region);
                let flow = traffic::send_requests(
                    world.clone(),
                    node.gateway,
                    FLOOD,
                    responses,
                    traffic::search_request,
                );
                tokio::spawn(async move {
                    let _running = running;
                    drop(timeout(FLOOD_FOR, flow).await);
                })
            };

            load.flood.0 = nodes.nodes.iter().map(flood).collect();
            format!(
                "sending {} requests/s to /v1/search on each node for {}s; the cluster-wide limit \
                 is 10/s\n",
                FLOOD,
                FLOOD_FOR.as_secs()
            )
        }
        ("spike", _) => {
            load.spike.end();

            // Each region decides about overload for itself.
            let gateways = nodes
                .nodes
                .iter()
                .filter(|node| node.region == REGIONS[0])
                .map(|node| node.gateway)
                .collect();

            let (responses, running) = nodes.buttons.begin_spike();
            let spike = send_spike(world.clone(), gateways, responses);
            load.spike.0.push(tokio::spawn(async move {
                let _running = running;
                drop(timeout(SPIKE_FOR, spike).await);
            }));

            format!(
                "sending {SPIKE} requests/s to /v1/shop in eu for {}s; the service can handle a \
                 third of that\n",
                SPIKE_FOR.as_secs()
            )
        }
        ("guess", _) => traffic::guess_keys(&**world, &nodes.nodes).await,
        ("calm", _) if load.spike.end() => "spike stopped\n".into(),
        ("calm", _) => "no spike is running\n".into(),
        ("heal", _) => {
            let flooded = load.flood.end();
            let spiked = load.spike.end();
            let opened = nodes.network.set_connected(true);
            match nodes.restart_killed().await {
                Err(error) => {
                    return DemoReply {
                        done: false,
                        text: format!("cannot restart the killed nodes: {error}\n"),
                    };
                }
                Ok(back) => {
                    let connected = opened.then(|| "eu and us are connected again".to_string());
                    let back = back.iter().map(|name| format!("{name} is running again"));
                    let flooded = flooded.then(|| "flood stopped".to_string());
                    let spiked = spiked.then(|| "spike stopped".to_string());
                    let done: Vec<String> = connected
                        .into_iter()
                        .chain(flooded)
                        .chain(spiked)
                        .chain(back)
                        .collect();

                    if done.is_empty() {
                        "nothing to heal\n".into()
                    } else {
                        format!("{}\n", done.join("\n"))
                    }
                }
            }
        }
        _ => {
            return DemoReply {
                done: false,
                text: "unknown command; use partition, kill NAME, flood, spike, calm, \
                       guess or heal\n"
                    .into(),
            };
        }
    };

    DemoReply { done: true, text }
}
