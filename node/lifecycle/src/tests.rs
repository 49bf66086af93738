//! Tests that `shoal explain` agrees with the handling of a real request, given the same
//! configuration, request and time.

mod documents;
mod impact;
mod resting;

use crate::{inputs::input_size, running_node::RunningNode, startup::start};
use admin::explain::*;
use cluster::{BoxFuture, BoxStream, Disk, FileStamp, Listener, World, dns};
use config::ConfigSource;
use data_plane::request::{
    AdmittedRequest, Arrival, RequestContext, ResolvedAction, admit, connection::ConnectionContext,
};
use futures_util::FutureExt as _;
use live::listeners::LiveListener;
use protocol::incoming_body::IncomingBody;
use rcgen::{CertificateParams, KeyPair};
use std::{
    collections::{BTreeMap, HashMap},
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::{Duration, Instant, SystemTime},
};

const CONFIGURATIONS: u64 = 200;
const REQUESTS: u64 = 100;

#[tokio::test]
async fn explanations_agree_with_real_decisions() {
    compare(input_size(60, CONFIGURATIONS), REQUESTS).await;
}

#[tokio::test]
#[ignore = "minutes in a debug build"]
async fn explanations_agree_with_real_decisions_for_many_requests() {
    compare(CONFIGURATIONS, 10_000).await;
}

async fn compare(configurations: u64, requests: u64) {
    let world = OfflineWorld::new();
    let mut random = SeededRandom(1);
    let mut outcomes = OutcomeCounts::default();
    let running = start(world.clone(), configuration(&mut random, &world))
        .await
        .expect("a node that starts");

    for _ in 0..configurations {
        let gateway = configuration(&mut random, &world);
        running
            .apply(gateway)
            .await
            .expect("a revision that can be served");

        for _ in 0..requests {
            world.pass(Duration::from_millis(random.below(100)));
            let request = random_request(&mut random);
            check(&running, &world, &request, &mut random, &mut outcomes);
        }
    }

    // The test would prove nothing if all requests had the same outcome.
    let rejections =
        "E4000 E4001 E4030 E4031 E4040 E4050 E4130 E4140 E4210 E4290 E4291 E4310 E5010";
    for kind in "forward sticky chance redirect respond health over not shadow"
        .split(' ')
        .chain(rejections.split(' '))
    {
        assert!(
            outcomes.0.get(kind) >= Some(&10),
            "too few requests met {kind}: {:?}",
            outcomes.0
        );
    }
}

/// How often each kind of outcome occurred.
#[derive(Default)]
struct OutcomeCounts(BTreeMap<String, u64>);

impl OutcomeCounts {
    fn count(&mut self, kind: &str) {
        *self.0.entry(kind.to_string()).or_default() += 1;
    }
}

/// Explains a request first, and then decides it.
#[track_caller]
fn check(
    running: &RunningNode,
    world: &OfflineWorld,
    request: &ExplainRequest,
    random: &mut SeededRandom,
    outcomes: &mut OutcomeCounts,
) {
    let node = &running.node;
    world.random_bits.store(random.next(), Relaxed);
    let explanation = explain(node, request).expect("a question that can be answered");

    let parsed = request.parse().expect("a request");
    let listener = listener(running, &explanation.listener);
    let address = SocketAddr::new(
        request
            .client_ip
            .expect("every test request has an address"),
        40_000,
    );

    let caller = ConnectionContext::for_test(
        &node.requests,
        &listener,
        address,
        parsed.server_name.as_deref(),
    );

    let mut parts = parsed.parts.clone();
    let uri = parsed.parts.uri.clone();
    let snapshot = node.snapshot.load_full();
    let mut request_context = RequestContext::new(&caller, &parts, None);
    let mut kept = None;

    let arrival = Arrival {
        uri: &uri,
        declared_length: parsed.declared,
        connection: caller.info(),
        snapshot: &snapshot,
    };
    let decision = admit(
        &mut parts,
        &mut IncomingBody::Empty,
        &arrival,
        &mut kept,
        &mut *request_context,
    )
    .now_or_never();

    let (chosen, path) = match &decision {
        Some(Ok(AdmittedRequest {
            action: ResolvedAction::Forward(target),
            ..
        })) => (
            Some(target.to.service.service.name.to_string()),
            Some(target.path.to_string()),
        ),
        _ => (None, None),
    };

    let route = request_context
        .report
        .route
        .as_ref()
        .map(|live| live.route.id.to_string());

    let verdict = verdict(decision);
    let about = || format!("{request:?}\n{explanation}");
    assert_eq!(explanation.verdict, verdict, "{}", about());
    assert_eq!(
        explanation.route.as_ref().map(|taken| taken.id.clone()),
        route,
        "{}",
        about()
    );

    assert_eq!(
        explanation
            .service
            .as_ref()
            .map(|chosen| chosen.name.clone()),
        chosen,
        "{}",
        about()
    );
    assert_eq!(
        explanation
            .service
            .as_ref()
            .map(|chosen| chosen.path.clone()),
        path,
        "{}",
        about()
    );

    if explanation.understood.is_some() {
        assert_eq!(
            explanation
                .understood
                .as_ref()
                .map(|understood| understood.client_ip),
            Some(request_context.report.client_ip),
            "{}",
            about()
        );
    }

    match (&explanation.verdict, &explanation.service) {
        (ExplainVerdict::Reject { code, .. }, _) => outcomes.count(code),
        (
            ExplainVerdict::Forward,
            Some(ChosenService {
                by: ServiceChoiceReason::Sticky,
                ..
            }),
        ) => outcomes.count("sticky"),
        (
            ExplainVerdict::Forward,
            Some(ChosenService {
                by: ServiceChoiceReason::Chance,
                ..
            }),
        ) => outcomes.count("chance"),
        (ExplainVerdict::Forward, _) => outcomes.count("forward"),
        (ExplainVerdict::Redirect { .. }, _) => outcomes.count("redirect"),
        (ExplainVerdict::Respond { .. } | ExplainVerdict::Files | ExplainVerdict::Account, _) => {
            outcomes.count("respond")
        }
        (ExplainVerdict::Health, _) => outcomes.count("health"),
        (ExplainVerdict::AwaitsIdentity, _) => outcomes.count("awaits identity"),
    }

    for other in &explanation.others {
        outcomes.count(if other.how == OtherRouteReason::Over {
            "over"
        } else {
            "not"
        });
    }

    if explanation
        .limits
        .iter()
        .any(|limit| limit.answer == ExplainedLimitResult::ShadowRefusal)
    {
        outcomes.count("shadow");
    }

    request_context.head_ready(http::StatusCode::OK);
}

fn listener(running: &RunningNode, name: &str) -> Arc<LiveListener> {
    let listeners = running.node.listeners.lock();
    let mut live = listeners.values().map(|serves| serves.borrow().clone());
    live.find(|live| live.name.as_str() == name)
        .expect("the listener that was explained")
}

#[tokio::test]
async fn an_explanation_takes_nothing_from_limits() {
    let world = OfflineWorld::new();
    let text = "version = 1\n[listen.main]\nbind = \"127.0.0.1:80\"\n[admin]\nenabled = false\n\
                [[route]]\nmatch = \"/**\"\n\
                respond = { status = 204 }\nlimit = \"1/h per client_ip\"\n";
    let running = start(world.clone(), load(text, &world).expect("a configuration"))
        .await
        .expect("a node that starts");
    let request = ExplainRequest {
        certificate: None,
        caller: None,
        body: None,
        method: "GET".into(),
        url: "http://a.test/".into(),
        headers: BTreeMap::new(),
        client_ip: Some([192, 0, 2, 1].into()),
        listener: None,
    };

    for _ in 0..3 {
        let explanation = explain(&running.node, &request).expect("an explanation");
        assert_eq!(explanation.verdict, ExplainVerdict::Respond { status: 204 });
        assert_eq!(explanation.limits[0].remaining, Some(1));
    }
}

/// Reproducible random numbers.
struct SeededRandom(u64);

impl SeededRandom {
    /// SplitMix64.
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    fn once_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len() as u64) as usize]
    }
}

const METHODS: &[&str] = &[
    "GET", "GET", "GET", "POST", "POST", "PUT", "HEAD", "OPTIONS", "PURGE",
];
const HOSTS: &[&str] = &["a.test", "b.a.test", "c.b.a.test", "other.test"];
const SEGMENTS: &[&str] = &["a", "b", "c", "v1"];
const VALUES: &[&str] = &["1", "2", "3"];
const ADDRESSES: &[&str] = &[
    "192.0.2.1",
    "192.0.2.2",
    "198.51.100.7",
    "2001:db8::1",
    "10.0.0.1",
];

/// Returns a random configuration that is valid. Invalid ones are discarded.
fn configuration(random: &mut SeededRandom, world: &OfflineWorld) -> config::GatewayConfig {
    loop {
        if let Some(gateway) = load(&random_configuration(random), world) {
            return gateway;
        }
    }
}

fn load(text: &str, world: &OfflineWorld) -> Option<config::GatewayConfig> {
    let loaded = config_reader::load_text(Path::new("test.toml"), text, world);
    for problem in loaded.problems.iter().filter(|problem| problem.is_error()) {
        // Only errors are allowed that depend on a combination of random choices.
        assert!(
            matches!(problem.code, "E2041" | "E2024" | "E2043" | "E2044"),
            "{problem}\n{text}"
        );
    }

    loaded.gateway
}

fn random_configuration(random: &mut SeededRandom) -> String {
    let mut text = String::from(
        "version = 1\n[node]\ntrusted_proxies = [\"10.0.0.0/8\"]\n[admin]\nenabled = false\n\
         [telemetry]\naccess_log = { to = \"off\" }\n\
         [listen.plain]\nbind = \"127.0.0.1:80\"\nserve = [\"health\"]\n\
         bounds = { head_size = \"8KiB\", uri_size = \"128B\" }\n\
         [listen.secure]\nbind = \"127.0.0.1:443\"\ntls = { cert = \"a.pem\", key = \"a.key\" }\n\
         [service.s0]\nendpoints = [\"http://127.0.0.1:1\", \"http://127.0.0.1:2\"]\n\
         [service.s1]\nendpoints = [\"http://127.0.0.1:3\"]\nbalance = { hash = \"client_ip\" }\n\
         [service.s2]\nendpoints = [\"http://127.0.0.1:4\"]\n",
    );

    if random.once_in(4) {
        let redirect = random.pick(&["\"https\"", "{ port = 8443 }"]);
        let rule = random.pick(&["drop", "keep", "reject"]);
        text = text.replace(
            "serve =",
            &format!("redirect = {redirect}\nunderscores_in_headers = \"{rule}\"\nserve ="),
        );
    }

    for number in 0..3 {
        let rate = 1 + random.below(3);
        let burst = 1 + random.below(4);
        let key = random.pick(&["client_ip", "header:x-a", "host", "route", "cookie:c"]);
        let mode = random.pick(&["enforce", "enforce", "shadow"]);
        let missing = random.pick(&["share", "skip", "refuse"]);
        text += &format!(
            "[limit.l{number}]\nrate = \"{rate}/s\"\nburst = {burst}\nkey = \"{key}\"\n\
             mode = \"{mode}\"\nmissing = \"{missing}\"\n"
        );
    }

    for _ in 0..1 + random.below(12) {
        text += &random_route(random);
    }

    if random.once_in(2) {
        let limit = random.pick(&["l0", "l1", "l2"]);
        text += &format!(
            "[[route]]\nid = \"rest\"\nmatch = \"/**\"\npriority = -1\nlimit = [\"{limit}\"]\n\
             service = \"s1\"\nwebsocket = false\nallow = []\n"
        );
    }

    text
}

fn random_route(random: &mut SeededRandom) -> String {
    let methods = if random.once_in(2) {
        format!(
            "{} ",
            random.pick(&["GET", "POST", "GET,HEAD", "PUT,PURGE"])
        )
    } else {
        String::new()
    };

    let host = if random.once_in(2) {
        random.pick(&["a.test", "*.a.test", "*.test", "b.a.test"])
    } else {
        ""
    };

    let mut path = String::new();
    for index in 0..random.below(3) {
        path += "/";
        path += &if random.once_in(3) {
            format!("{{p{index}}}")
        } else {
            random.pick(SEGMENTS).to_string()
        };
    }

    match random.below(4) {
        0 => path += "/**",
        1 => path += "/{rest=**}",
        _ if path.is_empty() => path += "/",
        _ => {}
    }

    let mut text = format!("[[route]]\nmatch = \"{methods}{host}{path}\"\n");
    let mut add = |line: String| {
        text += &line;
        text += "\n";
    };

    if random.once_in(4) {
        let wanted = random.pick(&["\"1\"", "{ regex = \"[12]\" }", "{ present = true }"]);
        add(format!("headers = {{ x-a = {wanted} }}"));
    }

    if random.once_in(4) {
        let wanted = random.pick(&["\"1\"", "{ regex = \"[12]\" }", "{ present = true }"]);
        add(format!("query = {{ q = {wanted} }}"));
    }

    if random.once_in(8) {
        add("path_regex = \"/(a|b).*\"".into());
    }
    if random.once_in(2) {
        add(format!("priority = {}", random.below(1_000)));
    }

    if random.once_in(8) {
        add(format!(
            "listen = [\"{}\"]",
            random.pick(&["plain", "secure"])
        ));
    }

    if random.once_in(3) {
        let limit = random.pick(&[
            "\"l0\"",
            "\"l0\", \"l1\"",
            "\"l2\", \"l1\", \"l0\"",
            "\"2/s per client_ip,host\"",
            "\"l1\", \"1/s per header:x-b\"",
        ]);
        add(format!("limit = [{limit}]"));
    }

    match random.below(6) {
        0 => add("allow = [\"192.0.2.0/24\", \"2001:db8::/32\"]".into()),
        1 => add("allow = []\ndeny = [\"192.0.2.2\"]".into()),
        _ => add("allow = []".into()),
    }

    if random.once_in(3) {
        add("encoded_slash = \"keep\"".into());
    }
    if random.once_in(3) {
        add("semicolon = \"keep\"".into());
    }
    if random.once_in(3) {
        add("double_slash = \"keep\"\ndouble_escape = \"keep\"".into());
    }

    let captures = path.contains("{rest=**}");
    match random.below(6) {
        0 => add(format!(
            "respond = {{ status = {}, body = \"x\" }}",
            random.pick(&["200", "410", "418"])
        )),
        1 => add("redirect = { scheme = \"https\", port = 8443, status = 308 }".into()),
        2 if captures => {
            add("redirect = { path = \"/moved/{rest}\", status = 301, query = \"drop\" }".into())
        }
        3 | 4 => {
            add(
                "split = [{ service = \"s0\", weight = 3 }, { service = \"s1\", weight = 2 }, \
                 { service = \"s2\", weight = 1 }]"
                    .into(),
            );

            if random.once_in(2) {
                add(format!(
                    "sticky = \"{}\"",
                    random.pick(&["client_ip", "header:x-a", "cookie:c"])
                ));
            }
        }
        _ => {
            add("service = \"s0\"".into());
            match random.below(4) {
                0 if captures => add(
                    "request = { path = \"/in/{rest}\", query = { set = { a = \"b\" }, \
                     remove = [\"q\"] } }"
                        .into(),
                ),
                1 => add("max_body = \"1KiB\"".into()),
                2 => add("websocket = false".into()),
                3 => add("request = { query = { set = { a = \"{client_ip} {host}\", \
                          q = \"{client}\" } } }"
                    .into()),
                _ => {}
            }
        }
    }

    text
}

fn random_request(random: &mut SeededRandom) -> ExplainRequest {
    let mut path = String::new();
    for _ in 0..random.below(4) {
        let strange = [
            "%61", "..", ".", "", "a%2Fb", "a;b", "..;", "%zz", "%c3%a4", "%00", "a%5cb", "readyz",
            "%252F", "%e9",
        ];
        path += "/";

        path += if random.once_in(16) {
            random.pick(&strange)
        } else {
            random.pick(SEGMENTS)
        };
    }

    match random.below(24) {
        0 => path = "/readyz".into(),
        1 if random.once_in(4) => path += &"/long".repeat(40),
        2 => path += "/",
        _ if path.is_empty() => path += "/",
        _ => {}
    }

    if random.once_in(3) {
        path += &format!("?q={}&r=1", random.pick(VALUES));
    }

    let scheme = random.pick(&["http", "http", "https"]);
    let mut headers = BTreeMap::new();
    let mut add = |name: &str, value: &str| {
        headers.insert(name.to_string(), HeaderValues::One(value.to_string()));
    };

    for name in ["x-a", "x-b"] {
        if random.once_in(2) {
            add(name, random.pick(VALUES));
        }
    }

    match random.below(16) {
        0 => add(
            "host",
            random.pick(&[
                "A.test:80",
                "b.a.test.",
                "other.test",
                "c.b.a.test",
                "a b",
                "a.test:x",
            ]),
        ),
        1 => add(
            "transfer-encoding",
            random.pick(&["chunked", "gzip, chunked"]),
        ),
        2 => add(
            "content-length",
            random.pick(&["1", "1025", "1048577", "x"]),
        ),
        3 => {
            add("connection", "upgrade");
            add("upgrade", "websocket");
        }
        4 if random.once_in(8) => add("x_a", "1"),
        5 => add("connection", random.pick(&["x-a", "host", "close"])),
        6 => add(
            "x-forwarded-for",
            random.pick(&["192.0.2.1, 10.0.0.2", "nobody", "2001:db8::2"]),
        ),
        7 => add("x-forwarded-proto", "https"),
        8 if random.once_in(4) => add("x-large", &"x".repeat(9_000)),
        9 => {
            add("origin", "https://page.test");
            add(
                "access-control-request-method",
                random.pick(&["GET", "POST", "PUT"]),
            );
        }
        _ => {}
    }

    if random.once_in(3) {
        add("cookie", random.pick(&["c=1; d=2", "d=2", "c=", "c=3"]));
    }

    ExplainRequest {
        certificate: None,
        caller: None,
        body: None,
        method: if random.once_in(64) {
            random.pick(&["TRACE", "CONNECT"])
        } else {
            random.pick(METHODS)
        }
        .into(),
        url: format!("{scheme}://{}{path}", random.pick(HOSTS)),
        headers,
        client_ip: Some(random.pick(ADDRESSES).parse().expect("an address")),
        listener: None,
    }
}

/// A world whose time and random numbers are set by the test, and without connections.
struct OfflineWorld {
    began: Instant,
    passed: AtomicU64,
    random_bits: AtomicU64,
    files: Arc<InMemoryDisk>,
}

impl OfflineWorld {
    #[expect(
        clippy::disallowed_methods,
        reason = "an instant to count from; nothing depends on which"
    )]
    fn new() -> Arc<Self> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let names = vec!["a.test".to_string(), "*.a.test".to_string()];
        let mut certificate = CertificateParams::new(names).expect("names");
        certificate.not_before = rcgen::date_time_ymd(2000, 1, 1);
        certificate.not_after = rcgen::date_time_ymd(2100, 1, 1);

        let certificate = certificate.self_signed(&key).expect("a certificate");
        let files = [("a.pem", certificate.pem()), ("a.key", key.serialize_pem())];
        let files = files
            .into_iter()
            .map(|(name, text)| (PathBuf::from(name), text.into_bytes()))
            .collect();

        Arc::new(Self {
            began: Instant::now(),
            passed: AtomicU64::new(0),
            random_bits: AtomicU64::new(7),
            files: Arc::new(InMemoryDisk(Mutex::new(files))),
        })
    }

    fn pass(&self, time: Duration) {
        self.passed.fetch_add(time.as_millis() as u64, Relaxed);
    }
}

impl World for OfflineWorld {
    fn now(&self) -> Instant {
        self.began + Duration::from_millis(self.passed.load(Relaxed))
    }

    fn wall_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000)
    }

    fn random_u64(&self) -> u64 {
        self.random_bits.load(Relaxed)
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(Box::new(SilentListener(address)) as Box<dyn Listener>) })
    }

    /// Port 504 never answers, and all others refuse.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            if address.port() == 504 {
                std::future::pending().await
            } else {
                Err(io::ErrorKind::ConnectionRefused.into())
            }
        })
    }

    fn lookup<'a>(
        &'a self,
        _: &'a [SocketAddr],
        _: &'a dns::DnsQuery,
    ) -> BoxFuture<'a, dns::DnsResponse> {
        Box::pin(async { dns::DnsResponse::NotFound(dns::DnsNotFound::NoName) })
    }

    fn offload(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async move { work() })
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.files.clone()
    }
}

impl ConfigSource for OfflineWorld {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.files.read(path)
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn real_path(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(Path::new("/").join(path))
    }

    fn env(&self, _: &str) -> Option<String> {
        None
    }
}

/// A listener that never gets a connection.
struct SilentListener(SocketAddr);

impl Listener for SilentListener {
    fn poll_accept(&mut self, _: &mut Context<'_>) -> Poll<io::Result<(BoxStream, SocketAddr)>> {
        Poll::Pending
    }

    fn address(&self) -> SocketAddr {
        self.0
    }
}

struct InMemoryDisk(Mutex<HashMap<PathBuf, Vec<u8>>>);

impl Disk for InMemoryDisk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0
            .lock()
            .expect("no test panics with the files")
            .get(path)
            .cloned()
            .ok_or(io::ErrorKind::NotFound.into())
    }

    fn replace(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn replace_secret(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn open(&self, _: &Path) -> io::Result<Box<dyn cluster::DiskFile>> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn append(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn stamp(&self, path: &Path) -> io::Result<FileStamp> {
        let length = self.read(path)?.len() as u64;
        Ok(FileStamp {
            modified: Duration::ZERO,
            changed: Duration::ZERO,
            length,
            identity: 0,
        })
    }
}
