//! `shoal demo`: a cluster of three nodes in two regions, with services and some traffic, all in this process. It prints commands to try.
//!
//! It writes no files and connects only to this machine. If a port is taken, it uses another one.

mod buttons;
mod control;
mod network;
mod nodes;
mod services;
mod spike;
mod traffic;

use super::{
    CliContext, CliError, Exit, Terminal,
    admin_client::{CertificateTrust, HostAddress, send_request},
    error,
    version::VERSION,
};
use crate::cli::{serve::runtime, signals::Signals};
use cluster::World;
use control::DemoCommand;
use http::{
    HeaderValue, Request,
    header::{AUTHORIZATION, CONTENT_TYPE},
};
use http_body_util::Full;
use nodes::DemoCluster;
use serde_json::Value;
use services::DemoService;
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use traffic::StatusCounts;

const TEXT: &str = include_str!("demo/demo.toml");

/// How long the creation of the demo's client may take.
const START_MAX: Duration = Duration::from_secs(5);

/// How long requests in flight may take when the demo ends. Its event streams would never end by themselves.
const LAST_REQUESTS: Duration = Duration::from_millis(500);

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    wish: Option<DemoCommand>,
    /// Requests per second that the demo sends itself.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rate: u32,
    /// Send no requests.
    #[arg(long, conflicts_with = "rate")]
    no_traffic: bool,
    /// End after this time.
    #[arg(long = "for", value_name = "DURATION", value_parser = super::duration)]
    lasts: Option<Duration>,
}

pub(super) fn demo(args: &Args, context: &CliContext, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let runtime = runtime(None)?;
    if let Some(wish) = &args.wish {
        return runtime.block_on(control::send_command(wish, context, terminal));
    }
    let shown = runtime.block_on(async {
        let mut signals = Signals::new()?;
        let world = &context.world;
        let mut nodes = start_cluster(world).await?;
        let mut control = control::listen(&**world).await.map_err(|error| no_port(&error))?;
        let secret = create_client(&**world, &nodes).await?;
        let link = console_link(&**world, &nodes).await?;
        let keys = create_keys(&**world, &nodes).await?;
        let guide = DemoGuide::of(&nodes, link, secret, control.address().port(), args, &context.program);
        guide.write(terminal.out)?;

        let tally = Arc::new(StatusCounts::default());
        let rate = if args.no_traffic { 0 } else { args.rate };
        let shares = (0_u32..).zip(&nodes.nodes).map(|(at, node)| (node.gateway, (rate + at) / nodes.nodes.len() as u32));
        let flows: Vec<_> = shares
            .filter(|(_, rate)| *rate > 0)
            .map(|(gateway, rate)| {
                tokio::spawn(traffic::send_requests(world.clone(), gateway, rate, tally.clone(), traffic::mixed_request))
            })
            .collect();
        let versioned =
            traffic::send_requests(world.clone(), nodes.nodes[0].gateway, rate.div_ceil(10), tally.clone(), move |chance, host| {
                traffic::versioned_request(&keys, chance, host)
            });
        let versioned = async { if rate == 0 { std::future::pending().await } else { versioned.await } };
        tokio::select! {
            () = versioned => {}
            _ = signals.leaving() => {}
            () = sleep_or_forever(args.lasts) => {}
            () = control::run_commands(world, &mut control, &mut nodes) => {}
        }
        flows.iter().for_each(tokio::task::JoinHandle::abort);
        tokio::select! {
            () = nodes.end() => {}
            _ = signals.leaving() => {}
        }
        writeln!(terminal.out, "{}", summary(&tally))?;
        Ok(Exit::Ok)
    });
    // The services end with the runtime.
    runtime.stop(LAST_REQUESTS);
    shown
}

async fn sleep_or_forever(duration: Option<Duration>) {
    match duration {
        Some(duration) => tokio::time::sleep(duration).await,
        None => std::future::pending().await,
    }
}

fn summary(tally: &StatusCounts) -> String {
    let classes = (2..=5).map(|class| (class, tally.of(class))).filter(|(_, number)| *number > 0);
    let classes: Vec<_> = classes.map(|(class, number)| format!("{number} × {class}xx")).collect();
    match &*classes.join(", ") {
        "" => "ended; nothing was stored".to_string(),
        classes => format!("ended; requests of the demo: {classes}; nothing was stored"),
    }
}

/// Starts the services and the nodes.
async fn start_cluster(world: &Arc<dyn World>) -> Result<DemoCluster, CliError> {
    let mut text = TEXT.to_string();
    for sample in DemoService::ALL {
        let address = sample.start(&**world).await.map_err(|error| no_port(&error))?;
        text = text.replace(&sample.placeholder(), &address.to_string());
    }
    Ok(DemoCluster::start(world, text).await?)
}

/// Creates a client that can get tokens, and returns its secret.
async fn create_client(world: &dyn World, nodes: &DemoCluster) -> Result<String, CliError> {
    create(world, nodes, "/v1/clients/demo/secret", "{}", "key").await
}

/// A link with which a browser signs in to the page of the first node.
async fn console_link(world: &dyn World, nodes: &DemoCluster) -> Result<String, CliError> {
    let path = create(world, nodes, "/v1/session/codes", r#"{"valid_for_s": 86400}"#, "path").await?;
    Ok(format!("http://{}{path}", nodes.nodes[0].admin))
}

/// Creates an API key for each client of the API with versions, and returns it with the version that the client calls.
async fn create_keys(world: &dyn World, nodes: &DemoCluster) -> Result<Vec<(&'static str, HeaderValue)>, CliError> {
    let mut keys = Vec::new();
    for (version, client) in [("v1", r#"{"client": "till"}"#), ("v2", r#"{"client": "web-shop"}"#)] {
        let key = create(world, nodes, "/v1/apikeys", client, "key").await?;
        keys.push((version, HeaderValue::try_from(key).expect("a key is a header value")));
    }
    Ok(keys)
}

/// Sends a request to the admin API of the first node, and returns one member of the response.
async fn create(world: &dyn World, nodes: &DemoCluster, path: &str, body: &'static str, member: &str) -> Result<String, CliError> {
    let admin = nodes.nodes[0].admin;
    let address = HostAddress { tls: false, host: admin.ip().to_string(), port: admin.port() };
    let request = Request::post(path)
        .header(AUTHORIZATION, format!("Bearer {}", nodes.token))
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(body.into()))
        .expect("a token is a header value");
    let response = send_request(world, &address, CertificateTrust::Authorities(None), request, START_MAX).await?;
    let made: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    made[member].as_str().map(String::from).ok_or_else(|| CliError {
        exit: Exit::Failed,
        code: error::UNREACHABLE,
        message: format!("{path} created nothing: {}", made["detail"].as_str().unwrap_or(response.status.as_str())),
        help: None,
    })
}

fn no_port(error: &io::Error) -> CliError {
    let message = format!("the services of the demo cannot listen on 127.0.0.1: {error}");
    CliError { exit: Exit::Failed, code: error::BIND, message, help: None }
}

/// What the demo prints at its start: the nodes, and commands to try.
struct DemoGuide {
    /// Name, gateway and admin of each node.
    nodes: Vec<(&'static str, SocketAddr, SocketAddr)>,
    token: String,
    /// The link to the page for browsers.
    link: String,
    /// The secret of the client `demo`.
    secret: String,
    control: u16,
    traffic: String,
    program: String,
}

/// Commands are padded to this width, so that their comments are aligned.
const COMMAND: usize = 68;

/// One command and its expected result.
struct DemoRequest {
    topic: &'static str,
    path: &'static str,
    headers: &'static [(&'static str, &'static str)],
    status: u16,
    note: &'static str,
}

const fn demo_request(topic: &'static str, path: &'static str, status: u16, note: &'static str) -> DemoRequest {
    DemoRequest { topic, path, headers: &[], status, note }
}

const DEMO_REQUESTS: &[DemoRequest] = &[
    demo_request("route", "/v1/catalog/3", 200, "two endpoints share the work"),
    demo_request("", "/old/3", 308, "to /v1/catalog/3"),
    demo_request("", "/", 200, "from the gateway itself"),
    demo_request("", "/internal/user/7", 403, "only from 10.0.0.0/8"),
    demo_request("", "/v1/nothing", 404, "a problem document, as for everything that the gateway refuses"),
    DemoRequest {
        topic: "rewrite",
        path: "/api/users/7?page=2",
        headers: &[("x-debug", "1")],
        status: 200,
        note: "the request as the service got it",
    },
];

impl DemoGuide {
    fn of(nodes: &DemoCluster, link: String, secret: String, control: u16, args: &Args, program: &str) -> Self {
        let traffic = if args.no_traffic { "no traffic".to_string() } else { format!("{} requests/s of traffic", args.rate) };
        let nodes_shown = nodes.nodes.iter().map(|node| (node.name, node.gateway, node.admin)).collect();
        Self { nodes: nodes_shown, token: nodes.token.clone(), link, secret, control, traffic, program: program.to_string() }
    }

    fn write(&self, out: &mut (dyn io::Write + Send)) -> io::Result<()> {
        let Self { nodes, token, link, control, traffic, program, .. } = self;
        writeln!(
            out,
            "shoal {VERSION} demo · {} nodes in 2 regions, 80 ms apart · {traffic} · nothing is stored, ctrl-c ends it",
            nodes.len()
        )?;
        writeln!(out, "open     {link}\n")?;
        for (name, gateway, admin) in nodes {
            writeln!(out, "  {name:<6} http://{gateway}  admin {admin}")?;
        }
        writeln!(out)?;
        for (topic, command, note) in self.commands() {
            writeln!(out, "{topic:<9}{command:<COMMAND$}  # {note}")?;
        }
        let at = if *control == control::CONTROL.port() { String::new() } else { format!(" --at 127.0.0.1:{control}") };
        let mut breaks = ["flood", "spike", "partition", "kill us-1", "heal"].map(|wish| format!("{program} demo {wish}{at}")).into_iter();
        writeln!(out, "\n{:<9}{}", "break", breaks.next().unwrap_or_default())?;
        for command in breaks {
            writeln!(out, "{:<9}{command}", "")?;
        }
        let (_, gateway, admin) = nodes[0];
        writeln!(out, "\n{:<9}export SHOAL_TOKEN={token} SHOAL_ADMIN={admin}", "look")?;
        for command in [
            "members --views".to_string(),
            "limits status search 127.0.0.1".to_string(),
            format!("explain GET http://{gateway}/v1/catalog/3"),
            "upstreams".to_string(),
            "versions stock".to_string(),
            "actors tree".to_string(),
        ] {
            writeln!(out, "{:<9}{program} {command}", "")?;
        }
        Ok(())
    }

    /// Topic, command and expected result.
    fn commands(&self) -> Vec<(&'static str, String, String)> {
        let at = format!("http://{}", self.nodes[0].1);
        let mut commands: Vec<_> = DEMO_REQUESTS
            .iter()
            .map(|attempt| {
                let headers: String = attempt.headers.iter().map(|(name, value)| format!(" -H '{name}: {value}'")).collect();
                (attempt.topic, format!("curl -i{headers} '{at}{}'", attempt.path), format!("{}: {}", attempt.status, attempt.note))
            })
            .collect();
        commands.push((
            "split",
            format!("for user in 1 2 3 4 5 6 7 8; do curl -s -H \"x-user: $user\" {at}/v1/orders; done"),
            "200: v1 for three of four users; each user always gets the same version".to_string(),
        ));
        commands.push((
            "limit",
            {
                let nodes: Vec<String> = self.nodes.iter().map(|(_, gateway, _)| gateway.port().to_string()).collect();
                let ask = "curl -s -o /dev/null -w '%{http_code} ' http://127.0.0.1:$p/v1/search";
                format!("for i in 1 2 3 4 5 6 7; do for p in {}; do {ask}; done; done; echo", nodes.join(" "))
            },
            "200 until the limit of the whole cluster is used up, and a few more until the other region knows of them; then 429"
                .to_string(),
        ));
        commands.push(("stream", format!("curl -N {at}/v1/ticks"), "200: one event per second, streamed".to_string()));
        let get = format!("curl -s -u demo:{} -d grant_type=client_credentials {at}/auth", self.secret);
        commands.push(("token", format!("token=$({get} | cut -d '\"' -f 4)"), "a token of this cluster, for 15 minutes".to_string()));
        commands.push((
            "",
            format!("curl -i -H \"authorization: Bearer $token\" {at}/v1/account"),
            "200 at every node: the service gets the client's name; 401 without the token".to_string(),
        ));
        commands
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cli::admin_client::{CertificateTrust, HostAddress, send_request},
        world::RealWorld,
    };
    use ::config::{OsSource, load_text};
    use bytes::Bytes;
    use http::Request;
    use http_body_util::Full;
    use std::path::Path;

    #[test]
    fn the_configuration_has_no_problems_but_the_missing_state_dir() {
        let mut text = TEXT.to_string();
        for (index, sample) in DemoService::ALL.into_iter().enumerate() {
            assert!(text.contains(&sample.placeholder()), "{sample:?}");
            text = text.replace(&sample.placeholder(), &format!("127.0.0.1:{}", 9_000 + index));
        }
        let text = nodes::node_config(&text, &nodes::DemoNode::unbound(), "\"127.0.0.1:6\"");
        let source = OsSource::new([("DEMO_TOKEN".to_string(), "0123456789abcdef0123456789abcdef".to_string())]);
        let loaded = load_text(Path::new("demo.toml"), &text, &source);
        let said: Vec<&str> = loaded.problems.iter().map(|problem| problem.code).collect();
        assert_eq!(said, ["W4009"], "{}", loaded.problems.iter().map(ToString::to_string).collect::<String>());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_command_has_the_printed_status_at_every_node() {
        let world: Arc<dyn World> = Arc::new(RealWorld::new());
        let nodes = start_cluster(&world).await.unwrap_or_else(|failure| panic!("{failure}"));
        for node in &nodes.nodes {
            let address = HostAddress { tls: false, host: node.gateway.ip().to_string(), port: node.gateway.port() };
            for attempt in DEMO_REQUESTS {
                let mut request = Request::get(attempt.path);
                for (name, value) in attempt.headers {
                    request = request.header(*name, *value);
                }
                let request = request.body(Full::new(Bytes::new())).expect("a request");
                let answer = send_request(&*world, &address, CertificateTrust::Authorities(None), request, Duration::from_secs(5)).await;
                let answer = answer.unwrap_or_else(|failure| panic!("{}: {failure}", attempt.path));
                assert_eq!(answer.status.as_u16(), attempt.status, "{}: {:?}", attempt.path, answer.body);
                if attempt.topic == "rewrite" {
                    let got = String::from_utf8_lossy(&answer.body).into_owned();
                    assert!(got.starts_with("GET /internal/user/7?page=2&source=gateway "), "{got}");
                    assert!(got.contains("x-seen-by: shoal demo") && !got.contains("x-debug"), "{got}");
                }
            }
        }
        nodes.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_demo_ends_completely_without_a_drain() {
        let world: Arc<dyn World> = Arc::new(RealWorld::new());
        let nodes = start_cluster(&world).await.unwrap_or_else(|failure| panic!("{failure}"));
        let addresses: Vec<SocketAddr> = nodes.nodes.iter().map(|node| node.gateway).collect();
        let mut ending = Box::pin(nodes.end());
        assert!(futures_util::FutureExt::now_or_never(&mut ending).is_none(), "there is something to wait for");
        drop(ending);
        let closed = async {
            for address in addresses {
                while world.connect(address).await.is_ok() {}
            }
        };
        tokio::time::timeout(Duration::from_secs(10), closed).await.expect("the listener is closed");
    }

    #[test]
    fn a_demo_ends_by_itself_and_says_what_happened() {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let world: Arc<dyn World> = Arc::new(RealWorld::new());
        let context = CliContext { world, environment: Arc::default(), program: "shoal".into() };
        let args = Args { wish: None, rate: 100, no_traffic: false, lasts: Some(Duration::from_millis(300)) };
        let exit = demo(&args, &context, &mut Terminal { out: &mut out, err: &mut err }).unwrap_or_else(|failure| panic!("{failure}"));
        let text = String::from_utf8(out).expect("text");
        assert_eq!((exit, err.len()), (Exit::Ok, 0));
        let last = text.lines().last().expect("a last line");
        assert!(last.starts_with("ended; requests of the demo: ") && last.contains(" × 2xx"), "{text}");
    }
}
