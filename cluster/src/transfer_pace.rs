//! Chooses how many bytes a node asks a peer for at a time, so that each reply takes about a second
//! on any line.
//!
//! Every request has a timeout of some seconds. With replies of a fixed size, a line that is too
//! slow for one would never make progress.

use std::time::Duration;

/// The smallest reply size that is asked for. It has room for the longest record.
const REPLY_MIN: usize = proto::records::BYTES_MAX + 1_024;

/// The largest reply. Records take several times the space in memory.
const REPLY_MAX: usize = 512 << 10;

const REPLY_FIRST: usize = 32 << 10;
const REPLY_TIME: Duration = Duration::from_secs(1);

/// A short reply may have fitted into the buffers of a slow line, so the next one is at most this
/// many times as long.
const GROWTH_MAX: usize = 4;

#[derive(Clone, Copy, Debug)]
pub struct TransferPace {
    bytes: usize,
}

impl Default for TransferPace {
    fn default() -> Self {
        Self { bytes: REPLY_FIRST }
    }
}

impl TransferPace {
    pub fn bytes(self) -> usize {
        self.bytes
    }

    pub fn received(&mut self, length: usize, took: Duration) {
        let in_time = (length as f64
            * REPLY_TIME.div_duration_f64(took.max(Duration::from_millis(1))))
            as usize;
        let next = if took > REPLY_TIME {
            in_time
        } else {
            in_time.min(GROWTH_MAX * length).max(self.bytes)
        };
        self.bytes = next.clamp(REPLY_MIN, REPLY_MAX);
    }

    pub fn failed(&mut self) {
        self.bytes = REPLY_MIN;
    }

    /// Returns the path by which a peer is asked for `page` in the current size.
    pub fn path(self, page: &str) -> String {
        format!("{page}/{}", self.bytes)
    }

    /// Splits such a path into the page and the size of the reply. A path without a size gets the
    /// largest.
    pub fn read_path(path: &str) -> Option<(&str, usize)> {
        let Some((page, bytes)) = path.split_once('/') else {
            return Some((path, REPLY_MAX));
        };
        Some((
            page,
            bytes.parse::<usize>().ok()?.clamp(REPLY_MIN, REPLY_MAX),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_reply_comes_near_the_timeout_and_a_fast_line_gets_the_largest() {
        for (bytes_per_second, expected) in [
            (10_000, REPLY_MIN..=REPLY_MIN),
            (125_000, 100_000..=125_000),
            (1 << 30, REPLY_MAX..=REPLY_MAX),
        ] {
            let mut pace = TransferPace::default();
            for _ in 0..6 {
                let took = Duration::from_secs_f64(
                    0.15 + pace.bytes() as f64 / f64::from(bytes_per_second),
                );
                assert!(
                    took < Duration::from_secs(4),
                    "{bytes_per_second}: {took:?}"
                );

                pace.received(pace.bytes(), took);
            }

            assert!(
                expected.contains(&pace.bytes()),
                "{bytes_per_second}: {pace:?}"
            );
        }
    }

    #[test]
    fn short_quick_replies_do_not_change_the_size() {
        let mut pace = TransferPace::default();
        pace.received(100, Duration::ZERO);
        assert_eq!(pace.bytes(), REPLY_FIRST);
    }

    #[test]
    fn a_peer_is_told_a_size_and_keeps_its_own_limits() {
        assert_eq!(TransferPace::default().path("page"), "page/32768");

        let sizes = ["page", "page/32768", "page/0", "page/99999999", "page/x"]
            .map(|path| Some(TransferPace::read_path(path)?.1));
        assert_eq!(
            sizes,
            [
                Some(REPLY_MAX),
                Some(32_768),
                Some(REPLY_MIN),
                Some(REPLY_MAX),
                None
            ]
        );
    }
}
