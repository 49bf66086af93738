//! What callers and services observed in a run. The invariants are checked against this record.

use crate::{SIMULATION, shim, trace::Trace};
use cluster::lock;
use hyper::{Method, StatusCode};
use std::{
    collections::BTreeMap,
    fmt, fs, io,
    panic::PanicHookInfo,
    process,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

/// Identifies a request of a run by its caller and its number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Id {
    pub(crate) caller: u32,
    pub(crate) number: u32,
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.caller, self.number)
    }
}

impl Id {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (caller, number) = text.split_once('-')?;
        Some(Self {
            caller: caller.parse().ok()?,
            number: number.parse().ok()?,
        })
    }
}

/// One request and what is known about it.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    pub(crate) method: Method,
    pub(crate) limited: bool,
    /// The body that the service sends if it gets the whole request.
    pub(crate) echo: String,
    pub(crate) asked: Duration,
    pub(crate) answers: Vec<(Duration, RequestOutcome)>,
    /// The caller disconnected before it had an answer.
    pub(crate) given_up: bool,
    /// How often the request reached the service.
    pub(crate) arrivals: u32,
    /// How often the request arrived on a connection that had carried another request before.
    pub(crate) reused: u32,
    /// The service misbehaved in a way that the node may answer with an error.
    pub(crate) service_misbehaved: bool,
    /// The service closed its connection, or stopped sending, while it may have been answering this
    /// request.
    pub(crate) cut: bool,
    /// The node crashed before it answered, or so soon after that the access log may lack the
    /// request.
    pub(crate) crashed: bool,
}

impl Exchange {
    /// The answer, if there is exactly one.
    pub(crate) fn answer(&self) -> Option<&(Duration, RequestOutcome)> {
        match self.answers.as_slice() {
            [answer] => Some(answer),
            _ => None,
        }
    }

    pub(crate) fn refused(&self) -> bool {
        matches!(
            self.answer(),
            Some((
                _,
                RequestOutcome::Whole {
                    status: StatusCode::TOO_MANY_REQUESTS,
                    ..
                }
            ))
        )
    }
}

/// How a request ended for the caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestOutcome {
    Whole {
        status: StatusCode,
        /// The request that the service says it answered.
        id: Option<Id>,
        echo: String,
        /// Value of `Retry-After` in seconds.
        again: Option<u64>,
    },
    /// The connection ended or sent invalid HTTP after the head of the response.
    Broken(String),
    /// The connection ended or sent invalid HTTP before the head of the response.
    None(String),
}

/// A handle to the record of a run, shared by all its participants.
#[derive(Clone)]
pub(crate) struct History {
    record: Arc<Mutex<RunRecord>>,
    trace: Trace,
}

#[derive(Default)]
pub(crate) struct RunRecord {
    pub(crate) exchanges: BTreeMap<Id, Exchange>,
    /// When the service closed connections without a response.
    pub(crate) closed_by_service: Vec<Duration>,
    pub(crate) callers_done: u32,
    pub(crate) panics: Vec<String>,
    /// Whether disks lose data that they reported as synced.
    pub(crate) disks_lose_data: bool,
    /// Names of threads other than the simulation's and the one that waits for it.
    pub(crate) threads: Vec<String>,
    /// One entry for each node that has drained.
    pub(crate) left: Vec<Left>,
    /// Request and status of each line in the access logs of drained nodes.
    pub(crate) logged: Vec<(Id, StatusCode)>,
}

/// What a node still holds after its drain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Left {
    pub(crate) connections: usize,
    pub(crate) listeners: usize,
    pub(crate) tasks: usize,
    /// How long the drain took.
    pub(crate) drained_in: Duration,
}

impl History {
    pub(crate) fn new(trace: Trace) -> Self {
        Self {
            record: Arc::default(),
            trace,
        }
    }

    /// Locks the record of the run. It is still valid if a panicking task has poisoned the lock.
    pub(crate) fn record(&self) -> MutexGuard<'_, RunRecord> {
        lock(&self.record)
    }

    pub(crate) fn asked(&self, id: Id, method: Method, path: &str, limited: bool, echo: String) {
        self.trace
            .line("caller", format_args!("{id} asks {method} {path}"));

        let exchange = Exchange {
            method,
            limited,
            echo,
            asked: shim::elapsed(),
            answers: Vec::new(),
            given_up: false,
            arrivals: 0,
            reused: 0,
            service_misbehaved: false,
            cut: false,
            crashed: false,
        };
        let before = self.record().exchanges.insert(id, exchange);
        assert!(before.is_none(), "a caller numbers its requests");
    }

    pub(crate) fn answered(&self, id: Id, answer: RequestOutcome) {
        match &answer {
            RequestOutcome::Whole { status, .. } if status.is_success() => self
                .trace
                .line("caller", format_args!("{id} got {}", status.as_u16())),
            RequestOutcome::Whole { status, echo, .. } => self.trace.line(
                "caller",
                format_args!("{id} got {}: {echo}", status.as_u16()),
            ),
            RequestOutcome::Broken(how) => self
                .trace
                .line("caller", format_args!("{id} got nothing whole: {how}")),
            RequestOutcome::None(how) => self
                .trace
                .line("caller", format_args!("{id} got nothing: {how}")),
        }

        let at = shim::elapsed();
        self.update(id, |exchange| exchange.answers.push((at, answer)));
    }

    pub(crate) fn given_up(&self, id: Id) {
        self.trace.line("caller", format_args!("{id} goes away"));
        self.update(id, |exchange| exchange.given_up = true);
    }

    /// `reused` says whether the connection had carried another request before. Returns how often
    /// the request has arrived so far.
    pub(crate) fn arrived(&self, host: &str, id: Id, reused: bool) -> u32 {
        self.trace.line(host, format_args!("{id} arrives"));
        let mut arrivals = 0;
        self.update(id, |exchange| {
            exchange.arrivals += 1;
            exchange.reused += u32::from(reused);
            arrivals = exchange.arrivals;
        });

        arrivals
    }

    /// The service closes a connection without a response. `latest` is the last request on it.
    pub(crate) fn service_closed(&self, latest: Option<Id>) {
        match latest {
            Some(id) => self
                .trace
                .line("service", format_args!("hangs up after {id}")),
            None => self.trace.line("service", "hangs up"),
        }

        self.record().closed_by_service.push(shim::elapsed());
        if let Some(id) = latest {
            self.update(id, |exchange| exchange.cut = true);
        }
    }

    /// The service misbehaves towards a request.
    pub(crate) fn service_misbehaved(&self, id: Id, how: &str) {
        self.trace.line("service", format_args!("{id} {how}"));
        self.update(id, |exchange| exchange.service_misbehaved = true);
    }

    /// The service answers a request before it has read all of it, and closes the connection
    /// without announcing it. By then the node may have sent another request on the connection.
    pub(crate) fn service_interrupted(&self, id: Id) {
        self.service_misbehaved(id, "is interrupted");
        self.record().closed_by_service.push(shim::elapsed());
    }

    /// The service begins a response and does not finish it in time.
    pub(crate) fn cut(&self, id: Id, how: &str) {
        self.service_misbehaved(id, how);
        self.update(id, |exchange| exchange.cut = true);
    }

    /// The node that this caller uses has crashed. Answers after `known` may be missing from its
    /// access log.
    pub(crate) fn crashed(&self, caller: u32, known: Duration) {
        let first = Id { caller, number: 0 };
        let last = Id {
            caller,
            number: u32::MAX,
        };
        for (_, exchange) in self.record().exchanges.range_mut(first..=last) {
            exchange.crashed |= exchange.answer().is_none_or(|(at, _)| *at >= known);
        }
    }

    pub(crate) fn panicked(&self, panic: &PanicHookInfo<'_>) {
        let place = panic
            .location()
            .map(|place| format!("{}:{}", place.file(), place.line()))
            .unwrap_or_default();

        let payload = panic.payload();
        let message = payload
            .downcast_ref::<&str>()
            .copied()
            .or_else(|| payload.downcast_ref::<String>().map(String::as_str));
        let text = format!(
            "{} at {place}",
            message.unwrap_or("something that is not text")
        );
        self.trace.line("panic", &text);

        // The panic may have begun while the record was locked.
        if let Ok(mut record) = self.record.try_lock() {
            // redb panics if a file lost synced data. The node catches that and treats it as a
            // damaged file.
            if !(record.disks_lose_data && place.contains("/redb-")) {
                record.panics.push(text);
            }
        }
    }

    /// Records the threads of this process. The order in which other threads run does not depend on
    /// the seed.
    #[expect(
        clippy::disallowed_methods,
        reason = "threads are listed in the kernel's files, not on a simulated disk"
    )]
    pub(crate) fn count_threads(&self) -> io::Result<()> {
        for thread in fs::read_dir("/proc/self/task")? {
            let thread = thread?;
            let name = fs::read(thread.path().join("comm"))?;
            let name = String::from_utf8_lossy(&name).trim().to_owned();
            if name != SIMULATION && thread.file_name() != process::id().to_string().as_str() {
                self.record().threads.push(name);
            }
        }

        Ok(())
    }

    pub(crate) fn caller_done(&self) {
        self.record().callers_done += 1;
    }

    fn update(&self, id: Id, change: impl FnOnce(&mut Exchange)) {
        change(
            self.record()
                .exchanges
                .get_mut(&id)
                .expect("the request has been recorded"),
        );
    }
}
