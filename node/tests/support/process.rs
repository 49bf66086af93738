//! Runs a node as a process, and reads its log.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::SocketAddr,
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, channel},
    thread,
    time::{Duration, Instant},
};

pub(crate) const SHOAL: &str = env!("CARGO_BIN_EXE_shoal");
const WAIT_MAX: Duration = Duration::from_secs(30);
pub(crate) const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// A running node as a process, and the log lines that were read so far.
pub(crate) struct Node {
    pub(crate) process: Child,
    pub(crate) lines: Receiver<String>,
    pub(crate) log: Vec<String>,
}

impl Node {
    /// `command` runs `shoal`, and gets its arguments.
    pub(crate) fn start(
        mut command: Command,
        folder: &tempfile::TempDir,
        name: &str,
        text: &str,
    ) -> Self {
        let file = folder.path().join(format!("{name}.toml"));
        let log = "[telemetry]\naccess_log = { to = \"off\" }\n";
        fs::write(
            &file,
            format!("[node]\nname = \"{name}\"\nworkers = 1\nstate_dir = \"{name}\"\n{log}{text}"),
        )
        .expect("a folder");

        command
            .args(["run", "-c"])
            .arg(&file)
            .env_clear()
            .env("TOKEN", TOKEN)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());

        let mut process = command
            .spawn()
            .expect("the program has been built for this test");
        let output = BufReader::new(process.stderr.take().expect("it is a pipe"));
        let (sender, lines) = channel();
        thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });

        let mut node = Self {
            process,
            lines,
            log: Vec::new(),
        };

        // The last line that a node logs at its start.
        node.wait_for("  serves");
        node
    }

    /// Waits for the next line that contains `part`.
    pub(crate) fn wait_for(&mut self, part: &str) -> String {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self
                .lines
                .recv_timeout(left)
                .unwrap_or_else(|_| panic!("`{part}` is not in {:#?}", self.log));
            self.log.push(line.clone());
            if line.contains(part) {
                return line;
            }
        }
    }

    /// Returns the address that follows a text in the lines so far.
    pub(crate) fn address_after(&self, text: &str) -> SocketAddr {
        let found = self.log.iter().find_map(|line| {
            line.split_once(text)?
                .1
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        });
        found.unwrap_or_else(|| panic!("no address after `{text}`: {:#?}", self.log))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Whether a line begins with a time, as in `2026-12-17T21:45:00.000Z `.
pub(crate) fn is_stamped(line: &str) -> bool {
    let stamp = line.split(' ').next().unwrap_or_default();
    stamp.len() == 24 && stamp.ends_with('Z') && stamp.as_bytes()[10] == b'T'
}
