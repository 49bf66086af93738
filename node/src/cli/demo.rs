//! `shoal demo`: a cluster of three nodes in two regions, with services and some traffic, all in
//! this process. It prints commands to try.
//!
//! It writes only to a temporary folder and to the token files of its nodes, and connects only to
//! this machine. If a port is taken, it uses another one.

mod buttons;
mod control;
mod directory;
mod guide;
mod network;
mod nodes;
mod services;
mod spike;
mod traffic;

use super::{
    CliContext, CliError, Exit, Terminal,
    admin_client::{CertificateTrust, HostAddress, send_request},
    error,
    local_node::TokenFile,
};
use crate::cli::signals::{Signals, setup_failed};
use api::{
    ErrorReply,
    console::{CODE_SECONDS_MAX, ConsoleCode, ConsoleCodeRequest},
};
use cluster::World;
use control::DemoCommand;
use directory::DemoDirectory;
use guide::{DemoGuide, GUIDE_FILE, LOG_FILE};
use http::{
    HeaderValue, Method, Request,
    header::{AUTHORIZATION, CONTENT_TYPE},
};
use http_body_util::Full;
use nodes::DemoCluster;
use real_world::{log_output, threads::Threads};
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::json;
use services::DemoService;
use std::{io, sync::Arc, time::Duration};
use traffic::StatusCounts;

/// The documents that the demo starts with. The addresses of the services are filled in.
const MAIN: &str = include_str!("demo/demo.toml");
const ORDERS: &str = include_str!("demo/orders.toml");

/// A changed `orders` document, which the user can try to apply.
const ORDERS_CHANGE: &str = include_str!("demo/orders_change.toml");

/// The names of the files from which `shoal apply` reads the demo's documents.
const MAIN_FILE: &str = "shoal.toml";
const ORDERS_FILE: &str = "orders.toml";

/// The timeout for each admin API request that the demo sends while it starts.
const START_MAX: Duration = Duration::from_secs(20);

/// How long requests in flight may take when the demo ends. Its event streams would never end by
/// themselves.
const LAST_REQUESTS: Duration = Duration::from_millis(500);

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    demo_command: Option<DemoCommand>,
    /// Rate of generated traffic, in requests per second.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rate: u32,
    /// Do not generate traffic.
    #[arg(long, conflicts_with = "rate")]
    no_traffic: bool,
    /// Exit after this duration.
    #[arg(long = "for", value_name = "DURATION", value_parser = super::duration)]
    lasts: Option<Duration>,
}

pub(super) fn demo(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let runtime = Threads::shared().map_err(|error| setup_failed(&error))?;
    if let Some(demo_command) = &args.demo_command {
        return runtime.block_on(control::send_command(demo_command, context, terminal));
    }

    let directory = DemoDirectory::create(context)?;
    log_output::redirect(directory.create_file(LOG_FILE)?);
    let shown = runtime.block_on(async {
        let mut signals = Signals::new()?;
        let world = &context.world;
        let mut nodes = start_cluster(world, &directory).await?;
        let mut control = control::listen(&**world)
            .await
            .map_err(|error| no_port(&error))?;
        let secret = create_client(&**world, &nodes).await?;
        let link = console_link(&**world, &nodes).await?;
        let keys = create_keys(&**world, &nodes).await?;

        // As a node does, so that commands need no variable. The files last as long as the demo.
        let token_files: Result<Vec<_>, _> = nodes
            .nodes
            .iter()
            .map(|node| TokenFile::write(node.admin, &nodes.token, context))
            .collect();

        let rate = if args.no_traffic { 0 } else { args.rate };
        let guide = DemoGuide {
            nodes: &nodes.nodes,
            directory: &directory,
            program: &context.program,
            control: control.address(),
            rate,
            link: &link,
            client_secret: &secret,
            token: &nodes.token,
            has_token_file: token_files.is_ok(),
        };
        directory.write(&**world, GUIDE_FILE, &guide.rest())?;
        write!(terminal.out, "{}", guide.first_screen())?;

        let tally = Arc::new(StatusCounts::default());
        let shares = (0_u32..)
            .zip(&nodes.nodes)
            .map(|(at, node)| (node.gateway, (rate + at) / nodes.nodes.len() as u32));
        let flows: Vec<_> = shares
            .filter(|(_, rate)| *rate > 0)
            .map(|(gateway, rate)| {
                tokio::spawn(traffic::send_requests(
                    world.clone(),
                    gateway,
                    rate,
                    tally.clone(),
                    traffic::mixed_request,
                ))
            })
            .collect();

        let versioned = traffic::send_requests(
            world.clone(),
            nodes.nodes[0].gateway,
            rate.div_ceil(10),
            tally.clone(),
            move |random_bits, host| traffic::versioned_request(&keys, random_bits, host),
        );

        let versioned = async {
            if rate == 0 {
                std::future::pending().await
            } else {
                versioned.await
            }
        };

        tokio::select! {
            () = versioned => {}
            _ = signals.leaving() => {}
            () = sleep_or_forever(args.lasts) => {}
            () = control::run_commands(world, &mut control, &mut nodes) => {}
        }

        for flow in &flows {
            flow.abort();
        }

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
    let classes = (2..=5)
        .map(|class| (class, tally.get(class)))
        .filter(|(_, number)| *number > 0);
    let classes: Vec<_> = classes
        .map(|(class, number)| format!("{number} × {class}xx"))
        .collect();
    match &*classes.join(", ") {
        "" => "demo stopped; no data was kept".to_string(),
        classes => {
            format!("demo stopped; responses to generated traffic: {classes}; no data was kept")
        }
    }
}

/// Starts the services and the nodes, applies the documents, and writes the files to try.
async fn start_cluster(
    world: &Arc<dyn World>,
    directory: &DemoDirectory,
) -> Result<DemoCluster, CliError> {
    let mut texts = [MAIN, ORDERS, ORDERS_CHANGE].map(String::from);
    for sample in DemoService::ALL {
        let address = sample
            .start(&**world)
            .await
            .map_err(|error| no_port(&error))?;
        texts = texts.map(|text| text.replace(&sample.placeholder(), &address.to_string()));
    }

    let [main, orders, change] = texts;
    directory.write(&**world, MAIN_FILE, &main)?;
    directory.write(&**world, ORDERS_FILE, &change)?;
    let mut nodes = DemoCluster::start_first(world, directory.path()).await?;

    // While the first node is alone, a change waits for no answer from the other region.
    for (name, file, text) in [
        (::config::MAIN_DOCUMENT, MAIN_FILE, main),
        ("orders", ORDERS_FILE, orders),
    ] {
        let path = format!("/v1/documents/{name}?now=true&message=start+of+the+demo");
        ask_admin::<IgnoredAny>(
            &**world,
            &nodes,
            (Method::PUT, &path),
            json!({ "main": file, "files": { file: text } }).to_string(),
        )
        .await?;
    }

    nodes.start_others().await?;
    nodes.until_alike().await;

    Ok(nodes)
}

/// Creates the API client `demo`, and returns its client secret, which can be exchanged for tokens.
async fn create_client(world: &dyn World, nodes: &DemoCluster) -> Result<String, CliError> {
    create_key(world, nodes, "/v1/clients/demo/secret", "{}").await
}

/// Returns a link with which a browser signs in to the console of the first node.
async fn console_link(world: &dyn World, nodes: &DemoCluster) -> Result<String, CliError> {
    let request = json!(ConsoleCodeRequest {
        valid_for_s: Some(CODE_SECONDS_MAX)
    });
    let code: ConsoleCode = ask_admin(
        world,
        nodes,
        (Method::POST, "/v1/session/codes"),
        request.to_string(),
    )
    .await?;
    Ok(format!("http://{}{}", nodes.nodes[0].admin, code.path))
}

/// Creates an API key for each of the two clients of the demo's versioned API. Returns each key
/// with the version that its client calls.
async fn create_keys(
    world: &dyn World,
    nodes: &DemoCluster,
) -> Result<Vec<(&'static str, HeaderValue)>, CliError> {
    let mut keys = Vec::new();
    for (version, client) in [
        ("v1", r#"{"client": "till"}"#),
        ("v2", r#"{"client": "web-shop"}"#),
    ] {
        let key = create_key(world, nodes, "/v1/apikeys", client).await?;
        keys.push((
            version,
            HeaderValue::try_from(key).expect("a key is a header value"),
        ));
    }

    Ok(keys)
}

/// Creates an API key or the secret of a client at the first node.
async fn create_key(
    world: &dyn World,
    nodes: &DemoCluster,
    path: &str,
    body: &str,
) -> Result<String, CliError> {
    #[derive(Deserialize)]
    struct CreatedKey {
        key: String,
    }

    let created: CreatedKey = ask_admin(world, nodes, (Method::POST, path), body.into()).await?;
    Ok(created.key)
}

/// Sends a request to the admin API of the first node.
async fn ask_admin<T: DeserializeOwned>(
    world: &dyn World,
    nodes: &DemoCluster,
    (method, path): (Method, &str),
    body: String,
) -> Result<T, CliError> {
    let admin = nodes.nodes[0].admin;
    let address = HostAddress {
        tls: false,
        host: admin.ip().to_string(),
        port: admin.port(),
    };

    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(AUTHORIZATION, format!("Bearer {}", nodes.token))
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(body.into()))
        .expect("a token is a header value");

    let response = send_request(
        world,
        &address,
        CertificateTrust::Authorities(None),
        request,
        START_MAX,
    )
    .await?;

    if !response.status.is_success() {
        let error: ErrorReply = serde_json::from_slice(&response.body).unwrap_or_default();
        return Err(created_nothing(
            path,
            error.detail.as_deref().unwrap_or(response.status.as_str()),
        ));
    }

    serde_json::from_slice(&response.body)
        .map_err(|error| created_nothing(path, &error.to_string()))
}

fn created_nothing(path: &str, why: &str) -> CliError {
    CliError {
        exit: Exit::Failed,
        code: error::UNREACHABLE,
        message: format!("demo setup request to {path} failed: {why}"),
        help: None,
    }
}

fn no_port(error: &io::Error) -> CliError {
    let message = format!("demo services cannot listen on 127.0.0.1: {error}");
    CliError {
        exit: Exit::Failed,
        code: error::BIND,
        message,
        help: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::admin_client::{CertificateTrust, HostAddress, send_request};
    use ::config::OsSource;
    use bytes::Bytes;
    use config_reader::load_text;
    use http::Request;
    use http_body_util::Full;
    use std::{net::SocketAddr, path::Path};

    fn context() -> CliContext {
        CliContext::new(Default::default(), "shoal".into(), Default::default())
    }

    async fn started() -> (Arc<dyn World>, DemoDirectory, DemoCluster) {
        let context = context();
        let directory =
            DemoDirectory::create(&context).unwrap_or_else(|failure| panic!("{failure}"));
        let nodes = start_cluster(&context.world, &directory)
            .await
            .unwrap_or_else(|failure| panic!("{failure}"));
        (context.world, directory, nodes)
    }

    async fn orders_status(world: &dyn World, node: &nodes::DemoNode) -> u16 {
        let address = HostAddress {
            tls: false,
            host: node.gateway.ip().to_string(),
            port: node.gateway.port(),
        };

        let request = Request::get("/v1/orders")
            .body(Full::new(Bytes::new()))
            .expect("a request");
        let answer = send_request(
            world,
            &address,
            CertificateTrust::Authorities(None),
            request,
            START_MAX,
        )
        .await;

        answer
            .unwrap_or_else(|failure| panic!("{failure:?}"))
            .status
            .as_u16()
    }

    #[test]
    fn the_own_file_has_no_problems_in_a_folder_of_any_name() {
        let directory = Path::new("/srv/NAME \"of\" it");
        let text = nodes::node_config(directory, &nodes::DemoNode::unbound(), "\"127.0.0.1:6\"");
        let source = OsSource::new([(
            "DEMO_TOKEN".to_string(),
            "0123456789abcdef0123456789abcdef".to_string(),
        )]);

        let loaded = load_text(Path::new("node.toml"), &text, &source);
        assert_eq!(
            loaded
                .problems
                .iter()
                .map(ToString::to_string)
                .collect::<String>(),
            ""
        );
        assert_eq!(
            loaded
                .gateway
                .expect("it has no errors")
                .node
                .state_dir
                .as_deref(),
            Some(&*directory.join("eu-1"))
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_files_to_try_have_no_problems_and_only_orders_is_a_change() {
        let (world, directory, nodes) = started().await;
        for (name, file, is_same) in [("main", MAIN_FILE, true), ("orders", ORDERS_FILE, false)] {
            let packed =
                config_reader::pack_document(&directory.path().join(file), &OsSource::default())
                    .expect("it was written");
            let path = format!("/v1/documents/{name}/diff");
            let body = json!(api::documents::DocumentFiles::encode(&packed.content)).to_string();
            let draft: serde_json::Value = ask_admin(&*world, &nodes, (Method::POST, &path), body)
                .await
                .unwrap_or_else(|failure| panic!("{failure}"));
            assert!(
                draft["same"] == is_same && draft["problems"] == json!([]),
                "{draft:#}"
            );
        }

        nodes.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn killed_nodes_serve_the_documents_again_however_often_they_are_killed() {
        let (world, _directory, mut nodes) = started().await;
        for _ in 0..4 {
            assert!(nodes.kill("us-1").await);
            assert_eq!(
                nodes
                    .restart_killed()
                    .await
                    .unwrap_or_else(|failure| panic!("{failure}")),
                ["us-1"]
            );
            assert_eq!(orders_status(&*world, &nodes.nodes[2]).await, 200);
        }

        nodes.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_command_has_the_printed_status_at_every_node() {
        let (world, _directory, nodes) = started().await;
        for node in &nodes.nodes {
            let address = HostAddress {
                tls: false,
                host: node.gateway.ip().to_string(),
                port: node.gateway.port(),
            };

            for attempt in guide::DEMO_REQUESTS {
                let mut request = Request::get(attempt.path);
                for (name, value) in attempt.headers {
                    request = request.header(*name, *value);
                }

                let request = request.body(Full::new(Bytes::new())).expect("a request");
                let answer = send_request(
                    &*world,
                    &address,
                    CertificateTrust::Authorities(None),
                    request,
                    Duration::from_secs(5),
                )
                .await;

                let answer =
                    answer.unwrap_or_else(|failure| panic!("{}: {failure:?}", attempt.path));
                assert_eq!(
                    answer.status.as_u16(),
                    attempt.status,
                    "{}: {:?}",
                    attempt.path,
                    answer.body
                );

                if attempt.topic == "rewrite" {
                    let got = String::from_utf8_lossy(&answer.body).into_owned();
                    assert!(
                        got.starts_with("GET /internal/user/7?page=2&source=gateway "),
                        "{got}"
                    );
                    assert!(
                        got.contains("x-seen-by: shoal demo") && !got.contains("x-debug"),
                        "{got}"
                    );
                }
            }
        }

        nodes.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_caller_that_guesses_keys_ends_up_refused_by_every_node() {
        let (world, _directory, nodes) = started().await;
        let said = traffic::guess_keys(&*world, &nodes.nodes).await;
        assert!(
            said.lines()
                .skip(1)
                .all(|line| line.contains(" 401 401 401") && line.ends_with(" 429")),
            "{said}"
        );

        nodes.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_demo_ends_completely_without_a_drain() {
        let (world, _directory, nodes) = started().await;
        let addresses: Vec<SocketAddr> = nodes.nodes.iter().map(|node| node.gateway).collect();
        let mut ending = Box::pin(nodes.end());
        assert!(
            futures_util::FutureExt::now_or_never(&mut ending).is_none(),
            "there is something to wait for"
        );

        drop(ending);
        let closed = async {
            for address in addresses {
                // Without a pause, these connections would fill the backlog and take the processor
                // from the node that ends.
                while world.connect(address).await.is_ok() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        };

        tokio::time::timeout(Duration::from_secs(60), closed)
            .await
            .expect("the listener is closed");
    }

    #[test]
    fn a_demo_ends_by_itself_and_says_what_happened() {
        let mut out = Vec::new();
        let mut err = Vec::new();
        let parent = tempfile::tempdir().expect("a folder");
        let context = CliContext {
            environment: Arc::new([("TMPDIR".into(), parent.path().display().to_string())].into()),
            ..context()
        };

        let args = Args {
            demo_command: None,
            rate: 100,
            no_traffic: false,
            lasts: Some(Duration::from_millis(300)),
        };
        let exit = demo(
            &args,
            &context,
            &mut Terminal {
                out: &mut out,
                err: &mut err,
            },
        )
        .unwrap_or_else(|failure| panic!("{failure}"));

        let text = String::from_utf8(out).expect("text");
        assert_eq!((exit, err.len()), (Exit::Ok, 0));

        let last = text.lines().last().expect("a last line");
        assert!(
            last.starts_with("demo stopped; responses to generated traffic: ")
                && last.contains(" × 2xx"),
            "{text}"
        );
        assert!(
            text.contains(&format!("{}/shoal-demo-", parent.path().display())),
            "{text}"
        );
        assert_eq!(
            context
                .world
                .disk()
                .list(parent.path())
                .expect("it is there")
                .len(),
            0,
            "the demo's folder is removed"
        );
    }
}
