//! Decides when a certificate is renewed, and how long all nodes wait after an attempt. Times are
//! seconds since 1970.
//!
//! `task.rs` places the orders.

use cluster::backoff::doubled;
use records::acme::OrderAttempt;
use std::{sync::Arc, time::Duration};

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;

/// The time limit of one attempt to get a certificate. The next attempt continues its order.
pub(super) const ATTEMPT_MAX: Duration = Duration::from_secs(100);

/// The first and the longest backoff after a failed ACME order, in seconds. Let's Encrypt allows
/// five failed validations an hour; the sixth attempt is after 62 minutes.
const AFTER_ORDER: (u64, u64) = (2 * MINUTE, 6 * HOUR);

/// The first and the longest backoff, in seconds, after an attempt that placed no ACME order, and
/// so counts against no rate limit of the CA.
const AFTER_OUTAGE: (u64, u64) = (5, 15 * MINUTE);

/// In seconds: the wait if the ACME CA reports a rate limit without `Retry-After`, and the longest
/// wait that the CA can ask for.
const PAUSE: (u64, u64) = (HOUR, 8 * 24 * HOUR);

/// The age in seconds at which an ACME order is abandoned: while the host name is not validated,
/// and once it is.
const ORDER_MAX: (u64, u64) = (HOUR, 24 * HOUR);

/// The limit on remembered hashes of ACME settings with which an order has failed. Settings that
/// have not failed yet skip the backoff. Without these hashes, nodes with different configuration
/// files would therefore order alternately without any wait.
const SETTINGS_MAX: usize = 8;

/// The most characters of an error that are stored.
const ERROR_MAX: usize = 500;

/// Why an attempt to order an ACME certificate has not produced one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct OrderFailure {
    pub(super) text: String,
    /// Whether the attempt counts as a failed ACME order, which has the longer backoff: the CA has
    /// refused the order, or an order that it had accepted was abandoned.
    pub(super) is_counted: bool,
    /// Whether the ACME CA is still processing the order, so that the attempt does not count as a
    /// failure yet.
    pub(super) is_waiting: bool,
    pub(super) is_rate_limited: bool,
    /// The seconds of the CA's `Retry-After`.
    pub(super) retry_after: Option<u64>,
}

/// Returns when to renew a certificate: after two thirds of its lifetime or when the CA advises,
/// but with at least a tenth left.
pub(super) fn renewal_time(not_before: u64, not_after: u64, advised: Option<u64>) -> u64 {
    let lifetime = not_after.saturating_sub(not_before);
    advised.map_or(not_after - lifetime / 3, |advised| {
        advised.min(not_after - lifetime / 10)
    })
}

/// Returns when the next attempt to order a certificate may begin. `renewal` is `None` without a
/// certificate. Settings that have not failed yet skip shoal's own backoff.
pub(super) fn next_attempt(
    renewal: Option<u64>,
    attempt: &OrderAttempt,
    paused_until: u64,
    settings: u64,
) -> u64 {
    let is_corrected = !attempt.failed_with.is_empty() && !attempt.failed_with.contains(&settings);
    let due = if attempt.is_requested {
        0
    } else {
        renewal.unwrap_or(0)
    };

    due.max(if is_corrected {
        attempt.running_until
    } else {
        attempt.next
    })
    .max(paused_until)
}

pub(super) fn is_too_old(placed: u64, is_proved: bool, now: u64) -> bool {
    now >= placed + if is_proved { ORDER_MAX.1 } else { ORDER_MAX.0 }
}

/// Returns the record of an ACME attempt to store before the CA is contacted. It counts as a failed
/// order, because it stays if the node stops meanwhile.
pub(super) fn begun(before: &OrderAttempt, by: Arc<str>, settings: u64, now: u64) -> OrderAttempt {
    let others = before
        .failed_with
        .iter()
        .copied()
        .filter(|failed| *failed != settings);

    let (failures, error) = match before.running_until {
        0 => (before.failures, before.error.clone()),
        _ => (
            before.failures.saturating_add(1),
            Some(format!(
                "the previous order attempt, on node {}, did not finish",
                before.by
            )),
        ),
    };

    OrderAttempt {
        by,
        running_until: now + AFTER_ORDER.0,
        next: now + wait(AFTER_ORDER, before.orders),
        failures,
        orders: before.orders.saturating_add(1),
        error,
        is_requested: before.is_requested,
        failed_with: [settings]
            .into_iter()
            .chain(others)
            .take(SETTINGS_MAX)
            .collect(),
    }
}

/// Returns the record of an ACME attempt to store after a failure, and the end of the pause that
/// the CA has asked for, if any.
pub(super) fn failed(
    begun: &OrderAttempt,
    failure: &OrderFailure,
    now: u64,
) -> (OrderAttempt, Option<u64>) {
    let earlier_orders = begun.orders.saturating_sub(1);
    let (orders, wait) = match failure.is_counted {
        true => (begun.orders, wait(AFTER_ORDER, earlier_orders)),
        false => (
            earlier_orders,
            wait(
                AFTER_OUTAGE,
                if failure.is_waiting {
                    0
                } else {
                    begun.failures
                },
            ),
        ),
    };

    let error = failure
        .text
        .chars()
        .map(|it| if it.is_control() { ' ' } else { it })
        .take(ERROR_MAX)
        .collect();

    let failures = begun.failures.saturating_add((!failure.is_waiting).into());
    let pause = failure
        .retry_after
        .or(failure.is_rate_limited.then_some(PAUSE.0));
    let attempt = OrderAttempt {
        running_until: 0,
        next: now + wait,
        failures,
        orders,
        error: Some(error),
        ..begun.clone()
    };
    (attempt, pause.map(|pause| now + pause.min(PAUSE.1)))
}

/// Returns the record of an ACME attempt to store after a success. It delays the next order even if
/// the new certificate seems due for renewal at once: a clock may be wrong, or a node unable to
/// read the private key.
pub(super) fn succeeded(by: Arc<str>, lifetime: u64, now: u64) -> OrderAttempt {
    OrderAttempt {
        by,
        next: now + (lifetime / 4).clamp(10, 6 * HOUR),
        ..OrderAttempt::default()
    }
}

/// Returns the record of an ACME attempt to store when an operator requests a renewal. That ends
/// shoal's own backoff, but not a running attempt.
pub(super) fn requested(before: &OrderAttempt) -> OrderAttempt {
    OrderAttempt {
        next: before.running_until,
        is_requested: true,
        ..before.clone()
    }
}

fn wait((first, longest): (u64, u64), times: u32) -> u64 {
    doubled(
        Duration::from_secs(first),
        times,
        Duration::from_secs(longest),
    )
    .as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the start times of the first six attempts if each ends with `failure`; `None` stands
    /// for a crash.
    fn attempts(failure: Option<&OrderFailure>) -> Vec<u64> {
        let mut attempt = OrderAttempt::default();
        let mut paused_until = None;
        let one = |_| {
            let now = next_attempt(None, &attempt, paused_until.unwrap_or(0), 1);
            attempt = begun(&attempt, "a".into(), 1, now);
            if let Some(failure) = failure {
                (attempt, paused_until) = failed(&attempt, failure, now);
            }
            now
        };

        (0..6).map(one).collect()
    }

    #[test]
    fn failures_and_crashes_stay_within_five_orders_an_hour() {
        let counted = OrderFailure {
            is_counted: true,
            ..OrderFailure::default()
        };

        let expected = [0, 2, 6, 14, 30, 62].map(|minutes| minutes * MINUTE);
        assert_eq!(
            (attempts(Some(&counted)), attempts(None)),
            (expected.into(), expected.into())
        );
        assert_eq!(
            attempts(Some(&OrderFailure::default())),
            [0, 5, 15, 35, 75, 155]
        );
    }

    #[test]
    fn the_authority_is_left_alone_for_as_long_as_it_asks() {
        for (retry_after, expected) in [
            (None, HOUR),
            (Some(1), 2 * MINUTE),
            (Some(30 * HOUR), 30 * HOUR),
            (Some(u64::MAX), PAUSE.1),
        ] {
            let failure = OrderFailure {
                is_counted: true,
                is_rate_limited: true,
                retry_after,
                ..OrderFailure::default()
            };
            assert_eq!(attempts(Some(&failure))[1], expected);
        }

        let waiting = OrderAttempt {
            next: 900,
            ..OrderAttempt::default()
        };
        assert_eq!(
            [0, 500].map(|paused_until| next_attempt(
                Some(700),
                &requested(&waiting),
                paused_until,
                1
            )),
            [0, 500]
        );
    }

    #[test]
    fn corrected_settings_are_tried_at_once_and_only_once() {
        let refused = OrderFailure {
            is_counted: true,
            ..OrderFailure::default()
        };
        let after = |before: &OrderAttempt, settings| {
            failed(&begun(before, "a".into(), settings, 0), &refused, 0).0
        };

        let first = after(&OrderAttempt::default(), 1);
        assert_eq!(
            [1, 2].map(|settings| next_attempt(None, &first, 0, settings)),
            [2 * MINUTE, 0]
        );
        assert_eq!(
            [1, 2].map(|settings| next_attempt(None, &after(&first, 2), 0, settings)),
            [4 * MINUTE; 2]
        );
        assert_eq!(
            next_attempt(None, &first, 50, 2),
            50,
            "the authority's own pause stays"
        );
    }

    #[test]
    fn an_order_that_takes_long_is_asked_for_within_seconds_and_is_no_failure() {
        let waiting = OrderFailure {
            is_waiting: true,
            ..OrderFailure::default()
        };
        assert_eq!(attempts(Some(&waiting)), [0, 5, 10, 15, 20, 25]);
    }

    #[test]
    fn a_certificate_is_renewed_before_its_end_whatever_the_authority_advises() {
        assert_eq!(
            [None, Some(110), Some(175), Some(999)].map(|advised| renewal_time(100, 190, advised)),
            [160, 110, 175, 181]
        );
    }
}
