//! Compares two sets of request paths. Where regular expressions are involved, it follows the
//! automata of both through all possible paths.

use super::paths::{Paths, is_plain};
use regex_automata::{
    Anchored, Input,
    hybrid::{
        LazyStateID,
        dfa::{Cache, DFA},
    },
};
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
        if !self.may_overlap(other) {
            return Common::None;
        }

        match (self, other) {
            // An exact path is either in the other set or not.
            (Self::Exact(path), paths) | (paths, Self::Exact(path)) if paths.contains(path) => {
                Common::Some(Self::Exact(path.clone()))
            }
            (Self::Exact(_), _) | (_, Self::Exact(_)) => Common::None,
            // A prefix includes every set whose paths all begin with it: `/a` includes `/a/[0-9]+`.
            (Self::Prefix(start), paths) | (paths, Self::Prefix(start))
                if paths.start().starts_with(start) =>
            {
                Common::Some(paths.clone())
            }
            // The starts agree, but the rest does not, as with `/a/[0-9]+` and `/a/[a-z]+`.
            _ if self.surely_has_no_path(Side::Inside, other) => Common::None,
            // A route can have both: a prefix such as `/a/` in `match`, and an expression such as
            // `.*\.png` in `path_regex`.
            (Self::Prefix(start), Self::Regex { regex, .. })
            | (Self::Regex { regex, .. }, Self::Prefix(start))
                if is_plain(start) =>
            {
                Common::Some(Self::Regex {
                    start: start.clone(),
                    regex: regex.clone(),
                })
            }
            // One set includes the other, as `.*\.(png|gif)` includes `.*\.png`.
            _ if other.is_within(self) => Common::Some(other.clone()),
            _ if self.is_within(other) => Common::Some(self.clone()),
            _ => Common::Unknown,
        }
    }

    /// Whether all of these paths are in `other`. False if that is not known.
    pub(super) fn is_within(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Exact(path), _) => other.contains(path),
            // The prefix `/a` has paths outside any set that starts with `/a/b` or `/x`.
            (Self::Prefix(start), _) if !start.starts_with(other.start()) => false,
            (_, Self::Prefix(start)) if self.start().starts_with(start) => true,
            _ => {
                self == other
                    || (self.may_overlap(other) && self.surely_has_no_path(Side::Outside, other))
            }
        }
    }

    /// Whether none of these paths is in `other`. False if that is not known.
    pub(super) fn is_disjoint_from(&self, other: &Self) -> bool {
        matches!(self.common(other), Common::None)
    }

    fn surely_has_no_path(&self, side: Side, other: &Self) -> bool {
        self.has_path(side, other) == Some(false)
    }

    /// Whether any of these paths is inside, or outside, of `other`. `None` if the search takes too
    /// long.
    ///
    /// It feeds the same bytes to the automata of both sets, and tries every byte in every pair of
    /// states that it reaches.
    fn has_path(&self, side: Side, other: &Self) -> Option<bool> {
        let mut ours = Automaton::new(self)?;
        let mut theirs = Automaton::new(other)?;
        let longer_start = ours.start.len().max(theirs.start.len());
        let wants_inside = side == Side::Inside;

        let mut seen = HashSet::new();
        let mut pending = vec![SearchState {
            ours: ours.initial,
            theirs: theirs.initial,
            length: 0,
            fits_their_start: true,
        }];

        while let Some(state) = pending.pop() {
            if ours.accepts(state.ours, state.length)? {
                let is_inside =
                    state.fits_their_start && theirs.accepts(state.theirs, state.length)?;
                if is_inside == wants_inside {
                    return Some(true);
                }
            }

            for byte in path_bytes() {
                if !ours.start_allows(byte, state.length) {
                    continue;
                }

                let next = SearchState {
                    ours: ours.next(state.ours, byte)?,
                    theirs: theirs.next(state.theirs, byte)?,
                    length: longer_start.min(state.length + 1),
                    fits_their_start: state.fits_their_start
                        && theirs.start_allows(byte, state.length),
                };
                let has_given_up = next.ours.is_quit() || next.theirs.is_quit();
                if has_given_up || seen.len() > STATES_MAX {
                    return None;
                }

                // Further bytes are of no use once the path has left our set, or has left theirs
                // while one inside it is wanted.
                let has_left_theirs = next.theirs.is_dead() || !next.fits_their_start;
                let is_dead_end = next.ours.is_dead() || (wants_inside && has_left_theirs);
                if !is_dead_end && seen.insert(next) {
                    pending.push(next);
                }
            }
        }

        Some(false)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Inside,
    Outside,
}

/// Where two automata are after both have read the same bytes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct SearchState {
    ours: LazyStateID,
    theirs: LazyStateID,
    /// The number of bytes read. It stops at the longer of the two starts, so that states repeat.
    length: usize,
    /// Whether the bytes read agree with the `start` of the other set.
    fits_their_start: bool,
}

/// Recognizes a set of paths byte by byte.
struct Automaton<'p> {
    dfa: DFA,
    cache: Cache,
    initial: LazyStateID,
    /// The prefix that all paths have. It is checked separately, because the regular expression
    /// does not always include it.
    start: &'p [u8],
}

impl<'p> Automaton<'p> {
    fn new(paths: &'p Paths) -> Option<Self> {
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
        let input = Input::new("").anchored(Anchored::Yes);
        let initial = dfa.start_state_forward(&mut cache, &input).ok()?;

        Some(Self {
            dfa,
            cache,
            initial,
            start: paths.start().as_bytes(),
        })
    }

    fn start_allows(&self, byte: u8, offset: usize) -> bool {
        self.start.get(offset).is_none_or(|wanted| *wanted == byte)
    }

    /// Returns the state after `byte`, or `None` if the cache is full.
    fn next(&mut self, state: LazyStateID, byte: u8) -> Option<LazyStateID> {
        self.dfa.next_state(&mut self.cache, state, byte).ok()
    }

    /// Whether a path may end in `state`, after `length` bytes. `None` if the cache is full.
    fn accepts(&mut self, state: LazyStateID, length: usize) -> Option<bool> {
        if length < self.start.len() {
            return Some(false);
        }

        let at_end = self.dfa.next_eoi_state(&mut self.cache, state).ok()?;
        Some(at_end.is_match())
    }
}

/// Returns the bytes that a path can have. All others are percent-encoded.
fn path_bytes() -> impl Iterator<Item = u8> {
    (b'!'..=b'~').filter(|byte| !matches!(byte, b'?' | b'#'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::expression::from_nginx;

    #[test]
    fn common_paths_are_one_of_both_sets_or_an_expression_below_a_prefix() {
        let paths = |text: &str| {
            text.strip_prefix('~').map_or_else(
                || Paths::prefix(text),
                |pattern| from_nginx(pattern, false).paths,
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
