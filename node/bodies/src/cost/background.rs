//! Remembers how many tokens have been charged for each background job of a language model. Every
//! poll for a job's result reports the job's full token count, which must not be charged again.

use cluster::lock;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Mutex,
};

/// The most background jobs of LLM APIs for which the tokens already charged are remembered. Beyond
/// it, the oldest are forgotten.
const REMEMBERED_MAX: usize = 100_000;

/// What a response of an LLM API says about its job: the id, whether it runs in the background, and
/// whether it is unfinished.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct StoredWork {
    /// A hash of the job id that the response of an LLM API reports.
    pub(super) id: Option<u64>,
    pub(super) is_background: bool,
    pub(super) is_unfinished: bool,
}

#[derive(Default)]
pub struct ChargedWork(Mutex<Charges>);

#[derive(Default)]
struct Charges {
    /// The tokens already charged against limits for each background job of an LLM API, by the hash
    /// of the job's id.
    tokens: BTreeMap<u64, u64>,
    oldest_first: VecDeque<u64>,
}

impl ChargedWork {
    pub(super) fn knows(&self, id: u64) -> bool {
        lock(&self.0).tokens.contains_key(&id)
    }

    /// Records that at least `tokens` have been charged for a background job of an LLM API. Returns
    /// the previous count, if the job was known.
    pub fn raise(&self, id: u64, tokens: u64) -> Option<u64> {
        let mut all = lock(&self.0);
        let before = all.tokens.get(&id).copied();
        all.tokens.insert(id, tokens.max(before.unwrap_or(0)));
        all.oldest_first.extend(before.is_none().then_some(id));
        if all.oldest_first.len() > REMEMBERED_MAX
            && let Some(oldest) = all.oldest_first.pop_front()
        {
            all.tokens.remove(&oldest);
        }

        before
    }
}
