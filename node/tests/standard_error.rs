//! Tests what an operator reads from the program itself: the lines of its log, and the output and exit codes of its commands.

#![expect(clippy::disallowed_methods, reason = "these tests run the program as a process with real files and sockets")]

#[path = "../../tests/src/skipped.rs"]
#[expect(dead_code, unreachable_pub, reason = "it is part of a library, whose tests print the list")]
mod skipped;

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    process::{Child, Command, Output, Stdio},
    sync::mpsc::{Receiver, channel},
    thread,
    time::{Duration, Instant},
};

const SHOAL: &str = env!("CARGO_BIN_EXE_shoal");
const WAIT_MAX: Duration = Duration::from_secs(30);
const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// A running node as a process, and the log lines that were read so far.
struct Node {
    process: Child,
    lines: Receiver<String>,
    log: Vec<String>,
}

impl Node {
    /// `command` runs `shoal`, and gets its arguments.
    fn start(mut command: Command, folder: &tempfile::TempDir, name: &str, text: &str) -> Self {
        let file = folder.path().join(format!("{name}.toml"));
        let log = "[telemetry]\naccess_log = { to = \"off\" }\n";
        fs::write(&file, format!("[node]\nname = \"{name}\"\nworkers = 1\nstate_dir = \"{name}\"\n{log}{text}")).expect("a folder");
        command
            .args(["run", "-c"])
            .arg(&file)
            .env_clear()
            .env("TOKEN", TOKEN)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut process = command.spawn().expect("the program has been built for this test");
        let output = BufReader::new(process.stderr.take().expect("it is a pipe"));
        let (sender, lines) = channel();
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        let mut node = Self { process, lines, log: Vec::new() };
        // The last line that a node logs at its start.
        node.wait_for("  serves");
        node
    }

    /// Waits for the next line that contains `part`.
    fn wait_for(&mut self, part: &str) -> String {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.lines.recv_timeout(left).unwrap_or_else(|_| panic!("`{part}` is not in {:#?}", self.log));
            self.log.push(line.clone());
            if line.contains(part) {
                return line;
            }
        }
    }

    /// Returns the address that follows a text in the lines so far.
    fn address_after(&self, text: &str) -> SocketAddr {
        let found = self.log.iter().find_map(|line| line.split_once(text)?.1.split_whitespace().next()?.parse().ok());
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

fn operator(admin: SocketAddr, arguments: &[&str]) -> Output {
    let mut command = Command::new(SHOAL);
    command.args(arguments).env_clear().env("SHOAL_ADMIN", admin.to_string()).env("SHOAL_TOKEN", TOKEN).stdin(Stdio::null());
    command.output().expect("the program has been built for this test")
}

/// Whether a line begins with a time, as in `2026-12-17T21:45:00.000Z `.
fn is_stamped(line: &str) -> bool {
    let stamp = line.split(' ').next().unwrap_or_default();
    stamp.len() == 24 && stamp.ends_with('Z') && stamp.as_bytes()[10] == b'T'
}

#[test]
fn a_failed_member_is_logged_and_waited_for_until_an_operator_removes_it() {
    let folder = tempfile::tempdir().expect("a folder");
    let text = |join: &str| {
        format!(
            "[listen.main]\nbind = \"127.0.0.1:0\"\n[admin]\nbind = \"127.0.0.1:0\"\ntoken = {{ env = \"TOKEN\" }}\n\
             [cluster]\nname = \"shop\"\nbind = \"127.0.0.1:0\"\njoin = [{join}]\n"
        )
    };
    let insecure = || {
        let mut command = Command::new("sh");
        command.args(["-c", "exec \"$0\" \"$@\" --insecure-dev", SHOAL]);
        command
    };
    let mut stays = Node::start(insecure(), &folder, "stays", &text(""));
    let (admin, peers) = (stays.address_after("admin    http://"), stays.address_after("reached by other nodes at "));
    let text = text(&format!("\"{peers}\""));
    let dies = Node::start(insecure(), &folder, "dies", &text);
    assert!(is_stamped(&stays.wait_for("sees 1 other member: dies")));
    let made = operator(admin, &["keys", "create", "acme"]);
    let shown = String::from_utf8_lossy(&made.stdout).into_owned();
    let id = shown.split('_').nth(2).unwrap_or_else(|| panic!("no key: {made:?}"));
    drop(dies);
    assert!(is_stamped(&stays.wait_for("member dies is gone")));

    let disabled = operator(admin, &["clients", "change", "acme", "--disable"]);
    let log = String::from_utf8_lossy(&disabled.stderr).into_owned();
    assert!(
        disabled.status.code() == Some(7) && log.contains("dies has been gone since 2") && log.contains("shoal force-leave dies"),
        "{log}"
    );
    assert_eq!(operator(admin, &["clients", "change", "acme", "--disable", "--accept-missing"]).status.code(), Some(0));
    assert_eq!(operator(admin, &["force-leave", "dies"]).status.code(), Some(0));
    assert!(is_stamped(&stays.wait_for("member dies is removed")));
    assert_eq!(operator(admin, &["keys", "revoke", id]).status.code(), Some(0));

    let _back = Node::start(insecure(), &folder, "dies", &text);
    stays.wait_for("member dies has joined");
}

#[test]
fn an_address_with_too_many_connections_is_logged_once_with_the_key_that_allows_more() {
    let folder = tempfile::tempdir().expect("a folder");
    let text = "[listen.main]\nbind = \"127.0.0.1:0\"\nproxy_protocol = [\"127.0.0.0/8\"]\n[admin]\nenabled = false\n\
                [[route]]\nmatch = \"/\"\nrespond = { status = 204 }\n";
    let mut node = Node::start(Command::new(SHOAL), &folder, "full", text);
    let main = node.address_after("http://");
    let call = |_| {
        let mut caller = TcpStream::connect(main).expect("it listens");
        caller.write_all(b"PROXY TCP4 192.0.2.1 10.0.0.1 1000 80\r\nGET / HTTP/1.1\r\nhost: a\r\n\r\n").expect("it is read");
        caller.read_exact(&mut [0]).is_ok().then_some(caller)
    };
    let served: Vec<TcpStream> = (0..270).filter_map(call).collect();
    assert_eq!(served.len(), 256);
    let line = node.wait_for("max_connections_per_address");
    assert!(is_stamped(&line) && line.contains("192.0.2.1 has 256 open"), "{line}");
    node.process.kill().expect("it runs");
    assert_eq!(node.lines.iter().filter(|line| line.contains("max_connections_per_address")).count(), 0);
}

#[test]
fn a_shortage_of_file_descriptors_is_logged_once_with_advice() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut few = Command::new("sh");
    few.args(["-c", "ulimit -n 64; exec \"$0\" \"$@\"", SHOAL]);
    let text =
        "[listen.main]\nbind = \"127.0.0.1:0\"\n[admin]\nenabled = false\n[[route]]\nmatch = \"/\"\nrespond = { body = \"hello\" }\n";
    let mut node = Node::start(few, &folder, "few", text);
    let main = node.address_after("http://");
    let callers: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(main).expect("the kernel lets callers in")).collect();
    let line = node.wait_for("LimitNOFILE");
    assert!(is_stamped(&line) && line.contains("all 64 file descriptors") && line.contains("ulimit -n"), "{line}");
    drop(callers);
    // New callers are served once there are descriptors again.
    let mut caller = TcpStream::connect(main).expect("the kernel lets callers in");
    caller.write_all(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").expect("it is read");
    let mut answer = String::new();
    caller.read_to_string(&mut answer).expect("an answer");
    assert!(answer.ends_with("hello"), "{answer}");
    node.process.kill().expect("it runs");
    let rest: Vec<String> = node.lines.iter().collect();
    assert!(!rest.iter().any(|line| line.contains("LimitNOFILE")), "{rest:#?}");
}

#[test]
fn a_token_of_the_demo_is_got_and_used_by_the_commands_that_it_prints() {
    // A demo that is killed leaves its folder.
    let folder = tempfile::tempdir().expect("a folder");
    let mut command = Command::new(SHOAL);
    let demo = command
        .args(["demo", "--no-traffic", "--for", "20s"])
        .env("TMPDIR", folder.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    let mut demo = demo.expect("the program has been built for this test");
    let mut printed = BufReader::new(demo.stdout.take().expect("it is a pipe")).lines().map_while(Result::ok);
    let commands: Vec<String> =
        printed.by_ref().skip_while(|line| !line.starts_with("token ")).take_while(|line| !line.is_empty()).collect();
    let pasted: String = commands.iter().map(|line| format!("{}\n", &line[9..])).collect();
    let done = Command::new("sh").args(["-c", &pasted]).env("no_proxy", "*").output().expect("there is a shell");
    demo.kill().expect("it has not been waited for");
    demo.wait().expect("it ends");
    if done.status.code() == Some(127) {
        return skipped::note("the programs in the commands of the demo", &String::from_utf8_lossy(&done.stderr).trim());
    }
    let answer = String::from_utf8_lossy(&done.stdout);
    assert!(commands.len() == 2 && answer.starts_with("HTTP/1.1 200") && answer.contains("x-shoal-client: demo"), "{pasted}{done:?}");
}

#[test]
fn a_node_whose_files_cannot_be_prepared_starts_with_the_last_good_ones() {
    let folder = tempfile::tempdir().expect("a folder");
    let good = "[listen.main]\nbind = \"127.0.0.1:0\"\n[admin]\nenabled = false\n[[route]]\nmatch = \"/\"\nrespond = { status = 204 }\n";
    drop(Node::start(Command::new(SHOAL), &folder, "a", good));
    fs::write(folder.path().join("shop.binpb"), "this is not a descriptor set").expect("a file");
    let bad = format!("{good}[service.shop]\nendpoints = [\"http://127.0.0.1:1\"]\ngrpc = {{ descriptor_set = \"shop.binpb\" }}\n");
    let mut command = Command::new("env");
    command.arg(format!("SHOAL_STATE_DIR={}", folder.path().join("a").display())).arg(SHOAL);
    let log = Node::start(command, &folder, "a", &bad).log.join("\n");
    assert!(log.contains("[service.shop] grpc") && log.contains("falling back to the last good configuration"), "{log}");
}

#[test]
fn a_reload_that_opens_a_route_says_so_in_the_log_and_in_the_events() {
    let folder = tempfile::tempdir().expect("a folder");
    let provider = "[auth.staff]\ntype = \"jwt\"\nsecret = { env = \"TOKEN\" }\n";
    let admin = "[listen.main]\nbind = \"127.0.0.1:0\"\n[admin]\nbind = \"127.0.0.1:0\"\ntoken = { env = \"TOKEN\" }\n";
    let text = format!("{provider}{admin}[[route]]\nid = \"orders\"\nmatch = \"/\"\nrespond = {{ status = 204 }}\n");
    let mut node = Node::start(Command::new(SHOAL), &folder, "a", &text);
    let file = folder.path().join("a.toml");
    fs::write(&file, fs::read_to_string(&file).expect("it is there").replace(provider, "")).expect("a file");
    let said = "routes that were protected are open to every caller now: orders";
    node.wait_for(said);
    let admin = node.address_after("admin   http://").to_string();
    let events = Command::new(SHOAL).args(["events", "--admin", &admin]).env_clear().env("SHOAL_TOKEN", TOKEN).output().expect("it runs");
    assert!(String::from_utf8_lossy(&events.stdout).contains(said), "{events:?}");
}
