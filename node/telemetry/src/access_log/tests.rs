use super::*;
use crate::otlp::Signal;
use cluster::{
    BoxFuture, BoxStream, FileStamp, Listener,
    dns::{DnsQuery, DnsResponse},
};
use http::{HeaderMap, StatusCode};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Instant, SystemTime, UNIX_EPOCH},
};
use tokio::sync::mpsc;

/// A world with a disk for one log file, which may be full.
struct LogDiskWorld(Arc<LogDisk>);

struct LogDisk {
    written: mpsc::UnboundedSender<(PathBuf, String)>,
    full: bool,
}

impl World for LogDiskWorld {
    fn now(&self) -> Instant {
        unreachable!("the line contains the time")
    }

    fn wall_time(&self) -> SystemTime {
        unreachable!("the line contains the time")
    }

    fn random_u64(&self) -> u64 {
        unreachable!("a log needs no random numbers")
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        unreachable!("a log has no sockets")
    }

    fn connect(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        unreachable!("a log has no sockets")
    }

    fn lookup<'a>(&'a self, _: &'a [SocketAddr], _: &'a DnsQuery) -> BoxFuture<'a, DnsResponse> {
        unreachable!("a log has no sockets")
    }

    fn offload(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async { work() })
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.0.clone()
    }
}

impl Disk for LogDisk {
    fn append(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        if self.full {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let text = String::from_utf8(content.to_vec()).expect("lines are UTF-8");
        self.written
            .send((path.into(), text))
            .expect("the test listens");
        Ok(())
    }

    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        unreachable!("a log only appends")
    }

    fn replace(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        unreachable!("a log only appends")
    }

    fn replace_secret(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        unreachable!("a log only appends")
    }

    fn open(&self, _: &Path) -> io::Result<Box<dyn cluster::DiskFile>> {
        unreachable!("a log only appends")
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        unreachable!("a log only appends")
    }

    fn stamp(&self, _: &Path) -> io::Result<FileStamp> {
        unreachable!("a log only appends")
    }
}

fn log_world(full: bool) -> (LogDiskWorld, mpsc::UnboundedReceiver<(PathBuf, String)>) {
    let (written, received) = mpsc::unbounded_channel();
    (LogDiskWorld(Arc::new(LogDisk { written, full })), received)
}

fn access_log(threads: usize) -> AccessLog {
    AccessLog::new(
        threads,
        Counter::default(),
        ExportQueue::new(Signal::Logs, Counter::default()),
    )
}

fn policy() -> AccessLogPolicy {
    let ratio = config::Ratio(1.0);
    let log = config::AccessLogConfig {
        to: AccessLogTarget::Stdout,
        success: ratio,
        errors: ratio,
        headers: Vec::new(),
        claims: Vec::new(),
        redact: Vec::new(),
        show_query: Vec::new(),
        credential_parameters: Vec::new(),
        format: None,
    };

    let node = config::NodeConfig {
        name: "west-1".into(),
        region: "west".into(),
        zone: "1".into(),
        state_dir: None,
        workers: None,
        max_connections: 1,
        max_connections_per_address: 1,
        upload_dir: "/var/tmp".into(),
        upload_space: config::ByteSize(0),
        memory: None,
        overload: false,
        trusted_proxies: Vec::new(),
        client_ip_headers: Vec::new(),
        dns: Vec::new(),
        drain_wait: Duration::ZERO,
        drain_bound: Duration::ZERO,
    };

    AccessLogPolicy::new(&log, &node, &config::Revision("a1f3c9".into()), None)
}

fn write(log: &AccessLog, policy: &AccessLogPolicy, path: &str) {
    let line = AccessLogLine {
        delivery: None,
        wall: UNIX_EPOCH,
        request_id: "1",
        trace: None,
        method: "GET",
        scheme: protocol::caller_address::Scheme::Http,
        listener: "main",
        sni: None,
        host: None,
        path,
        query: None,
        route: None,
        status: StatusCode::OK,
        error_code: None,
        bytes_in: 0,
        bytes_out: 0,
        duration: Duration::ZERO,
        upstream_duration: None,
        service: None,
        upstream: None,
        retries: 0,
        attempts: &[],
        cache: None,
        body_problem: None,
        rules: None,
        cost: None,
        limit: None,
        client: None,
        key: None,
        peer_ip: [127, 0, 0, 1].into(),
        client_ip: [127, 0, 0, 1].into(),
        tls: None,
        proto: "HTTP/2",
        headers: &HeaderMap::new(),
        identity: None,
    };
    log.write(policy, &line);
}

#[tokio::test]
async fn lines_are_written_to_the_current_target() {
    let (world, mut received) = log_world(false);
    let log = access_log(2);
    let policy = policy();
    log.send_to(&AccessLogTarget::File("first".into()));
    write(&log, &policy, "/1");
    write(&log, &policy, "/2");

    log.flush(&world).await.expect("there is room");
    log.flush(&world).await.expect("there is room");
    log.send_to(&AccessLogTarget::File("second".into()));
    log.send_to(&AccessLogTarget::Off);
    write(&log, &policy, "/3");
    log.flush(&world).await.expect("there is room");
    drop(world);

    let mut seen = Vec::new();
    while let Some((path, text)) = received.recv().await {
        let paths: Vec<_> = ["/1", "/2", "/3"]
            .into_iter()
            .filter(|path| text.contains(&format!("\"{path}\"")))
            .collect();
        assert_eq!(text.lines().count(), paths.len());
        seen.push((path, paths));
    }

    assert_eq!(
        seen,
        [
            ("first".into(), vec!["/1", "/2"]),
            ("second".into(), vec!["/3"])
        ]
    );
}

#[tokio::test]
async fn lines_are_written_without_an_explicit_flush() {
    let (world, mut received) = log_world(false);
    let log = Arc::new(access_log(1));
    log.send_to(&AccessLogTarget::File("log".into()));
    let running = tokio::spawn({
        let log = log.clone();
        async move { log.run(&world, |error| panic!("{error}")).await }
    });

    let policy = policy();
    let mut written = 0;
    let mut read = 0;
    for _ in 0..3 {
        for _ in 0..1_000 {
            write(&log, &policy, "/");
            written += 1;
        }

        while read < written {
            read += received
                .recv()
                .await
                .expect("the log runs")
                .1
                .lines()
                .count();
        }
    }

    running.abort();
    assert_eq!((read, log.dropped.get()), (3_000, 0));
}

#[tokio::test]
async fn lines_that_do_not_fit_are_dropped_and_counted() {
    let (world, mut received) = log_world(false);
    let log = access_log(1);
    let policy = policy();
    log.send_to(&AccessLogTarget::File("log".into()));
    let path = "/long".repeat(200);
    for _ in 0..2_000 {
        write(&log, &policy, &path);
    }

    log.flush(&world).await.expect("there is room");
    let (_, text) = received.recv().await.expect("something fitted");
    assert!(text.len() <= BUFFER_MAX && text.ends_with("}\n"));
    assert_eq!(text.lines().count() as u64 + log.dropped.get(), 2_000);
}

#[tokio::test]
async fn lines_for_a_full_disk_are_counted_and_reported() {
    let (world, _received) = log_world(true);
    let log = access_log(1);
    let policy = policy();
    write(&log, &policy, "/1");
    assert_eq!(
        log.flush(&world).await.expect_err("nowhere to go").kind(),
        io::ErrorKind::NotFound
    );

    log.send_to(&AccessLogTarget::File("log".into()));
    write(&log, &policy, "/2");
    write(&log, &policy, "/3");
    assert_eq!(
        log.flush(&world)
            .await
            .expect_err("the disk is full")
            .kind(),
        io::ErrorKind::StorageFull
    );
    assert_eq!(log.dropped.get(), 3);
}

#[test]
fn lines_of_more_threads_than_buffers_are_all_kept_in_the_order_of_their_thread() {
    let log = &access_log(2);
    let lines_of = |thread: u8| {
        (0..=u8::MAX)
            .cycle()
            .take(20_000)
            .map(move |number| [thread, number])
    };

    std::thread::scope(|scope| {
        for thread in 0..8 {
            scope.spawn(move || {
                for line in lines_of(thread) {
                    assert!(log.buffer_line(thread.into(), &line));
                }
            });
        }
    });

    let kept: Vec<u8> = log.buffers.iter().flat_map(LineBuffer::take).collect();
    assert!((0..8).all(|thread| {
        kept.chunks(2)
            .filter(|line| line[0] == thread)
            .eq(lines_of(thread))
    }));
}
