//! The official clients of OpenAI and MCP, MCP's server and its conformance suite. `tests/models/`
//! has their scripts.

use crate::{
    long_programs::output_of,
    peers::{Peer, beside_build, missing, newest, printed, serve},
};
use std::{path::Path, process::Output};
use tokio::process::Command;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/models");

fn python() -> String {
    beside_build("models/bin/python").display().to_string()
}

/// Runs a script of Python or JavaScript, and returns what it has printed.
pub async fn client(script: &str, arguments: &[&str]) -> String {
    let program = if script.ends_with(".py") {
        python()
    } else {
        newest("node")
    };
    printed(&run(&program, &format!("{SCRIPTS}/{script}"), arguments).await)
}

/// Starts an MCP server, and returns its address. The server creates the file `deleted` if its tool
/// `delete_order` is called.
pub async fn mcp_server(deleted: &Path) -> (Peer, String) {
    let (server, port) = serve(
        &python(),
        &[
            &format!("{SCRIPTS}/server.py"),
            &deleted.display().to_string(),
        ],
    )
    .await;
    (server, format!("http://127.0.0.1:{port}"))
}

/// The scenarios of the conformance suite that the server at this URL passes.
pub async fn mcp_conformance(url: &str) -> Vec<String> {
    let suite =
        beside_build("peers/models/node_modules/@modelcontextprotocol/conformance/dist/index.js")
            .display()
            .to_string();
    let output = run(&newest("node"), &suite, &["server", "--url", url]).await;
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines()
        .filter_map(|line| Some(line.strip_prefix("✓ ")?.split_once(':')?.0.to_owned()))
        .collect()
}

async fn run(program: &str, script: &str, arguments: &[&str]) -> Output {
    let packages = beside_build("peers/models/node_modules");
    if let Err(error) = std::fs::metadata(&packages) {
        missing("the clients of models", &error);
    }

    let mut command = Command::new(program);
    command
        .arg(script)
        .args(arguments)
        .env("no_proxy", "*")
        .env("NODE_PATH", packages);

    match output_of(&mut command).await {
        Ok(output) => output,
        Err(error) => missing(program, &error),
    }
}
