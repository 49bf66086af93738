//! Tunnels: TCP connections, terminated TLS, and TLS that is passed through by its server name.

use serde_json::{Value, json};
use shoal_tests::{
    Caller, Gateway,
    certificates::{Authority, tls},
    clock,
    dns::{NameServer, Says},
    listener,
    net::{TcpListener, TcpStream},
    ports::unused_address,
    request,
    setups::queues::admin,
    wait::{until, until_some, within},
};
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

/// An endpoint that speaks first, by sending its name, and then repeats what it gets. After the
/// caller's half-close it sends `bye`.
struct Echo {
    address: SocketAddr,
    accepted: Arc<AtomicUsize>,
}

impl Echo {
    async fn start(name: &'static str, tls: Option<TlsAcceptor>) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = socket.local_addr().expect("an address");
        let accepted = Arc::new(AtomicUsize::new(0));

        let counter = accepted.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = socket.accept().await {
                counter.fetch_add(1, SeqCst);
                let tls = tls.clone();
                tokio::spawn(async move {
                    match tls {
                        Some(tls) => Self::serve(name, tls.accept(stream).await?).await,
                        None => Self::serve(name, stream).await,
                    }
                });
            }
        });
        Self { address, accepted }
    }

    async fn serve(name: &str, stream: impl AsyncRead + AsyncWrite) -> std::io::Result<()> {
        let (mut from, mut to) = tokio::io::split(stream);
        to.write_all(name.as_bytes()).await?;
        tokio::io::copy(&mut from, &mut to).await?;
        to.write_all(b"bye").await?;
        to.shutdown().await
    }

    fn service(&self, name: &str) -> String {
        format!("[service.{name}]\nendpoints = ['tcp://{}']\n", self.address)
    }

    fn accepted(&self) -> usize {
        self.accepted.load(SeqCst)
    }
}

/// A node with an admin API and an access log.
struct Rig {
    gateway: Gateway,
    folder: TempDir,
}

impl Rig {
    async fn start(text: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let gateway = Gateway::start(&Self::whole(text, &folder)).await;
        Self { gateway, folder }
    }

    fn whole(text: &str, folder: &TempDir) -> String {
        let log = folder.path().join("access.log");
        format!(
            "[admin]\nbind = '127.0.0.1:0'\ntoken.env = 'TOKEN'\n\
             [telemetry]\naccess_log.to.file = {log:?}\n{text}"
        )
    }

    async fn reload(&self, text: &str) {
        let reloaded = self.gateway.reload(&Self::whole(text, &self.folder)).await;
        reloaded.expect("it is valid");
    }

    async fn connect(&self) -> TcpStream {
        let connecting = TcpStream::connect(self.gateway.main());
        connecting.await.expect("it listens")
    }

    async fn greeted(&self, name: &str) -> TcpStream {
        let mut stream = self.connect().await;
        expect(&mut stream, name).await;
        stream
    }

    /// Waits for the line of the access log with this number, counted from 0.
    async fn logged(&self, number: usize) -> Value {
        until_some("a line of the access log", || {
            let log = std::fs::read_to_string(self.folder.path().join("access.log")).ok()?;
            serde_json::from_str(log.lines().nth(number)?).ok()
        })
        .await
    }
}

fn tunnel(keys: &str) -> String {
    format!("[[tunnel]]\nlisten = 'main'\n{keys}\n")
}

async fn expect(stream: &mut (impl AsyncRead + Unpin), text: &str) {
    let mut read = vec![0; text.len()];
    let reading = within(text, stream.read_exact(&mut read));
    reading.await.expect("the connection is open");
    assert_eq!(String::from_utf8_lossy(&read), text);
}

async fn echoes(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    stream.write_all(b"ping").await.expect("it is open");
    stream.flush().await.expect("it is open");
    expect(stream, "ping").await;
}

/// Returns all that comes until the connection is closed or reset.
async fn rest(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut read = Vec::new();
    let _ = within("the end", stream.read_to_end(&mut read)).await;
    String::from_utf8_lossy(&read).into()
}

/// Returns the message of a ClientHello for `name`, without the header of its record.
async fn client_hello(authority: &Authority, name: &str) -> Vec<u8> {
    let (own, mut other) = tokio::io::duplex(1 << 16);
    let name = name.to_string().try_into().expect("a name");
    let connecting = tokio::spawn(authority.connector(&[], None).connect(name, own));

    let mut header = [0; 5];
    other.read_exact(&mut header).await.expect("a record");
    let mut message = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
    other.read_exact(&mut message).await.expect("a hello");
    connecting.abort();
    message
}

fn in_records(message: &[u8], size: usize) -> Vec<u8> {
    let mut records = Vec::new();
    for piece in message.chunks(size) {
        records.extend([22, 3, 1]);
        records.extend(u16::try_from(piece.len()).expect("a record").to_be_bytes());
        records.extend(piece);
    }
    records
}

#[tokio::test(start_paused = true)]
async fn the_endpoint_may_speak_first_and_answers_after_a_half_close() {
    let echo = Echo::start("hello", None).await;
    let rig = Rig::start(&(echo.service("up") + &tunnel("id = 'db'\nservice = 'up'"))).await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(echo.accepted(), 0, "nothing is opened in advance");

    let mut stream = rig.greeted("hello").await;
    let metrics = admin(&rig.gateway, "GET /metrics", json!({})).await.text();
    assert!(metrics.contains("shoal_tunnel_open_connections{route=\"db\"} 1"));

    stream.write_all(b"ping").await.expect("it is open");
    stream.shutdown().await.expect("it is open");
    assert_eq!(rest(&mut stream).await, "pingbye");

    let line = rig.logged(0).await;
    let fields = [
        "route",
        "proto",
        "status",
        "bytes_in",
        "bytes_out",
        "tunnel_end",
    ];
    assert_eq!(
        json!(fields.map(|name| &line[name])),
        json!(["db", "TCP", 200, 4, 12, "caller_closed"])
    );
}

/// Starts a tunnel over the kernel's sockets, and returns the caller's and the endpoint's end.
async fn joined(keys: &str) -> (Rig, tokio::net::TcpStream, tokio::net::TcpStream) {
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let address = socket.local_addr().expect("an address");
    let service = format!("[service.own]\nendpoints = ['tcp://{address}']\n");
    let text = [
        listener(""),
        service,
        tunnel(&format!("service = 'own'\n{keys}")),
    ];
    let rig = Rig::start(&text.concat()).await;

    // With a small buffer, what the caller has not read waits in the node's socket.
    let caller = tokio::net::TcpSocket::new_v4().expect("a socket");
    caller.set_recv_buffer_size(4096).expect("an option");
    let caller = caller.connect(rig.gateway.main()).await;
    let (endpoint, _) = within("a connection", socket.accept())
        .await
        .expect("it comes");
    (rig, caller.expect("it listens"), endpoint)
}

#[tokio::test]
async fn a_stream_that_is_reset_does_not_look_complete() {
    for is_by_caller in [true, false] {
        let (_rig, mut sender, mut receiver) = joined("").await;
        if !is_by_caller {
            std::mem::swap(&mut sender, &mut receiver);
        }

        sender.write_all(b"a part").await.expect("it is open");
        expect(&mut receiver, "a part").await;
        sender.set_zero_linger().expect("an option");
        drop(sender);

        let end = within("the end", receiver.read(&mut [0])).await;
        assert_eq!(
            end.map_err(|error| error.kind()),
            Err(std::io::ErrorKind::ConnectionReset)
        );
    }
}

#[tokio::test]
async fn a_caller_that_breaks_after_its_half_close_ends_the_connection() {
    let (rig, mut caller, mut endpoint) = joined("deadlines.idle = '4s'").await;
    caller.shutdown().await.expect("it is open");
    assert_eq!(rest(&mut endpoint).await, "");

    caller.set_zero_linger().expect("an option");
    drop(caller);
    assert_eq!(rig.logged(0).await["tunnel_end"], "caller_reset");
}

#[tokio::test]
async fn a_slow_caller_gets_all_that_an_endpoint_has_sent_before_closing_in_order() {
    let (rig, mut caller, mut endpoint) = joined("deadlines.idle = '4s'").await;
    let sent = "a".repeat(30_000);
    endpoint
        .write_all(sent.as_bytes())
        .await
        .expect("it is open");
    drop(endpoint);

    // The closed endpoint answers this with a reset.
    expect(&mut caller, "a").await;
    caller.write_all(b"late").await.expect("it is open");
    rig.logged(0).await;
    assert_eq!(rest(&mut caller).await.len(), sent.len() - 1);
}

#[tokio::test]
async fn a_side_that_does_not_read_slows_the_other_and_loses_no_byte() {
    let echo = Echo::start("", None).await;
    let rig = Rig::start(&(echo.service("up") + &tunnel("service = 'up'"))).await;
    let (mut from, mut to) = tokio::io::split(rig.connect().await);

    let piece: Vec<u8> = (0..=250).cycle().take(251 * 256).collect();
    let mut sent = 0;
    while let Ok(count) = timeout(Duration::from_millis(300), to.write(&piece[sent % 251..])).await
    {
        sent += count.expect("it is open");
        assert!(sent < 128 << 20, "more than the kernel's buffers hold");
    }

    to.shutdown().await.expect("it is open");
    let mut read = Vec::new();
    let reading = within("the echo", from.read_to_end(&mut read));
    reading.await.expect("an orderly end");
    assert_eq!(read.split_off(sent), b"bye");
    assert!(read.into_iter().eq((0..=250).cycle().take(sent)));
}

#[tokio::test(start_paused = true)]
async fn a_connection_outlasts_a_reload_and_ends_after_an_hour_of_silence() {
    let (old, new) = (
        Echo::start("old", None).await,
        Echo::start("new", None).await,
    );
    let services = old.service("old") + &new.service("new");

    // Only a paused clock can wait for the default.
    let (setting, idle, silence) = if clock::is_paused() {
        ("", 3_600..3_615, 3_500)
    } else {
        ("deadlines.idle = '30s'", 29..45, 5)
    };
    let text = |name: &str| services.clone() + &tunnel(&format!("service = '{name}'\n{setting}"));
    let rig = Rig::start(&text("old")).await;
    let mut stream = rig.greeted("old").await;

    rig.reload(&text("new")).await;
    rig.greeted("new").await;
    sleep(Duration::from_secs(silence)).await;
    echoes(&mut stream).await;

    let silent_since = Instant::now();
    assert_eq!(stream.read(&mut [0]).await.expect("an orderly end"), 0);
    assert!(idle.contains(&silent_since.elapsed().as_secs()));
    assert_eq!(rig.logged(1).await["tunnel_end"], "idle_timeout");
}

#[tokio::test(start_paused = true)]
async fn a_drain_lets_connections_go_on_and_then_closes_them_in_order() {
    let (authority, echo) = (Authority::new(), Echo::start("hello", None).await);
    let secure = listener(&format!(
        "tls = {}",
        authority.issue("a", &["a.test"]).toml()
    ));
    let rig = Rig::start(&(secure + &echo.service("up") + &tunnel("service = 'up'"))).await;

    let connector = authority.connector(&["h2", "http/1.1"], None);
    let mut stream = tls(connector, rig.gateway.main(), "a.test")
        .await
        .expect("a handshake");
    assert_eq!(stream.get_ref().1.alpn_protocol(), None);
    expect(&mut stream, "hello").await;

    let calling = async {
        sleep(Duration::from_secs(8)).await;
        echoes(&mut stream).await;
        stream
            .read(&mut [0])
            .await
            .expect("the alert that closes TLS")
    };
    let draining = rig.gateway.drain(Duration::ZERO, Duration::from_secs(10));
    assert_eq!(tokio::join!(calling, draining), (0, 1));
    assert_eq!(rig.logged(0).await["tunnel_end"], "shutdown");
}

#[tokio::test]
async fn a_connection_goes_to_another_endpoint_if_one_refuses() {
    let echo = Echo::start("hello", None).await;
    let service = |other: SocketAddr| {
        let endpoints = format!("['tcp://{}', 'tcp://{other}']", unused_address());
        format!("[service.up]\nendpoints = {endpoints}\nbalance = 'round_robin'\n")
            + &tunnel("service = 'up'")
    };
    let rig = Rig::start(&service(echo.address)).await;
    let mut open = Vec::new();
    for _ in 0..4 {
        open.push(rig.greeted("hello").await);
    }

    rig.reload(&service(unused_address())).await;
    assert_eq!(rest(&mut rig.connect().await).await, "");
    assert_eq!(rig.logged(0).await["error_code"], "E5020");
}

#[tokio::test(start_paused = true)]
async fn networks_and_the_proxy_header_use_the_callers_address() {
    let echo = Echo::start("", None).await;
    let text = [
        listener("proxy_protocol = ['127.0.0.0/8']"),
        echo.service("up") + "proxy_protocol = 'v1'\n",
        tunnel("service = 'up'\nallow = ['192.0.2.0/24']\ndeny = ['192.0.2.9']"),
    ];
    let rig = Rig::start(&text.concat()).await;
    let from = async |address: &str| {
        let mut stream = rig.connect().await;
        let sent = format!("PROXY TCP4 {address} 10.0.0.1 4096 80\r\nearly");
        stream.write_all(sent.as_bytes()).await.expect("it is open");
        stream.shutdown().await.expect("it is open");
        rest(&mut stream).await
    };

    assert_eq!(
        [from("198.51.100.1").await, from("192.0.2.9").await],
        ["", ""]
    );
    assert_eq!(
        (echo.accepted(), &rig.logged(1).await["status"]),
        (0, &json!(403))
    );

    let echoed = from("192.0.2.7").await;
    assert!(echoed.starts_with("PROXY TCP4 192.0.2.7 "), "{echoed}");
    assert!(echoed.ends_with("\r\nearlybye"), "{echoed}");
}

#[tokio::test]
async fn a_name_that_leads_back_to_the_node_gets_no_caller_past_allow_and_makes_no_loop() {
    let (echo, dns) = (Echo::start("db", None).await, NameServer::start().await);
    dns.set("node.test", Says::addresses(300, &["127.0.0.1"]));

    let local = "service = 'db'\nallow = ['127.0.0.1']";
    let (reads, sends) = ("proxy_protocol = ['127.0.0.1']", "proxy_protocol = 'v2'");
    for (of_inner, (of_listener, of_service), is_relayed) in [
        (local, ("", ""), false),
        ("service = 'back'", ("", ""), false),
        (local, (reads, sends), true),
        ("service = 'db'", ("", ""), true),
    ] {
        let inner = unused_address();
        let text = [
            dns.keys(),
            listener(""),
            format!("[listen.inner]\nbind = '{inner}'\n{of_listener}\n"),
            format!(
                "[service.back]\nendpoints = ['tcp://node.test:{}']\n{of_service}\n",
                inner.port()
            ),
            echo.service("db"),
            tunnel("service = 'back'"),
            format!("[[tunnel]]\nlisten = 'inner'\n{of_inner}\n"),
        ];
        let rig = Rig::start(&text.concat()).await;

        if is_relayed {
            rig.greeted("db").await;
        } else {
            assert_eq!(rest(&mut rig.connect().await).await, "");
            let logged = rig.logged(0).await;
            assert_eq!((&logged["status"], echo.accepted()), (&json!(502), 0));

            let events = admin(&rig.gateway, "GET /v1/events", Value::Null).await;
            let events = events.text();
            assert!(
                events.contains("points back to listener `inner`"),
                "{events}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn limits_count_new_and_open_connections() {
    let echo = Echo::start("hello", None).await;
    let limited = tunnel("service = 'up'\nlimit = ['open', '3/h burst 3 per client_ip']");
    let open = "[limit.open]\nconcurrent = 2\nkey = 'all'\n";
    let rig = Rig::start(&(echo.service("up") + open + &limited)).await;

    let held = [rig.greeted("hello").await, rig.greeted("hello").await];
    assert_eq!(rest(&mut rig.connect().await).await, "");
    assert_eq!(rig.logged(0).await["limit"], "open");

    drop(held);
    until("both have ended", || rig.gateway.connections() == 0).await;
    let _third = rig.greeted("hello").await;
    assert_eq!(rest(&mut rig.connect().await).await, "");
    assert_eq!(
        (echo.accepted(), &rig.logged(3).await["status"]),
        (3, &json!(429))
    );
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_needed_and_its_revocation_or_a_ban_ends_the_connection() {
    let (authority, echo) = (Authority::new(), Echo::start("hello", None).await);
    let files = authority.issue("a", &["a.test"]);
    let text = [
        listener(&format!(
            "tls = {{ cert = {:?}, key = {:?}, client_ca = {:?}, client_crl = {:?}, \
             client_auth = 'optional' }}",
            files.cert,
            files.key,
            authority.file(),
            authority.revoke(&[], 2100)
        )),
        "[auth.devices]\ntype = 'mtls'\nclient_name = 'dns'\n".into(),
        echo.service("up") + &tunnel("service = 'up'"),
    ];
    let rig = Rig::start(&text.concat()).await;
    let connect = async |shown| {
        let connector = authority.connector(&[], shown);
        tls(connector, rig.gateway.main(), "a.test")
            .await
            .expect("a handshake")
    };

    assert_eq!(rest(&mut connect(None).await).await, "");
    assert_eq!(
        (echo.accepted(), &rig.logged(0).await["status"]),
        (0, &json!(401))
    );

    let shown =
        [1, 2, 3].map(|serial| authority.issue_numbered(&format!("d{serial}.test"), serial));
    let mut streams = Vec::new();
    for files in &shown {
        let mut stream = connect(Some(files)).await;
        expect(&mut stream, "hello").await;
        streams.push(stream);
    }

    admin(
        &rig.gateway,
        "POST /v1/bans",
        json!({ "client": "d1.test" }),
    )
    .await;
    authority.revoke_in_list(2, &[2], 2100);
    rig.reload(&text.concat()).await;
    for ended in &mut streams[..2] {
        assert_eq!(rest(ended).await, "");
    }
    echoes(&mut streams[2]).await;
    assert_eq!(rig.logged(2).await["tunnel_end"], "access_ended");
    assert_eq!(rest(&mut connect(Some(&shown[0])).await).await, "");
}

#[tokio::test(start_paused = true)]
async fn a_plain_connection_is_encrypted_for_a_tls_endpoint() {
    let authority = Authority::new();
    let acceptor = authority.acceptor(&authority.issue("db", &["db.test"]), &["mqtt"]);
    let echo = Echo::start("hello", Some(acceptor)).await;
    let service = echo.service("up").replace("tcp:", "tls:")
        + &format!(
            "tls = {{ ca = {:?}, server_name = 'db.test' }}\n",
            authority.file()
        );
    let rig = Rig::start(&(service + &tunnel("service = 'up'"))).await;
    echoes(&mut rig.greeted("hello").await).await;
}

/// One port with a passed-through wildcard, a terminated tunnel, and routes. The endpoint's
/// certificate is from another CA than the listener's, which covers all names, too.
struct SharedPort {
    rig: Rig,
    of_gateway: Authority,
    of_endpoint: Authority,
    vault: Echo,
}

impl SharedPort {
    async fn start() -> Self {
        let (of_gateway, of_endpoint) = (Authority::new(), Authority::new());
        let names = ["*.apps.test", "mqtt.test", "site.test"];
        let acceptor = of_endpoint.acceptor(&of_endpoint.issue("vault", &names), &["h2"]);
        let vault = Echo::start("vault", Some(acceptor)).await;
        let broker = Echo::start("broker", None).await;

        let text = [
            listener(&format!("tls = {}", of_gateway.issue("all", &names).toml())),
            vault.service("vault") + &broker.service("broker"),
            tunnel("host = '*.apps.test'\npassthrough = true\nservice = 'vault'"),
            tunnel("host = 'mqtt.test'\nservice = 'broker'"),
            "[[route]]\nmatch = ['/**', 'www.apps.test/**']\nrespond.body = 'route'\n".into(),
        ];
        Self {
            rig: Rig::start(&text.concat()).await,
            of_gateway,
            of_endpoint,
            vault,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_server_name_chooses_between_passthrough_termination_and_routes() {
    let port = SharedPort::start().await;
    let address = port.rig.gateway.main();

    let connector = port.of_endpoint.connector(&["h2"], None);
    let mut passed = tls(connector, address, "Vault.apps.test")
        .await
        .expect("its own certificate");
    assert_eq!(passed.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    expect(&mut passed, "vault").await;

    let connector = port.of_gateway.connector(&["h2"], None);
    let mut terminated = tls(connector, address, "mqtt.test")
        .await
        .expect("shoal's certificate");
    expect(&mut terminated, "broker").await;

    for name in ["site.test", "www.apps.test"] {
        let mut caller = port.of_gateway.call(address, name).await;
        let host = |name: &str| format!("GET / HTTP/1.1\r\nhost: {name}\r\n\r\n");
        assert_eq!(caller.ask(host(name)).await.text(), "route");
        caller
            .ask(host("vault.apps.test"))
            .await
            .refuses(421, "E4210");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hello_is_found_in_any_packets_and_records() {
    let port = SharedPort::start().await;
    let hello = client_hello(&port.of_endpoint, "vault.apps.test").await;

    for (count, (record, packet)) in [(1 << 14, 1), (1, 1 << 14), (7, 11)]
        .into_iter()
        .enumerate()
    {
        let mut stream = port.rig.connect().await;
        for piece in in_records(&hello, record).chunks(packet) {
            stream.write_all(piece).await.expect("it is open");
            sleep(Duration::from_millis(1)).await;
        }

        let server_hello = within("an answer", stream.read_u8()).await;
        assert_eq!(
            (server_hello.ok(), port.vault.accepted()),
            (Some(22), count + 1)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_hello_that_is_slow_huge_or_invalid_reaches_nobody() {
    let port = SharedPort::start().await;
    let hello = client_hello(&port.of_endpoint, "vault.apps.test").await;
    let endless = [&[1, 0, 0xff, 0xf0][..], &[0; 0xffe0]].concat();

    for (sent, seconds) in [
        (in_records(&hello[..hello.len() - 1], 1 << 14), 5),
        (Vec::new(), 5),
        (in_records(&endless, 100), 0),
        (in_records(&[1, 0, 0, 2, 9, 9], 100), 0),
    ] {
        let began = Instant::now();
        let mut stream = port.rig.connect().await;
        let _ = stream.write_all(&sent).await;
        assert_eq!(rest(&mut stream).await, "", "no certificate is sent");
        assert_eq!(
            (began.elapsed().as_secs(), port.vault.accepted()),
            (seconds, 0)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_listener_without_tls_passes_names_through_beside_plain_http() {
    let authority = Authority::new();
    let acceptor = authority.acceptor(&authority.issue("a", &["a.test", "b.test"]), &[]);
    let echo = Echo::start("hello", Some(acceptor)).await;
    let text = echo.service("up")
        + &tunnel("host = 'a.test'\npassthrough = true\nservice = 'up'")
        + "[[route]]\nmatch = '/**'\nrespond.body = 'route'\n";
    let rig = Rig::start(&text).await;
    let connect = |name| tls(authority.connector(&[], None), rig.gateway.main(), name);

    expect(&mut connect("a.test").await.expect("a handshake"), "hello").await;
    assert!(connect("b.test").await.is_err());

    let mut caller = Caller::connect(rig.gateway.main()).await;
    assert_eq!(caller.ask(request("GET /", &[], "")).await.text(), "route");
    assert_eq!(echo.accepted(), 1);
}

#[tokio::test(start_paused = true)]
async fn explain_names_the_tunnel_of_a_connection_and_of_a_url() {
    let port = SharedPort::start().await;
    for (url, route) in [
        (
            "tls://vault.apps.test:443",
            json!("tunnel-main-all.apps.test"),
        ),
        ("https://mqtt.test/a", json!("tunnel-main-mqtt.test")),
        ("tls://site.test:443", Value::Null),
    ] {
        let question = json!({ "method": "CONNECT", "url": url });
        let explained = admin(&port.rig.gateway, "POST /v1/explain", question)
            .await
            .json();
        assert_eq!(explained["route"]["id"], route, "{explained}");
    }
    assert_eq!(port.vault.accepted(), 0);
}
