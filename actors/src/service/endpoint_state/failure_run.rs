//! Counts an endpoint's consecutive failures by the kinds that Envoy's outlier detection
//! distinguishes, packed into one 64-bit word.

use crate::service::verdict::{EndpointFailure, GrpcFailure, VerdictReason};
use config::OutlierPolicy;

/// An endpoint's consecutive failures by kind, as four saturating counters of 16 bits. All are zero
/// if the last request succeeded, or if there was none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct FailureRun(pub(super) u64);

/// A count of an endpoint's consecutive failures that has reached its threshold for ejection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReachedThreshold {
    pub(crate) why: VerdictReason,
    /// All of these failures were failed connections, so ejecting the endpoint loses nothing.
    pub(crate) unreachable: bool,
}

const SERVER_ERRORS: u32 = 0;
const GATEWAY: u32 = 16;
const LOCAL: u32 = 32;
const CONNECT: u32 = 48;

impl FailureRun {
    fn count(self, counter: u32) -> u32 {
        u32::from((self.0 >> counter) as u16)
    }

    fn incremented(self, counter: u32) -> Self {
        if self.count(counter) == u32::from(u16::MAX) {
            self
        } else {
            Self(self.0 + (1 << counter))
        }
    }

    fn cleared(self, counter: u32) -> Self {
        Self(self.0 & !(0xffff << counter))
    }

    /// Returns the consecutive failure counts with `failure` added. Any reply ends a run of failed
    /// connections, timeouts and resets. Of the replies, only 502, 503, 504 and gRPC's
    /// `UNAVAILABLE` continue a run of gateway failures.
    pub(crate) fn with_failure(self, failure: EndpointFailure) -> Self {
        let run = self.incremented(SERVER_ERRORS);
        match failure {
            EndpointFailure::Status(502..=504)
            | EndpointFailure::Grpc(GrpcFailure::Unavailable) => {
                run.incremented(GATEWAY).cleared(LOCAL).cleared(CONNECT)
            }
            EndpointFailure::Status(_) | EndpointFailure::Grpc(_) => {
                run.cleared(GATEWAY).cleared(LOCAL).cleared(CONNECT)
            }
            EndpointFailure::Connect => run
                .incremented(GATEWAY)
                .incremented(LOCAL)
                .incremented(CONNECT),
            EndpointFailure::Timeout | EndpointFailure::Reset => {
                run.incremented(GATEWAY).incremented(LOCAL).cleared(CONNECT)
            }
        }
    }

    /// Returns the most specific kind of consecutive failures whose count has reached its threshold
    /// for ejection.
    pub(crate) fn reached_threshold(self, policy: &OutlierPolicy) -> Option<ReachedThreshold> {
        let counts = [
            (
                LOCAL,
                policy.consecutive_local_origin_failure,
                VerdictReason::ConsecutiveLocalOriginFailure,
            ),
            (
                GATEWAY,
                policy.consecutive_gateway_failure,
                VerdictReason::ConsecutiveGatewayFailure,
            ),
            (
                SERVER_ERRORS,
                policy.consecutive_5xx,
                VerdictReason::Consecutive5xx,
            ),
        ];

        let (_, threshold, why) = counts
            .into_iter()
            .find(|(counter, threshold, _)| *threshold > 0 && self.count(*counter) >= *threshold)?;
        Some(ReachedThreshold {
            why,
            unreachable: self.count(CONNECT) >= threshold,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::breaker::tests::outlier;

    /// `5` is status 500, `g` is 503, `c`, `t` and `r` are a failed connection, a timeout and a
    /// reset. Expected is the threshold that the run has reached.
    fn check(failures: &str, expected: Option<(VerdictReason, bool)>) {
        let run = failures
            .chars()
            .fold(FailureRun::default(), |run, failure| {
                run.with_failure(match failure {
                    '5' => EndpointFailure::Status(500),
                    'g' => EndpointFailure::Status(503),
                    'c' => EndpointFailure::Connect,
                    't' => EndpointFailure::Timeout,
                    _ => EndpointFailure::Reset,
                })
            });

        let policy = OutlierPolicy {
            consecutive_5xx: 5,
            consecutive_gateway_failure: 4,
            consecutive_local_origin_failure: 3,
            ..outlier()
        };
        assert_eq!(
            run.reached_threshold(&policy)
                .map(|reached| (reached.why, reached.unreachable)),
            expected,
            "{failures}"
        );
    }

    #[test]
    fn each_kind_has_a_count_of_its_own() {
        check("5555", None);
        check("55555", Some((VerdictReason::Consecutive5xx, false)));
        check("5g5g5", Some((VerdictReason::Consecutive5xx, false)));
        check("ggg", None);
        check(
            "gggg",
            Some((VerdictReason::ConsecutiveGatewayFailure, false)),
        );
        check(
            "ttgt",
            Some((VerdictReason::ConsecutiveGatewayFailure, false)),
        );
        check(
            "trc",
            Some((VerdictReason::ConsecutiveLocalOriginFailure, false)),
        );
        check(
            "ccc",
            Some((VerdictReason::ConsecutiveLocalOriginFailure, true)),
        );
        check("cc5", None);
    }

    #[test]
    fn a_threshold_of_zero_is_off() {
        let policy = OutlierPolicy {
            consecutive_5xx: 0,
            consecutive_gateway_failure: 0,
            consecutive_local_origin_failure: 0,
            ..outlier()
        };
        let run = (0..100_000).fold(FailureRun::default(), |run, _| {
            run.with_failure(EndpointFailure::Connect)
        });
        assert_eq!(run.reached_threshold(&policy), None);
        assert_eq!(run, FailureRun(u64::MAX), "counts stop at their end");
    }
}
