//! Decides when a certificate is reported as renewed, as expiring soon, and as expired.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

const DAY: Duration = Duration::from_secs(86_400);

/// The remaining lifetimes at which a certificate's expiry is reported, once at each.
const WARNINGS: [Duration; 4] = [
    Duration::from_secs(14 * 86_400),
    Duration::from_secs(3 * 86_400),
    DAY,
    Duration::ZERO,
];

#[derive(Default)]
pub(super) struct CertificateWatch {
    /// For each certificate file, the expiry time and the number of expiry warnings that have
    /// become due.
    known: BTreeMap<PathBuf, (SystemTime, usize)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CertificateChange {
    Renewed,
    EndsWithin(Duration),
    Expired,
}

impl CertificateWatch {
    /// Returns the certificate files that were renewed, have expired, or are due for a warning.
    /// `certificates` are all that the node presents.
    pub(super) fn update<'a>(
        &mut self,
        certificates: impl Iterator<Item = (&'a Path, SystemTime)>,
        wall: SystemTime,
    ) -> Vec<(PathBuf, SystemTime, CertificateChange)> {
        let (mut known, mut changes) = (BTreeMap::new(), Vec::new());
        for (file, not_after) in certificates {
            let left = not_after.duration_since(wall).unwrap_or_default();
            let due = WARNINGS.iter().filter(|warning| left <= **warning).count();
            let before = self.known.get(file);
            if before.is_some_and(|(ended, _)| *ended < not_after) {
                changes.push((file.to_path_buf(), not_after, CertificateChange::Renewed));
            }

            let warned = before
                .filter(|(ended, _)| *ended == not_after)
                .map_or(0, |(_, warned)| *warned);
            if due > warned {
                let change = if left.is_zero() {
                    CertificateChange::Expired
                } else {
                    CertificateChange::EndsWithin(left)
                };
                changes.push((file.to_path_buf(), not_after, change));
            }

            known.insert(file.to_path_buf(), (not_after, due));
        }

        self.known = known;
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn a_certificate_is_reported_in_time_and_once_it_is_renewed() {
        let (mut watch, file) = (CertificateWatch::default(), Path::new("shop.pem"));
        let day = |days: u32| UNIX_EPOCH + DAY * days;
        let within = |days: u32| Some(CertificateChange::EndsWithin(DAY * days));

        // Days, the end of the certificate, and what is reported.
        for (today, ends, expected) in [
            (0, 90, None),
            (75, 90, None),
            (76, 90, within(14)),
            (77, 90, None),
            (88, 90, within(2)),
            (89, 90, within(1)),
            (90, 90, Some(CertificateChange::Expired)),
            (95, 90, None),
            (95, 180, Some(CertificateChange::Renewed)),
            (96, 180, None),
            (179, 180, within(1)),
        ] {
            let changes = watch.update([(file, day(ends))].into_iter(), day(today));
            assert_eq!(
                changes.first().map(|(.., change)| *change),
                expected,
                "on day {today}"
            );
        }
    }
}
