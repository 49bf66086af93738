//! Counts the callers of each version of an API, until `usage` takes the counts a few seconds
//! later.

use cluster::lock;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard},
    time::SystemTime,
};

/// The most callers of one API version that are counted separately.
const CALLERS_MAX: usize = 20_000;

/// The calls that one caller has made to one API version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Calls {
    pub count: u64,
    pub first: SystemTime,
    pub last: SystemTime,
}

/// An API and its version.
pub type VersionName = (Arc<str>, Arc<str>);

/// The calls of one API version, by the name of the client, or by the address of a caller without
/// one. An empty name stands for all that are not counted on their own.
type Callers = HashMap<Arc<str>, Calls>;

#[derive(Debug, Default)]
pub struct VersionCalls(Mutex<BTreeMap<VersionName, Callers>>);

impl VersionCalls {
    fn versions(&self) -> MutexGuard<'_, BTreeMap<VersionName, Callers>> {
        lock(&self.0)
    }

    pub fn record(&self, version: &VersionName, caller: Arc<str>, now: SystemTime) {
        let mut versions = self.versions();
        let callers = match versions.get_mut(version) {
            Some(callers) => callers,
            None => versions.entry(version.clone()).or_default(),
        };

        let is_counted = callers.len() < CALLERS_MAX || callers.contains_key(&caller);
        let caller = if is_counted { caller } else { "".into() };
        let calls = callers.entry(caller).or_insert(Calls {
            count: 0,
            first: now,
            last: now,
        });
        calls.count += 1;
        calls.last = now;
    }

    /// Takes the calls by API version and caller that have been counted since this function was
    /// last called.
    pub fn take(&self) -> Vec<(VersionName, Arc<str>, Calls)> {
        let versions = std::mem::take(&mut *self.versions()).into_iter();
        versions
            .flat_map(|(version, callers)| {
                callers
                    .into_iter()
                    .map(move |(caller, calls)| (version.clone(), caller, calls))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    #[test]
    fn callers_are_counted_by_version_and_the_others_together() {
        let calls = VersionCalls::default();
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let version = |name: &str| (Arc::from("orders"), Arc::from(name));
        for second in 1..=3 {
            calls.record(&version("v1"), "acme".into(), at(second));
        }

        for number in 0..=CALLERS_MAX {
            calls.record(&version("v2"), number.to_string().into(), at(9));
        }

        let taken = calls.take();
        assert_eq!(
            taken[0],
            (
                version("v1"),
                "acme".into(),
                Calls {
                    count: 3,
                    first: at(1),
                    last: at(3)
                }
            )
        );

        let others: Vec<_> = taken
            .iter()
            .filter(|(_, caller, _)| caller.is_empty())
            .map(|(_, _, calls)| calls.count)
            .collect();
        assert_eq!(
            (taken.len(), others, calls.take().len()),
            (CALLERS_MAX + 2, vec![1], 0)
        );
    }
}
