//! Recognises callers that are redirected in a circle.
//!
//! Each redirect notes where it has sent its caller. If the caller arrives there and is redirected
//! again, its chain grows. The table is small and has no lock: a lost entry only begins a chain anew.

use cluster::stable_hash;
use std::{
    net::IpAddr,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

const SLOTS: usize = 1024;

/// A caller that follows a redirect arrives within this many seconds.
const FOLLOWED_WITHIN: u64 = 3;

/// A chain of this many redirects is a loop. Logins take three or four.
const LOOP_LENGTH: u64 = 6;

/// For how many seconds after a loop the redirects of other callers from the same URL prove nothing.
const SUSPECT_FOR: u64 = 30;

/// An entry has a part of its key's hash, a length and a time in seconds, in these bits.
const TIME_BITS: u32 = 24;
const LENGTH_BITS: u32 = 8;

/// The response to a GET that sends its caller elsewhere.
pub struct Redirect<'a> {
    pub caller: IpAddr,
    /// Two complete URLs.
    pub from: &'a str,
    pub to: &'a str,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RedirectVerdict {
    #[default]
    Ordinary,
    /// Other callers of the URL are in a loop, and this may be the beginning of one.
    Suspect,
    Loop,
}

#[derive(Default)]
pub struct RedirectChains(OnceLock<Box<[AtomicU64]>>);

impl RedirectChains {
    /// `second` is the time by any steady clock.
    pub fn judge(&self, redirect: &Redirect<'_>, second: u64) -> RedirectVerdict {
        let caller = match redirect.caller {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        };
        let at = |url: &str| stable_hash(&[&caller, url.as_bytes()]);
        let for_all_callers = stable_hash(&[redirect.from.as_bytes()]);

        let length = self.get(at(redirect.from), second, FOLLOWED_WITHIN) + 1;
        self.set(at(redirect.to), length.min(LOOP_LENGTH), second);

        if length >= LOOP_LENGTH || redirect.from == redirect.to {
            self.set(for_all_callers, 1, second);
            RedirectVerdict::Loop
        } else if self.get(for_all_callers, second, SUSPECT_FOR) > 0 {
            RedirectVerdict::Suspect
        } else {
            RedirectVerdict::Ordinary
        }
    }

    /// Returns the length under a key, or 0 if there is none or it is older than `age_max`.
    fn get(&self, key: u64, second: u64, age_max: u64) -> u64 {
        let entry = self.slot(key).load(Relaxed);
        let age = second.wrapping_sub(entry) & mask(TIME_BITS);
        let has_key = entry >> (TIME_BITS + LENGTH_BITS) == key >> (TIME_BITS + LENGTH_BITS);
        if has_key && age <= age_max {
            entry >> TIME_BITS & mask(LENGTH_BITS)
        } else {
            0
        }
    }

    fn set(&self, key: u64, length: u64, second: u64) {
        let entry =
            key & !mask(TIME_BITS + LENGTH_BITS) | length << TIME_BITS | second & mask(TIME_BITS);
        self.slot(key).store(entry, Relaxed);
    }

    fn slot(&self, key: u64) -> &AtomicU64 {
        let slots = self
            .0
            .get_or_init(|| (0..SLOTS).map(|_| AtomicU64::new(0)).collect());
        &slots[key as usize % SLOTS]
    }
}

fn mask(bits: u32) -> u64 {
    (1 << bits) - 1
}

#[cfg(test)]
mod tests {
    use super::{RedirectVerdict::*, *};

    fn last_of(hops: &[(&str, &str)], seconds_apart: u64) -> RedirectVerdict {
        let (chains, mut verdict) = (RedirectChains::default(), Ordinary);
        for (number, (from, to)) in (0..).zip(hops) {
            let redirect = Redirect {
                caller: [192, 0, 2, 1].into(),
                from,
                to,
            };
            verdict = chains.judge(&redirect, 1_000 + number * seconds_apart);
        }
        verdict
    }

    #[test]
    fn only_redirects_that_are_followed_in_a_circle_are_a_loop() {
        let circle = [("/a", "/b"), ("/b", "/a")].repeat(3);
        assert_eq!(last_of(&circle, 0), Loop);
        assert_eq!(last_of(&[("/a", "/a"), ("/a", "/b")], 10), Suspect);
        assert_eq!(
            last_of(&[&circle[..], &[("/c", "/d")]].concat(), 0),
            Ordinary
        );
        assert_eq!(last_of(&circle, 10), Ordinary);
        assert_eq!(
            last_of(&[("/a", "/b"), ("/b", "/c")].repeat(50), 0),
            Ordinary
        );
    }
}
