//! A node's own log: decides which lines are written, and hands them to a [`LogOutput`].
//!
//! The level of an area comes from an operator's override while that lasts, and otherwise from the
//! configuration. A line that is filtered out costs one atomic load, and is not formatted.

mod debug_budget;

pub use config::{LogArea, LogFilter, LogLevel};

use self::debug_budget::{DebugBudget, DebugVerdict};
use crate::{lock, url_secrets};
use std::{
    fmt,
    sync::{
        Arc, LazyLock, Mutex,
        atomic::{AtomicU8, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The most characters of a debug line.
const DEBUG_LINE_MAX: usize = 1_000;

/// Logs a line if the level of its area allows it:
/// `log!(world.log(), Warn, Disk, "cannot write {file}: {error}")`.
///
/// No line may contain a secret, so none has a header or a body. The log itself hides the user
/// information and the query of URLs.
#[macro_export]
macro_rules! log {
    ($log:expr, $level:ident, $area:ident, $($text:tt)+) => {{
        let log: &$crate::log::NodeLog = &$log;
        let (level, area) = ($crate::log::LogLevel::$level, $crate::log::LogArea::$area);
        if log.may_write(level, area) {
            log.write(level, area, format_args!($($text)+));
        }
    }};
}

/// Where the lines of a log go.
pub trait LogOutput: Send + Sync {
    /// The clock by which overrides expire.
    fn now(&self) -> Instant;

    /// Writes a line. Never blocks, and returns `false` if it dropped the line.
    fn write(&self, level: LogLevel, line: String) -> bool;

    /// Writes a text that has no level. Never blocks.
    fn print(&self, _text: &str) {}

    /// Waits briefly for lines that are still queued.
    fn flush(&self) {}
}

/// A handle to the log of one node. The default one writes nothing.
#[derive(Clone, Default)]
pub struct NodeLog(Arc<SharedLog>);

#[derive(Default)]
struct SharedLog {
    output: Option<Box<dyn LogOutput>>,
    /// For each area, the most verbose level that the configuration or the override allows.
    ceilings: [AtomicU8; LogArea::ALL.len()],
    state: Mutex<LogState>,
    dropped: AtomicU64,
}

#[derive(Default)]
struct LogState {
    configured: LogFilter,
    overridden: Option<(LogFilter, Instant)>,
    budget: DebugBudget,
}

/// The levels of a log at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogLevels {
    pub configured: LogFilter,
    pub current: LogFilter,
    /// How long an operator's override still lasts.
    pub override_left: Option<Duration>,
}

impl NodeLog {
    pub fn new(output: impl LogOutput + 'static) -> Self {
        let log = Self(Arc::new(SharedLog {
            output: Some(Box::new(output)),
            ..SharedLog::default()
        }));
        log.configure(LogFilter::default());
        log
    }

    /// A log that writes nothing, for code that runs outside a node.
    pub fn silent() -> &'static Self {
        static SILENT: LazyLock<NodeLog> = LazyLock::new(NodeLog::default);
        &SILENT
    }

    /// Whether a line is worth formatting. [`Self::write`] may still filter it out.
    #[inline]
    pub fn may_write(&self, level: LogLevel, area: LogArea) -> bool {
        level as u8 <= self.0.ceilings[area as usize].load(Relaxed)
    }

    #[cold]
    pub fn write(&self, level: LogLevel, area: LogArea, text: impl fmt::Display) {
        let Some(output) = &self.0.output else { return };
        let now = output.now();
        if level > self.levels_at(now).current.level_of(area) {
            return;
        }

        if level == LogLevel::Debug {
            self.write_debug(&**output, area, &text, now);
        } else {
            self.emit(&**output, level, line_of(area, &text));
        }
    }

    fn write_debug(
        &self,
        output: &dyn LogOutput,
        area: LogArea,
        text: &dyn fmt::Display,
        now: Instant,
    ) {
        let line = debug_line(area, text);
        let verdict = lock(&self.0.state).budget.admit(area, line.len(), now);
        if verdict == DebugVerdict::Write {
            return self.emit(output, LogLevel::Debug, line);
        }

        self.0.dropped.fetch_add(1, Relaxed);
        if let DebugVerdict::BeginDropping(exceeded) = verdict {
            self.emit(
                output,
                LogLevel::Debug,
                format!("{}: {exceeded}", area.name()),
            );
        }
    }

    fn emit(&self, output: &dyn LogOutput, level: LogLevel, line: String) {
        if !output.write(level, line) {
            self.0.dropped.fetch_add(1, Relaxed);
        }
    }

    /// Writes a text whatever the levels are, such as the summary of a start.
    pub fn print(&self, text: &str) {
        if let Some(output) = &self.0.output {
            output.print(text);
        }
    }

    /// Sets the levels that apply while there is no override.
    pub fn configure(&self, filter: LogFilter) {
        let mut state = lock(&self.0.state);
        state.configured = filter;
        self.publish(&state);
    }

    /// Replaces the operator's override by one that lasts for the given time, or ends it.
    pub fn set_override(&self, filter: Option<(LogFilter, Duration)>) {
        let Some(output) = &self.0.output else { return };
        let mut state = lock(&self.0.state);
        state.overridden = filter.map(|(filter, lasts)| (filter, output.now() + lasts));
        state.budget = DebugBudget::default();
        self.publish(&state);
    }

    pub fn levels(&self) -> LogLevels {
        match &self.0.output {
            Some(output) => self.levels_at(output.now()),
            None => LogLevels::default(),
        }
    }

    /// The number of lines that exceeded the bounds of `debug`, or that the output did not take.
    pub fn dropped(&self) -> u64 {
        self.0.dropped.load(Relaxed)
    }

    /// Waits briefly for lines that are still queued, before the process exits.
    pub fn flush(&self) {
        if let Some(output) = &self.0.output {
            output.flush();
        }
    }

    /// Returns the levels. An override that has expired is forgotten, and the log says so.
    fn levels_at(&self, now: Instant) -> LogLevels {
        let mut state = lock(&self.0.state);
        let expired = state.overridden.take_if(|(_, end)| *end <= now);
        if expired.is_some() {
            self.publish(&state);
        }

        let levels = LogLevels {
            configured: state.configured,
            current: state.current(),
            override_left: state.overridden.map(|(_, end)| end - now),
        };
        drop(state);

        if let Some((filter, _)) = expired {
            log!(self, Info, Node, "temporary log level `{filter}` expired");
        }
        levels
    }

    /// The configured level counts too, so that a quieter override is noticed when it expires.
    fn publish(&self, state: &LogState) {
        let current = state.current();
        for (area, ceiling) in LogArea::ALL.iter().zip(&self.0.ceilings) {
            let level = current
                .level_of(*area)
                .max(state.configured.level_of(*area));
            ceiling.store(level as u8, Relaxed);
        }
    }
}

impl LogState {
    fn current(&self) -> LogFilter {
        match self.overridden {
            Some((filter, _)) => filter.over(self.configured),
            None => self.configured,
        }
    }
}

impl fmt::Debug for NodeLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeLog")
    }
}

fn line_of(area: LogArea, text: &dyn fmt::Display) -> String {
    url_secrets::hide(format_args!("{}: {text}", area.name()))
}

/// Debug lines quote what peers and servers have sent, which must not begin a line of its own.
fn debug_line(area: LogArea, text: &dyn fmt::Display) -> String {
    line_of(area, text)
        .chars()
        .take(DEBUG_LINE_MAX)
        .map(|character| {
            if character.is_control() {
                ' '
            } else {
                character
            }
        })
        .collect()
}

#[cfg(test)]
mod tests;
