//! Decides when an episode of load shedding begins and ends, so that a node that hovers around a
//! threshold emits two events and not thousands.

use std::time::{Duration, Instant};

/// How long the node has to refuse nothing before an episode of load shedding counts as over.
const END_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EpisodeChange {
    Began,
    Ended { lasted: Duration, refused: u64 },
}

#[derive(Default)]
pub(super) struct Episodes(Option<Episode>);

struct Episode {
    began: Instant,
    calm_since: Option<Instant>,
    refused: u64,
}

impl Episodes {
    pub(super) fn is_open(&self) -> bool {
        self.0.is_some()
    }

    /// Returns whether an episode of load shedding begins or ends now. `refused` counts the
    /// requests refused since the last call.
    pub(super) fn update(
        &mut self,
        is_calm: bool,
        refused: u64,
        now: Instant,
    ) -> Option<EpisodeChange> {
        let Some(episode) = &mut self.0 else {
            self.0 = (!is_calm || refused > 0).then_some(Episode {
                began: now,
                calm_since: None,
                refused,
            });
            return self.is_open().then_some(EpisodeChange::Began);
        };

        episode.refused += refused;
        episode.calm_since = match episode.calm_since {
            _ if !is_calm => None,
            Some(since) if refused == 0 => Some(since),
            _ => Some(now),
        };

        let calm_since = episode
            .calm_since
            .filter(|since| now.saturating_duration_since(*since) >= END_AFTER)?;
        self.0.take().map(|ended| EpisodeChange::Ended {
            lasted: calm_since.saturating_duration_since(ended.began),
            refused: ended.refused,
        })
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an instant to count from")]
mod tests {
    use super::*;

    #[test]
    fn pressure_that_comes_and_goes_is_one_episode() {
        let (start, mut episodes) = (Instant::now(), Episodes::default());
        let ended = Some(EpisodeChange::Ended {
            lasted: Duration::from_secs(7),
            refused: 12,
        });

        for (second, is_calm, refused, expected) in [
            (0, true, 0, None),
            (1, false, 0, Some(EpisodeChange::Began)),
            (2, true, 5, None),
            (6, false, 0, None),
            (7, true, 0, None),
            (8, true, 7, None),
            (12, true, 0, None),
            (13, true, 0, ended),
            (14, true, 0, None),
        ] {
            assert_eq!(
                episodes.update(is_calm, refused, start + Duration::from_secs(second)),
                expected,
                "at second {second}"
            );
        }
    }
}
