//! The fuzz targets: everything that reads bytes from a peer or from an unauthenticated connection,
//! the nginx configuration converter, and the schemas, templates and conditions of routes.

mod converter;
mod enrolment;
mod limits;
mod membership;
mod offline_node;
mod route_files;
mod wire;

use super::structure::InputStructure;
use std::{
    future::Future,
    pin::pin,
    str::FromStr,
    task::{Context, Poll, Waker},
};

/// Whether the reader accepted the input, or which check failed.
pub(super) type ReadResult = Result<bool, String>;

pub(super) struct FuzzTarget {
    pub(super) name: &'static str,
    /// Description of the input, for messages.
    pub(super) reads: &'static str,
    pub(super) structure: InputStructure,
    /// Byte strings that are common in the format.
    pub(super) dictionary: &'static [&'static [u8]],
    pub(super) length_max: usize,
    /// Additional memory in bytes that this target may use. A comment at the value gives the
    /// reason.
    pub(super) extra_memory: usize,
    pub(super) open: fn() -> TargetReader,
}

/// A target that is ready to read.
pub(super) struct TargetReader {
    /// Valid inputs.
    pub(super) seeds: Vec<Vec<u8>>,
    pub(super) read: Box<ReadFn>,
}

type ReadFn = dyn FnMut(&[u8]) -> ReadResult;

pub(super) static ALL: &[FuzzTarget] = &[
    wire::FRAME,
    wire::ASK_REQUEST,
    wire::ASK_REPLY,
    wire::ENROL_REQUEST,
    wire::ENROL_REPLY,
    wire::HELLO,
    wire::BEATS,
    wire::IDENTITY_LINE,
    limits::LIMIT_MESSAGES,
    membership::PACKING,
    membership::DELTA,
    membership::VALIDATOR,
    membership::GOSSIP,
    membership::PUBLISHED_KEYS,
    membership::RECORD,
    membership::ROW,
    enrolment::TOKEN,
    enrolment::KEYRING,
    enrolment::JOIN_REQUEST,
    enrolment::JOIN_REPLY,
    enrolment::CERTIFICATE,
    enrolment::CHAIN,
    enrolment::AUTHORITY,
    enrolment::VERDICT,
    enrolment::PAGE,
    converter::NGINX,
    route_files::SCHEMA,
    route_files::TEMPLATE,
    route_files::CONDITION,
];

/// The name of a target on the command line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TargetName(&'static str);

impl TargetName {
    pub(super) fn is(self, target: &FuzzTarget) -> bool {
        self.0 == target.name
    }

    pub(super) fn target(self) -> &'static FuzzTarget {
        ALL.iter()
            .find(|target| self.is(target))
            .expect("a name is one of a target")
    }
}

impl FromStr for TargetName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = ALL.iter().find(|target| target.name == text);
        found.map(|target| Self(target.name)).ok_or_else(|| {
            let names: Vec<&str> = ALL.iter().map(|target| target.name).collect();
            format!("the targets are {}", names.join(", "))
        })
    }
}

/// Returns an error if a check failed.
fn ensure(is_met: bool, promise: &str) -> Result<(), String> {
    if is_met {
        Ok(())
    } else {
        Err(format!("broken: {promise}"))
    }
}

/// Whether the text fits into one log line.
fn is_one_line(text: &str) -> bool {
    text.len() <= 1_024 && !text.chars().any(char::is_control)
}

/// The output of a future that does not have to wait; `None` if it waits.
fn poll_once<T>(work: impl Future<Output = T>) -> Option<T> {
    match pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(done) => Some(done),
        Poll::Pending => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fuzz, run_on_new_thread};
    use std::collections::BTreeSet;

    #[test]
    fn every_target_has_a_unique_name_and_accepts_its_seeds() {
        let names: BTreeSet<&str> = ALL.iter().map(|target| target.name).collect();
        assert_eq!(names.len(), ALL.len());

        for target in ALL {
            let refused: Vec<String> = run_on_new_thread(1, || {
                let mut target_run = fuzz::TargetRun::new(target);
                let seeds = target_run.reader.seeds.clone();
                assert!(
                    !seeds.is_empty() && seeds.iter().all(|seed| seed.len() <= target.length_max),
                    "{}",
                    target.name
                );

                seeds
                    .iter()
                    .map(|seed| target_run.read(seed))
                    .filter(|verdict| *verdict != Ok(true))
                    .map(|verdict| format!("{verdict:?}"))
                    .collect()
            });
            assert_eq!(refused, Vec::<String>::new(), "{}", target.name);
        }
    }
}
