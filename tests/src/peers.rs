//! Runs the external programs that tests need, such as curl.
//!
//! Without the program that it needs, a test fails. `.ci/run peers` installs all of them.

use crate::{
    heavy::take_turn,
    long_programs::output_of,
    wait::{started, within},
};
use std::{
    io,
    path::PathBuf,
    process::{Output, Stdio},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdout, Command},
};

/// Runs a program to its end.
///
/// It may take minutes, so a client needs its own timeout for each response, such as `curl -m`.
pub async fn run(program: &str, arguments: &[&str]) -> Output {
    run_with(&[], program, arguments).await
}

/// As [`run`], with files or folders that environment variables name.
pub(crate) async fn run_with(
    environment: &[(&str, PathBuf)],
    program: &str,
    arguments: &[&str],
) -> Output {
    let mut command = Command::new(program);
    command.args(arguments).env("no_proxy", "*");
    command.envs(environment.iter().map(|(name, path)| (name, path)));
    match output_of(&mut command).await {
        Ok(output) => output,
        Err(error) => missing(program, &error),
    }
}

/// Runs `shoal` to its end, with this on its standard input.
pub async fn shoal(arguments: &[&str], environment: &[(&str, &str)], input: &str) -> Output {
    let program = shoal_program();
    let mut command = Command::new(&program);
    command
        .args(arguments)
        .env_clear()
        .envs(environment.iter().copied())
        .kill_on_drop(true);

    let mut child = match command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
    {
        Ok(child) => child,
        Err(error) => missing(&program.display().to_string(), &error),
    };

    // It may end without reading all of it.
    let _ = child
        .stdin
        .take()
        .expect("it is piped")
        .write_all(input.as_bytes())
        .await;

    within("shoal", child.wait_with_output())
        .await
        .expect("its output can be read")
}

/// The file of `shoal`.
pub fn shoal_program() -> PathBuf {
    let program = built_shoal();
    if program.exists() {
        program
    } else {
        missing(&program.display().to_string(), &io::ErrorKind::NotFound)
    }
}

/// Where `shoal` is, if it has been built. `.ci/run` names a copy, because each start of `cargo`
/// may replace the file.
pub(crate) fn built_shoal() -> PathBuf {
    std::env::var_os("SHOAL_CI_PROGRAMS").map_or_else(
        || beside_build("debug/shoal"),
        |folder| PathBuf::from(folder).join("shoal"),
    )
}

/// Resolves a path within the cargo target directory, where `.ci/run peers` installs external
/// programs.
pub fn beside_build(path: &str) -> PathBuf {
    let test = std::env::current_exe().expect("a test has a file");
    test.ancestors()
        .nth(6)
        .expect("it is in target/debug/build/PACKAGE/HASH/out")
        .join(path)
}

/// Returns the path of a program in the target directory's `peers/bin`, or else its bare name. For
/// programs of which distributions have no suitable version.
pub(crate) fn newest(program: &str) -> String {
    let file = beside_build("peers/bin").join(program);
    if file.exists() {
        file.display().to_string()
    } else {
        program.to_string()
    }
}

/// Fails the test because a program is missing.
pub fn missing(program: &str, why: &dyn std::fmt::Display) -> ! {
    panic!("this test needs {program}: {why}\n`bash .ci/run peers` installs the programs of others")
}

/// A process that is killed when this is dropped.
pub struct Peer(pub(crate) Child);

/// Starts a program in the background.
pub async fn start(program: &str, arguments: &[&str]) -> Peer {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true);

    match command.spawn() {
        Ok(child) => Peer(child),
        Err(error) => missing(program, &error),
    }
}

/// Starts a program in the background and reads what it prints.
pub async fn read_lines(
    program: &str,
    arguments: &[&str],
) -> (Peer, Lines<BufReader<ChildStdout>>) {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .env("no_proxy", "*");

    match command.spawn() {
        Ok(mut child) => {
            let output = child.stdout.take().expect("its output is piped");
            (Peer(child), BufReader::new(output).lines())
        }
        Err(error) => missing(program, &error),
    }
}

/// Starts a server that prints the port of loopback on which it listens.
pub async fn serve(program: &str, arguments: &[&str]) -> (Peer, u16) {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true);

    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => missing(program, &error),
    };

    let mut line = String::new();
    let mut output = BufReader::new(child.stdout.take().expect("its output is piped"));
    let _ = started(program, output.read_line(&mut line)).await;

    match line.trim().parse() {
        Ok(port) => (Peer(child), port),
        Err(_) => missing(
            program,
            &io::Error::other(format!("{arguments:?} has not started")),
        ),
    }
}

/// Starts Envoy with this configuration, and without the socket and shared memory of hot restarts.
pub async fn envoy(yaml: &str) -> Peer {
    take_turn().await;
    let program = beside_build("envoy/bin/envoy").display().to_string();
    start(
        &program,
        &[
            "--disable-hot-restart",
            "--concurrency",
            "1",
            "--config-yaml",
            yaml,
        ],
    )
    .await
}

/// A Python that has the packages of gRPC.
pub fn grpc_python() -> PathBuf {
    beside_build("grpc/bin/python")
}

impl Peer {
    /// Sends the process the signal with this name.
    pub async fn signal(&self, name: &str) {
        let pid = self.0.id().expect("it runs").to_string();
        let sent = Command::new("kill")
            .args([&format!("-{name}"), &pid])
            .status()
            .await;
        assert!(sent.is_ok_and(|status| status.success()), "kill -{name}");
    }

    /// Waits until the process exits by itself, and asserts that it has succeeded.
    pub async fn ended(mut self) {
        let status = within("the end of a process", self.0.wait())
            .await
            .expect("it is a child of this one");
        assert!(status.success(), "{status}");
    }

    /// Kills the process, and waits until it has exited.
    pub async fn end(mut self) {
        self.0.kill().await.expect("it can be killed");
    }
}

/// What a program printed. Panics where it failed.
pub fn printed(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{}: {text}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );

    text
}
