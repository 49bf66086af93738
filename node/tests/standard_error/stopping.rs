//! Tests what becomes of the logs of a node that stops.

use super::SHOAL;
use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

/// Makes the access log line of a request so long that a few hundred fill a buffer.
const PADDING: usize = 4_000;

/// A node whose logs are read only when the test does so.
struct Unread {
    process: Child,
    log: BufReader<io::PipeReader>,
    main: String,
    endpoint: TcpListener,
    _folder: tempfile::TempDir,
}

impl Unread {
    /// Without `access_log`, that log shares the pipe of the node's own.
    fn start(access_log: Option<Stdio>) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let endpoint = TcpListener::bind("127.0.0.1:0").expect("a port");
        let text = format!(
            "[node]\nworkers = 1\nstate_dir = 'state'\ndrain = {{ wait = '0s', bound = '10ms' }}\n\
             [telemetry.access_log]\nformat = '{{path}} {}'\n[admin]\nenabled = false\n\
             [listen.main]\nbind = '127.0.0.1:0'\n[service.a]\nendpoints = ['http://{}']\n\
             [[route]]\nmatch = '/'\nrespond.status = 204\n\
             [[route]]\nmatch = '/silent'\nservice = 'a'\n",
            "x".repeat(PADDING),
            endpoint.local_addr().expect("an address"),
        );
        fs::write(folder.path().join("shoal.toml"), text).expect("a folder");

        let (reader, writer) = io::pipe().expect("a pipe");
        let shared = writer.try_clone().expect("a descriptor");
        let process = Command::new(SHOAL)
            .arg("run")
            .current_dir(folder.path())
            .env_clear()
            .stdout(access_log.unwrap_or(shared.into()))
            .stderr(writer)
            .spawn()
            .expect("the program has been built for this test");

        let mut log = BufReader::new(reader);
        let main = log.by_ref().lines().map_while(Result::ok).find_map(|line| {
            let (_, rest) = line.split_once("http://")?;
            rest.split_whitespace().next().map(String::from)
        });
        Self {
            process,
            log,
            main: main.expect("the node starts"),
            endpoint,
            _folder: folder,
        }
    }

    fn call(&self, path: &str) -> TcpStream {
        let mut caller = TcpStream::connect(&self.main).expect("it listens");
        let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        caller.write_all(request.as_bytes()).expect("it is read");
        caller
    }

    fn fill_access_log(&self) {
        for _ in 0..400 {
            let answer = io::read_to_string(self.call("/")).expect("an answer");
            assert!(answer.starts_with("HTTP/1.1 204"), "{answer}");
        }
    }

    /// Sends SIGTERM, waits for the end, and only then reads the rest of the node's log.
    fn stop(mut self) -> String {
        let id = self.process.id();
        let signal = |name| {
            let script = format!("kill -{name} {id}");
            let _ = Command::new("sh").args(["-c", &script]).status();
        };

        signal("TERM");
        let (tell, ended) = mpsc::channel();
        thread::spawn(move || tell.send(self.process.wait()));
        let ended = ended.recv_timeout(Duration::from_secs(30));
        let status = ended.inspect_err(|_| signal("KILL")).expect("it ends");
        assert!(status.is_ok_and(|status| status.success()));

        io::read_to_string(self.log).expect("text")
    }
}

#[test]
fn a_node_stops_although_nothing_reads_its_logs() {
    let node = Unread::start(None);
    node.fill_access_log();
    node.stop();
}

#[test]
fn a_node_that_stops_says_how_many_lines_its_access_log_has_lost() {
    let node = Unread::start(Some(Stdio::piped()));
    node.fill_access_log();

    let log = node.stop();
    let lost = log.split_once("access log: up to ").map(|(_, rest)| rest);
    let lost = lost.and_then(|rest| rest.split(' ').next()?.parse().ok());
    assert!(
        lost.is_some_and(|lost| (300..=400).contains(&lost)),
        "{log}"
    );
}

#[test]
fn each_request_that_is_cut_off_gets_its_line() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let node = Unread::start(Some(file.reopen().expect("a descriptor").into()));
    let forward = |_| (node.call("/silent"), node.endpoint.accept());
    let _open: Vec<_> = (0..400).map(forward).collect();

    let log = node.stop();
    let lines = fs::read_to_string(file.path()).expect("text");
    assert_eq!(lines.matches("/silent").count(), 400, "{log}");
}
