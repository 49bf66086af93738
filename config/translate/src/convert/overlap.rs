//! Compares two sets of request paths. Where regular expressions are involved, it follows the
//! automata of both through all possible paths.

use super::paths::{Paths, is_plain};
use regex_automata::{Anchored, Input, hybrid::dfa::DFA};
use std::collections::HashSet;

/// The maximum number of automaton states that one comparison visits before it gives up, so that a
/// conversion stays fast.
const STATES_MAX: usize = 2_000;

/// The intersection of two sets of request paths.
pub(super) enum Common {
    None,
    Some(Paths),
    /// No single route can match exactly the intersection of the two sets of request paths.
    Unknown,
}

impl Paths {
    /// Returns the paths that both sets have. If either regular expression would do for the result,
    /// that of `other` is used, with its groups.
    pub(super) fn common(&self, other: &Self) -> Common {
        let some = |paths: &Self| Common::Some(paths.clone());
        let (short, long) = if self.start().len() > other.start().len() {
            (other, self)
        } else {
            (self, other)
        };

        match (self, other) {
            _ if !self.may_overlap(other) => Common::None,
            (Self::Exact(path), rest) | (rest, Self::Exact(path)) if rest.contains(path) => {
                Common::Some(Self::Exact(path.clone()))
            }
            (Self::Exact(_), _) | (_, Self::Exact(_)) => Common::None,
            (Self::Prefix(start), rest) | (rest, Self::Prefix(start))
                if rest.start().starts_with(start) =>
            {
                some(rest)
            }
            _ if matches!(short, Self::Prefix(_)) => some(long),
            _ if self.has_path(other, true) == Some(false) => Common::None,
            (Self::Prefix(start), Self::Regex { regex, .. })
            | (Self::Regex { regex, .. }, Self::Prefix(start))
                if is_plain(start) =>
            {
                Common::Some(Self::Regex {
                    start: start.clone(),
                    regex: regex.clone(),
                })
            }
            _ if other.is_within(self) => some(other),
            _ if self.is_within(other) => some(self),
            _ => Common::Unknown,
        }
    }

    /// Whether all of these paths are in `other`. False if that is not known.
    pub(super) fn is_within(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(path), _) => other.contains(path),
            (Self::Prefix(start), _) if !start.starts_with(other.start()) => false,
            (_, Self::Prefix(start)) if self.start().starts_with(start) => true,
            _ => {
                self == other
                    || self.may_overlap(other) && self.has_path(other, false) == Some(false)
            }
        }
    }

    /// Whether none of these paths is in `other`. False if that is not known.
    pub(super) fn is_apart_from(&self, other: &Self) -> bool {
        matches!(self.common(other), Common::None)
    }

    /// Whether any of these paths is in `other` or, if `is_in_other` is false, outside it. `None`
    /// if the search takes too long.
    fn has_path(&self, other: &Self, is_in_other: bool) -> Option<bool> {
        let automaton = |paths: &Self| {
            // The cache must never be cleared, because that would renumber the states.
            let config = DFA::config()
                .cache_capacity(8 << 20)
                .skip_cache_capacity_check(true)
                .minimum_cache_clear_count(Some(0));
            let dfa = DFA::builder()
                .configure(config)
                .build(&format!("^(?:{})$", paths.regex()))
                .ok()?;

            let mut cache = dfa.create_cache();
            let first = dfa
                .start_state_forward(&mut cache, &Input::new("").anchored(Anchored::Yes))
                .ok()?;
            Some((dfa, cache, first))
        };

        let (own, mut own_cache, own_first) = automaton(self)?;
        let (its, mut its_cache, its_first) = automaton(other)?;
        let starts = [self.start(), other.start()].map(str::as_bytes);
        let longest = starts[0].len().max(starts[1].len());

        // With the number of bytes that were read, up to the longer start, and whether they fit the
        // start of `other`.
        let mut open = vec![(own_first, its_first, 0, true)];
        let mut seen = HashSet::new();
        while let Some((own_state, its_state, length, fits)) = open.pop() {
            if length >= starts[0].len()
                && own
                    .next_eoi_state(&mut own_cache, own_state)
                    .ok()?
                    .is_match()
            {
                let is_in = fits
                    && length >= starts[1].len()
                    && its
                        .next_eoi_state(&mut its_cache, its_state)
                        .ok()?
                        .is_match();
                if is_in == is_in_other {
                    return Some(true);
                }
            }

            let goes_on =
                |start: &[u8], byte: u8| start.get(length).is_none_or(|wanted| *wanted == byte);

            // All other bytes are percent-encoded in paths.
            for byte in (b'!'..=b'~')
                .filter(|byte| !matches!(byte, b'?' | b'#') && goes_on(starts[0], *byte))
            {
                let own_next = own.next_state(&mut own_cache, own_state, byte).ok()?;
                let its_next = its.next_state(&mut its_cache, its_state, byte).ok()?;
                if own_next.is_quit() || its_next.is_quit() || seen.len() > STATES_MAX {
                    return None;
                }

                let next = (
                    own_next,
                    its_next,
                    longest.min(length + 1),
                    fits && goes_on(starts[1], byte),
                );
                let is_lost = own_next.is_dead() || is_in_other && (its_next.is_dead() || !next.3);
                open.extend((!is_lost && seen.insert(next)).then_some(next));
            }
        }

        Some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::expression::of_nginx;

    #[test]
    fn common_paths_are_one_of_both_sets_or_an_expression_below_a_prefix() {
        let paths = |text: &str| {
            text.strip_prefix('~').map_or_else(
                || Paths::prefix(text),
                |pattern| of_nginx(pattern, false).paths,
            )
        };

        for (a, b, expected) in [
            ("/a", "/ab", "/ab /ab(?<rest>.*)"),
            ("/a/", r"~\.js$", r"/a/ .*\.js"),
            ("/a/", "~^/(b|c)", "none"),
            (r"~\.js$", r"~\.css$", "none"),
            ("~^/(a|b)/", r"~^/a/\d+$", r"/a/ /a/\d+"),
            ("~^/(a|b)/", r"~\.js$", "unknown"),
        ] {
            let found = match paths(a).common(&paths(b)) {
                Common::None => "none".into(),
                Common::Some(paths) => format!("{} {}", paths.start(), paths.regex()),
                Common::Unknown => "unknown".into(),
            };
            assert_eq!(found, expected, "{a} {b}");
        }
    }
}
