//! Finds out whether a `path_regex` can match any path that the `match` of the route allows.
//!
//! The regex and the path pattern are run as two automata in lockstep, byte by byte, over all
//! possible paths.

use config::{PathPattern, PathSegment, path_pattern::literal};
use regex_automata::{
    Anchored, Input,
    hybrid::{LazyStateID, dfa::DFA},
    util::syntax,
};
use std::collections::HashSet;

/// The maximum number of pairs of automaton states that are searched. Beyond it there is no result,
/// so that `shoal check` stays fast.
const PAIRS_MAX: usize = 2_000;

/// Memory of the lazy DFA, in bytes. It must never clear its cache, because that would renumber the
/// states.
const CACHE_MAX: usize = 8 << 20;

/// A position in a route's path pattern, reached after matching some bytes of a request path.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum PatternPosition {
    /// Before the slash that begins the path segment with this index.
    Slash(usize),
    /// Within a literal path segment: its index, and the number of bytes matched so far.
    Literal { index: usize, matched: usize },
    /// Within a captured path segment: its index, and whether it has any byte yet.
    Capture { index: usize, has_byte: bool },
    /// Within the catch-all at the end of the path pattern, after this many bytes of its required
    /// prefix.
    Rest(usize),
}

impl PatternPosition {
    /// Returns the position after `byte`; `None` if the pattern does not allow that byte here.
    fn step(self, byte: u8, pattern: &PathPattern) -> Option<Self> {
        let segments = &pattern.segments;
        match self {
            Self::Slash(_) if byte != b'/' => None,
            Self::Slash(index) => match segments.get(index) {
                Some(PathSegment::Literal(_)) => Some(Self::Literal { index, matched: 0 }),
                Some(PathSegment::Capture(_)) => Some(Self::Capture {
                    index,
                    has_byte: false,
                }),
                None => pattern.catch_all.is_some().then_some(Self::Rest(0)),
            },
            Self::Literal { index, matched } => match &segments[index] {
                PathSegment::Literal(literal) if matched < literal.len() => {
                    let next = Self::Literal {
                        index,
                        matched: matched + 1,
                    };
                    (literal.as_bytes()[matched] == byte).then_some(next)
                }
                // The literal is complete, so the byte has to begin the next segment.
                _ => Self::Slash(index + 1).step(byte, pattern),
            },
            Self::Capture { index, has_byte } => {
                if byte != b'/' {
                    Some(Self::Capture {
                        index,
                        has_byte: true,
                    })
                } else if has_byte {
                    Self::Slash(index + 1).step(byte, pattern)
                } else {
                    // A capture cannot be empty.
                    None
                }
            }
            Self::Rest(done) => match rest_prefix(pattern).get(done) {
                Some(next) => (*next == byte).then_some(Self::Rest(done + 1)),
                None => Some(self),
            },
        }
    }

    /// Whether a path that ends here matches the pattern.
    fn is_accepting(self, pattern: &PathPattern) -> bool {
        match self {
            Self::Slash(_) => false,
            Self::Literal { index, matched } => {
                let is_complete =
                    literal(&pattern.segments[index]).is_some_and(|text| matched == text.len());
                is_complete && may_end_after(index, pattern)
            }
            Self::Capture { index, has_byte } => has_byte && may_end_after(index, pattern),
            Self::Rest(done) => done == rest_prefix(pattern).len(),
        }
    }
}

/// Whether a path may end after the segment with this index.
fn may_end_after(index: usize, pattern: &PathPattern) -> bool {
    index + 1 == pattern.segments.len() && pattern.rest_begins.is_none()
}

/// Returns the bytes with which the catch-all has to begin, such as `api` in `/api*`.
fn rest_prefix(pattern: &PathPattern) -> &[u8] {
    pattern
        .rest_begins
        .as_deref()
        .unwrap_or_default()
        .as_bytes()
}

/// Returns whether the regex can match any path that the pattern allows; `None` if the search
/// exceeds its limits.
pub(super) fn can_match(regex: &str, pattern: &PathPattern) -> Option<bool> {
    let dfa = lazy_dfa(regex)?;
    let mut cache = dfa.create_cache();
    let start = dfa
        .start_state_forward(&mut cache, &Input::new("").anchored(Anchored::Yes))
        .ok()?;

    // Visits each pair of a state of the regex and a position in the pattern that a path can reach.
    let first = (start, PatternPosition::Slash(0));
    let mut seen: HashSet<(LazyStateID, PatternPosition)> = HashSet::from([first]);
    let mut pending = vec![first];
    while let Some((state, at)) = pending.pop() {
        // Both accept a path that ends here. "eoi" is the end of the input.
        if at.is_accepting(pattern) && dfa.next_eoi_state(&mut cache, state).ok()?.is_match() {
            return Some(true);
        }

        // A path has only visible ASCII characters other than `?` and `#`. All other bytes are
        // percent-encoded.
        for byte in (b'!'..=b'~').filter(|byte| !matches!(byte, b'?' | b'#')) {
            let Some(next_at) = at.step(byte, pattern) else {
                continue;
            };

            let next = dfa.next_state(&mut cache, state, byte).ok()?;
            // The DFA quits at a byte for which it cannot decide the regex.
            if next.is_quit() || seen.len() > PAIRS_MAX {
                return None;
            }
            if !next.is_dead() && seen.insert((next, next_at)) {
                pending.push((next, next_at));
            }
        }
    }

    Some(false)
}

/// Builds an automaton that fails when its cache is full, instead of clearing it.
fn lazy_dfa(regex: &str) -> Option<DFA> {
    let config = DFA::config()
        .cache_capacity(CACHE_MAX)
        .skip_cache_capacity_check(true)
        .minimum_cache_clear_count(Some(0));

    DFA::builder()
        .configure(config)
        .syntax(syntax::Config::new())
        .build(regex)
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::pattern;

    #[test]
    fn an_expression_that_matches_no_path_of_the_route_is_found() {
        let check = |path: &str, regex: &str, expected: bool| {
            let pattern = pattern::parse_path(path).expect("a path");
            assert_eq!(
                can_match(&format!("^(?:{regex})$"), &pattern),
                Some(expected),
                "{path} {regex}"
            );
        };

        check("/**", "/v[0-9]+/.*", true);
        check("/**", "v[0-9]+/.*", false);
        check("/**", "^/api", true);
        check("/api/**", "/v1/.*", false);
        check("/api/**", "/api", true);
        check("/api/{id}", "/api/[0-9]+", true);
        check("/api/{id}", "[0-9]+", false);
        check("/api/{id}", "/api/[0-9]+/x", false);
        check("/api/{id}/x", "(?i)/API/[0-9]+/X", true);
        check("/api*", "/apis", true);
        check("/api*", "/ap", false);
        check("/", "/", true);
        check("/", "/a", false);
        check("/**", "/ü", false);
        check("/**", ".{20,40}", true);
    }
}
