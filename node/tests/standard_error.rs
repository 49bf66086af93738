//! Tests what an operator reads from the program itself: the lines of its log, and the output and
//! exit codes of its commands.

#![expect(
    clippy::disallowed_methods,
    reason = "these tests run the program as a process with real files and sockets"
)]

#[path = "standard_error/backups.rs"]
mod backups;
#[path = "standard_error/log_levels.rs"]
mod log_levels;
#[path = "support/process.rs"]
mod process;
#[path = "standard_error/stopping.rs"]
mod stopping;

use self::process::{Node, SHOAL, TOKEN, is_stamped};
use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    process::Command,
};

#[test]
fn an_address_with_too_many_connections_is_logged_once_with_the_key_that_allows_more() {
    let folder = tempfile::tempdir().expect("a folder");
    let text = "[listen.main]\nbind = \"127.0.0.1:0\"\nproxy_protocol = [\"127.0.0.0/8\"]\n\
                [admin]\nenabled = false\n\
                [[route]]\nmatch = \"/\"\nrespond = { status = 204 }\n";
    let mut node = Node::start(Command::new(SHOAL), &folder, "full", text);
    let main = node.address_after("http://");
    let call = |_| {
        let mut caller = TcpStream::connect(main).expect("it listens");
        caller
            .write_all(
                b"PROXY TCP4 192.0.2.1 10.0.0.1 1000 80\r\nGET / HTTP/1.1\r\nhost: a\r\n\r\n",
            )
            .expect("it is read");
        caller.read_exact(&mut [0]).is_ok().then_some(caller)
    };

    let served: Vec<TcpStream> = (0..270).filter_map(call).collect();
    assert_eq!(served.len(), 256);

    let line = node.wait_for("max_connections_per_address");
    assert!(
        is_stamped(&line) && line.contains("from 192.0.2.1: limit of 256 open connections"),
        "{line}"
    );

    node.process.kill().expect("it runs");
    assert_eq!(
        node.lines
            .iter()
            .filter(|line| line.contains("max_connections_per_address"))
            .count(),
        0
    );
}

#[test]
fn a_shortage_of_file_descriptors_is_logged_once_with_advice() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut few = Command::new("sh");
    few.args(["-c", "ulimit -n 64; exec \"$0\" \"$@\"", SHOAL]);

    let text = "[listen.main]\nbind = \"127.0.0.1:0\"\n[admin]\nenabled = false\n[[route]]\n\
                match = \"/\"\nrespond = { body = \"hello\" }\n";
    let mut node = Node::start(few, &folder, "few", text);
    let main = node.address_after("http://");
    let callers: Vec<TcpStream> = (0..100)
        .map(|_| TcpStream::connect(main).expect("the kernel lets callers in"))
        .collect();

    let line = node.wait_for("LimitNOFILE");
    assert!(
        is_stamped(&line) && line.contains("all 64 file descriptors") && line.contains("ulimit -n"),
        "{line}"
    );

    drop(callers);

    // New callers are served once there are descriptors again.
    let mut caller = TcpStream::connect(main).expect("the kernel lets callers in");
    caller
        .write_all(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
        .expect("it is read");
    let mut answer = String::new();
    caller.read_to_string(&mut answer).expect("an answer");
    assert!(answer.ends_with("hello"), "{answer}");

    node.process.kill().expect("it runs");
    let rest: Vec<String> = node.lines.iter().collect();
    assert!(
        !rest.iter().any(|line| line.contains("LimitNOFILE")),
        "{rest:#?}"
    );
}

#[test]
fn callers_that_take_all_their_descriptors_keep_neither_peers_nor_operators_out() {
    let folder = tempfile::tempdir().expect("a folder");
    let start = |name, limit, more: &str| {
        let mut command = Command::new("sh");
        let script = format!("ulimit -n {limit}; exec \"$0\" \"$@\" --insecure-dev");
        command.args(["-c", &script, SHOAL]);

        let text = format!(
            "[listen.main]\nbind = '127.0.0.1:0'\n[admin]\nbind = '127.0.0.1:0'\n\
             token = {{ env = 'TOKEN' }}\n[[route]]\nmatch = '/'\nrespond = {{ status = 204 }}\n\
             [cluster]\nname = 'shop'\nbind = '127.0.0.1:0'\n{more}"
        );
        Node::start(command, &folder, name, &text)
    };

    let mut full = start("full", 128, "");
    let main = full.address_after("http://");
    let _callers: Vec<TcpStream> = (0..200)
        .map(|_| TcpStream::connect(main).expect("the kernel lets callers in"))
        .collect();
    full.wait_for("LimitNOFILE");

    let join = format!(
        "join = ['{}']",
        full.address_after("advertised to peers as ")
    );
    let _peer = start("newcomer", 1_024, &join);
    let line = full.wait_for("newcomer");
    assert!(
        line.contains("discovered") || line.contains("joined"),
        "{line}"
    );

    let status = Command::new(SHOAL)
        .args([
            "status",
            "--admin",
            &full.address_after("admin    http://").to_string(),
        ])
        .env("SHOAL_TOKEN", TOKEN)
        .output()
        .expect("the program has been built for this test");
    let said = String::from_utf8_lossy(&status.stdout);
    assert!(said.contains("file descriptors"), "{status:?}");
}

#[test]
fn a_node_whose_files_cannot_be_prepared_starts_with_the_last_good_ones() {
    let folder = tempfile::tempdir().expect("a folder");
    let good = "[listen.main]\nbind = \"127.0.0.1:0\"\n[admin]\nenabled = false\n[[route]]\n\
                match = \"/\"\nrespond = { status = 204 }\n";
    drop(Node::start(Command::new(SHOAL), &folder, "a", good));
    fs::write(
        folder.path().join("shop.binpb"),
        "this is not a descriptor set",
    )
    .expect("a file");

    let bad = format!(
        "{good}[service.shop]\nendpoints = [\"http://127.0.0.1:1\"]\n\
         grpc = {{ descriptor_set = \"shop.binpb\" }}\n"
    );

    let mut command = Command::new("env");
    command
        .arg(format!(
            "SHOAL_STATE_DIR={}",
            folder.path().join("a").display()
        ))
        .arg(SHOAL);

    let log = Node::start(command, &folder, "a", &bad).log.join("\n");
    assert!(
        log.contains("[service.shop] grpc")
            && log.contains("falling back to the last good configuration"),
        "{log}"
    );
}

#[test]
fn a_reload_that_opens_a_route_says_so_in_the_log_and_in_the_events() {
    let folder = tempfile::tempdir().expect("a folder");
    let provider = "[auth.staff]\ntype = \"jwt\"\nsecret = { env = \"TOKEN\" }\n";
    let admin = "[listen.main]\nbind = \"127.0.0.1:0\"\n[admin]\nbind = \"127.0.0.1:0\"\n\
                 token = { env = \"TOKEN\" }\n";
    let text = format!(
        "{provider}{admin}[[route]]\nid = \"orders\"\nmatch = \"/\"\nrespond = {{ status = 204 }}\n"
    );
    let mut node = Node::start(Command::new(SHOAL), &folder, "a", &text);
    let file = folder.path().join("a.toml");
    let served = fs::read_to_string(&file).expect("it is there");
    fs::write(&file, served.replace(provider, "")).expect("a file");
    node.wait_for("reload failed: the new configuration would open route orders");

    let opened = served.replace(provider, "[defaults]\nauth = \"none\"\n");
    fs::write(&file, opened).expect("a file");

    let said = "previously protected routes are now open to all callers: orders";
    node.wait_for(said);

    let admin = node.address_after("admin   http://").to_string();
    let events = Command::new(SHOAL)
        .args(["events", "--admin", &admin])
        .env_clear()
        .env("SHOAL_TOKEN", TOKEN)
        .output()
        .expect("it runs");
    assert!(
        String::from_utf8_lossy(&events.stdout).contains(said),
        "{events:?}"
    );
}
