//! A real issuer of tokens: npm's `oidc-provider` over TLS, in a process of its own.
//! `tests/issuer/issuer.js` configures it.

use crate::{
    certificates::Authority,
    peers::{beside_build, missing, newest},
    request,
    wait::{started, within},
};
use std::{net::SocketAddr, process::Stdio};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/issuer/issuer.js");

pub struct Issuer<'a> {
    authority: &'a Authority,
    pub address: SocketAddr,
    process: Child,
    commands: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl<'a> Issuer<'a> {
    /// Starts the issuer with a certificate from the CA `authority`.
    pub async fn start(authority: &'a Authority) -> Self {
        let packages = beside_build("peers/issuer/node_modules");
        if let Err(error) = std::fs::metadata(packages.join("oidc-provider")) {
            missing("npm's oidc-provider", &error);
        }

        let files = authority.issue("issuer", &["127.0.0.1"]);
        let mut command = Command::new(newest("node"));
        command
            .arg(SCRIPT)
            .args([files.cert, files.key])
            .env("NODE_PATH", packages)
            .kill_on_drop(true);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());

        let mut process = match command.spawn() {
            Ok(process) => process,
            Err(error) => missing("node", &error),
        };

        let commands = process.stdin.take().expect("it is piped");
        let mut answers = BufReader::new(process.stdout.take().expect("it is piped")).lines();
        let address = started("the issuer", next(&mut answers))
            .await
            .parse()
            .expect("it says where it listens");

        Self {
            authority,
            address,
            process,
            commands,
            answers,
        }
    }

    /// What tokens have as `iss`, and where its discovery document is.
    pub fn url(&self) -> String {
        format!("https://{}", self.address)
    }

    /// A new token for this audience, with the scope `orders`, for ten minutes.
    pub async fn token(&self, audience: &str) -> String {
        let answer = self
            .post(
                "/token",
                &format!("grant_type=client_credentials&scope=orders&resource={audience}"),
            )
            .await;
        answer.json()["access_token"]
            .as_str()
            .unwrap_or_else(|| panic!("no token but {}", answer.text()))
            .to_string()
    }

    /// Sends a form as the client `robot`.
    pub async fn post(&self, path: &str, form: &str) -> crate::Answer {
        let body = format!("client_id=robot&client_secret=secret+of+the+robot&{form}");
        let fields = [
            "content-type: application/x-www-form-urlencoded",
            &format!("content-length: {}", body.len()),
        ];
        self.authority
            .call(self.address, "127.0.0.1")
            .await
            .ask(request(&format!("POST {path}"), &fields, &body))
            .await
    }

    pub async fn introspections(&mut self) -> usize {
        self.tell("introspections")
            .await
            .parse()
            .expect("it is a number")
    }

    /// Makes the issuer sign with a new key at once, and returns that key's id. The older keys stay
    /// in its key set.
    pub async fn rotate(&mut self) -> String {
        self.tell("rotate").await
    }

    /// How often its key set has been fetched.
    pub async fn fetches(&mut self) -> usize {
        self.tell("fetches").await.parse().expect("it is a number")
    }

    /// Adds the client `shop`, whose users sign in at this origin, and which is told of logouts at
    /// `backchannel`.
    pub async fn add_site(&mut self, origin: &str, backchannel: SocketAddr) {
        self.tell(&format!(
            "site {origin} http://{backchannel}/login/backchannel"
        ))
        .await;
    }

    /// How often it has been sent a refresh token.
    pub async fn refreshes(&mut self) -> usize {
        self.tell("refreshes")
            .await
            .parse()
            .expect("it is a number")
    }

    async fn tell(&mut self, command: &str) -> String {
        self.commands
            .write_all(format!("{command}\n").as_bytes())
            .await
            .expect("it runs");
        within("an answer of the issuer", next(&mut self.answers)).await
    }

    /// Stops the issuer, and waits until its process has exited.
    pub async fn end(mut self) {
        self.process.kill().await.expect("it can be killed");
    }
}

async fn next(answers: &mut Lines<BufReader<ChildStdout>>) -> String {
    let line = answers.next_line().await.expect("it can be read");
    line.unwrap_or_else(|| panic!("the issuer ended; run {SCRIPT} by hand to see why"))
}
