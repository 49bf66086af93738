//! An operator's change of log levels, whether it comes from the admin API or from another member.

use api::log::{LogLevelOrder, LogLevelReport};
use cluster::{
    log,
    log::{LogFilter, NodeLog},
};
use config::{LogFilterError, UnitError, format_duration, parse_duration};
use std::{fmt, time::Duration};

const LASTS_DEFAULT: Duration = Duration::from_secs(600);
const LASTS_MAX: Duration = Duration::from_secs(86_400);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogOrder {
    Set { filter: LogFilter, lasts: Duration },
    Reset,
}

#[derive(Debug, thiserror::Error)]
pub enum LogOrderError {
    #[error("{0}; {help}", help = .0.help())]
    Filter(LogFilterError),
    #[error("invalid duration: {0}")]
    Duration(UnitError),
    #[error(
        "duration must be between 1s and 24h; to change the log level permanently, set `log` in \
         `[telemetry]`"
    )]
    OutOfRange,
    #[error("`for` requires `level`")]
    DurationWithoutLevel,
}

impl LogOrder {
    pub fn from_request(request: &LogLevelOrder) -> Result<Self, LogOrderError> {
        let Some(level) = &request.level else {
            return match request.duration {
                Some(_) => Err(LogOrderError::DurationWithoutLevel),
                None => Ok(Self::Reset),
            };
        };

        let filter = level.parse().map_err(LogOrderError::Filter)?;
        let lasts = match &request.duration {
            Some(text) => parse_duration(text).map_err(LogOrderError::Duration)?,
            None => LASTS_DEFAULT,
        };
        if !(Duration::from_secs(1)..=LASTS_MAX).contains(&lasts) {
            return Err(LogOrderError::OutOfRange);
        }

        Ok(Self::Set { filter, lasts })
    }

    pub(super) fn to_request(self) -> LogLevelOrder {
        match self {
            Self::Set { filter, lasts } => LogLevelOrder {
                level: Some(filter.to_string()),
                duration: Some(format!("{}ms", lasts.as_millis())),
                all_nodes: None,
            },
            Self::Reset => LogLevelOrder::default(),
        }
    }

    /// The change is logged at the configured level, so that a quiet override does not hide itself.
    pub fn carry_out(self, log: &NodeLog) -> LogLevelReport {
        log.set_override(None);
        log!(log, Info, Node, "log level {self}");
        if let Self::Set { filter, lasts } = self {
            log.set_override(Some((filter, lasts)));
        }

        log_level_report(log)
    }
}

impl fmt::Display for LogOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set { filter, lasts } => {
                write!(f, "set to `{filter}` for {}", format_duration(*lasts))
            }
            Self::Reset => f.write_str("reset"),
        }
    }
}

pub fn log_level_report(log: &NodeLog) -> LogLevelReport {
    let levels = log.levels();
    LogLevelReport {
        level: levels.current.to_string(),
        configured: levels.configured.to_string(),
        expires_in_ms: levels.override_left.map(|left| left.as_millis() as u64),
        dropped: log.dropped(),
    }
}
