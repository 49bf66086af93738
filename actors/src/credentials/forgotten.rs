//! Which cached answers of issuers and authorisation services an operator has told all nodes to
//! forget.
//!
//! A node counts the orders as they arrive, and an answer notes the count at which it was asked
//! for. So no clocks are compared.

use cluster::lock;
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

/// The name in an order that concerns all callers.
pub const EVERYBODY: &str = "";

/// The most names that are told apart. One more forgets everybody.
const NAMES_MAX: usize = 1_000;

/// The content of the replicated record of a command.
#[derive(Serialize, Deserialize)]
pub struct ForgetCommand {
    pub forget: String,
    /// Makes a repeated order differ, so that it is written.
    pub nonce: u32,
}

#[derive(Default)]
pub struct ForgottenAnswers {
    count: AtomicU64,
    /// The number of the last order for each name.
    last: Mutex<HashMap<String, u64>>,
}

impl ForgottenAnswers {
    pub fn add(&self, mut name: String) {
        let mut last = lock(&self.last);
        if last.len() >= NAMES_MAX {
            last.clear();
            name = EVERYBODY.into();
        }
        last.insert(name, self.count.fetch_add(1, SeqCst) + 1);
    }

    pub fn count(&self) -> u64 {
        self.count.load(SeqCst)
    }

    /// Whether an order after the first `count` concerns a caller with these names. Every order
    /// concerns one without a name.
    pub fn has_since(&self, count: u64, names: &[impl AsRef<str>]) -> bool {
        let is_named = |name: &str| {
            lock(&self.last)
                .get(name)
                .is_some_and(|order| *order > count)
        };

        self.count() > count
            && (names.is_empty()
                || is_named(EVERYBODY)
                || names.iter().any(|name| is_named(name.as_ref())))
    }
}
