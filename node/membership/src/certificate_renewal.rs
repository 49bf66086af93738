//! Decides when a node renews its certificate.

use crate::{enrolment::to_share, tls::CertificateValidity};
use std::time::{Duration, SystemTime};

/// Returns how long to wait until a certificate should be renewed: until two thirds of its life are
/// over, or up to a tenth of that time earlier, so that nodes that were enrolled together do not
/// renew together.
pub(super) fn renewal_due(
    validity: CertificateValidity,
    wall: SystemTime,
    random_bits: u64,
) -> Duration {
    let life = validity
        .not_after
        .duration_since(validity.not_before)
        .unwrap_or_default();
    let share = 2.0 / 3.0 * (1.0 - to_share(random_bits) / 10.0);

    // It was signed with a clock that was ahead, and no member accepts it yet.
    if wall < validity.not_before {
        return Duration::ZERO;
    }

    let due = validity.not_before + life.mul_f64(share);
    due.duration_since(wall).unwrap_or_default()
}

/// Returns how long to wait after a failed renewal: a twentieth of the time that is left, which
/// allows for many attempts.
pub(super) fn renewal_retry_delay(validity: CertificateValidity, wall: SystemTime) -> Duration {
    let left = validity.not_after.duration_since(wall).unwrap_or_default();
    (left / 20).clamp(Duration::from_secs(1), Duration::from_secs(60 * 60))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::UNIX_EPOCH;

    proptest! {
        #[test]
        fn a_renewal_is_due_before_the_last_third_of_the_life(
            life in 10u64..10_000_000,
            passed in 0.0f64..1.2,
            random_bits in any::<u64>(),
        ) {
            let validity = CertificateValidity {
                not_before: UNIX_EPOCH,
                not_after: UNIX_EPOCH + Duration::from_secs(life),
            };

            let passed = Duration::from_secs(life).mul_f64(passed);
            let due = passed + renewal_due(validity, UNIX_EPOCH + passed, random_bits);
            let life = Duration::from_secs(life);
            if passed < life * 6 / 10 {
                prop_assert!(
                    due >= life.mul_f64(0.599) && due <= life.mul_f64(0.667),
                    "{due:?} of {life:?}"
                );
            } else {
                prop_assert!(due <= passed.max(life.mul_f64(0.667)));
            }

            let early = CertificateValidity {
                not_before: UNIX_EPOCH + life * 2,
                not_after: UNIX_EPOCH + life * 3,
            };
            prop_assert_eq!(
                renewal_due(early, UNIX_EPOCH + life, random_bits),
                Duration::ZERO,
                "no member accepts it yet"
            );

            let again = renewal_retry_delay(validity, UNIX_EPOCH + passed);
            prop_assert!(again >= Duration::from_secs(1) && again <= Duration::from_secs(3600));
        }
    }
}
