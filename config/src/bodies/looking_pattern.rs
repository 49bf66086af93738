//! Matches regular expressions with lookahead, lookbehind or backreferences. These need a
//! backtracking engine, which has no time limit, so all matches for one value share a work budget.
//!
//! In a schema, such a pattern is represented as a format whose name is [`FORMAT_START`] followed
//! by the pattern.

use jsonschema::{PatternOptions, Validator, error::ValidationErrorKind};
use serde_json::json;
use std::cell::Cell;

pub(super) const FORMAT_START: &str = "pattern ";

/// The backtracking limits of the regex engine: for the first attempt to match, and for further
/// ones.
const STEPS: [usize; 3] = [32, 1024, 16_384];

/// The limit on the work of backtracking regexes while one value is validated against a schema, in
/// bytes that are examined. The first attempt to match a short string is not counted.
const WORK_MAX: usize = 1 << 25;

thread_local! {
    static WORK_LEFT: Cell<usize> = const { Cell::new(WORK_MAX) };
}

pub(super) struct LookingPattern(Vec<Validator>);

/// Resets this thread's work budget for backtracking regexes. Must be called before each value is
/// validated against a schema.
pub(super) fn renew_work() {
    WORK_LEFT.set(WORK_MAX);
}

impl LookingPattern {
    pub(super) fn new(pattern: &str) -> Option<Self> {
        let options = |steps| {
            jsonschema::options()
                .with_pattern_options(PatternOptions::fancy_regex().backtrack_limit(steps))
        };

        STEPS
            .into_iter()
            .map(|steps| options(steps).build(&json!({ "pattern": pattern })).ok())
            .collect::<Option<_>>()
            .map(Self)
    }

    /// Whether a string matches this backtracking regex. If matching would exceed the work budget,
    /// the string counts as not matching.
    pub(super) fn fits(&self, text: &str) -> bool {
        let value = json!(text);
        let length = text.len().max(16);
        for (validator, steps) in self.0.iter().zip(STEPS) {
            // Also without going back, it may look ahead from each character.
            let work = length
                .saturating_mul(steps + length / 16)
                .saturating_sub(2 * STEPS[0] * length);
            let Some(left) = WORK_LEFT.get().checked_sub(work) else {
                return false;
            };
            WORK_LEFT.set(left);

            match validator.validate(&value) {
                Err(error)
                    if matches!(
                        error.kind(),
                        ValidationErrorKind::BacktrackLimitExceeded { .. }
                    ) => {}
                matched => return matched.is_ok(),
            }
        }

        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_patterns_match_and_a_costly_one_uses_up_the_work() {
        let password = LookingPattern::new(r"^(?=.*\d)(?!.*(.)\1\1).{8,}$").expect("a pattern");
        assert!(
            password.fits("correct horse 1")
                && !password.fits("correct horse")
                && !password.fits("aaa horse 1")
        );

        let costly = LookingPattern::new(r"^(a|a)*\1b").expect("a pattern");
        assert!(
            (0..1000).all(|_| !costly.fits(&"a".repeat(1000))) && WORK_LEFT.get() < WORK_MAX / 16
        );

        renew_work();
        assert!(
            LookingPattern::new(r"^(?!\s*$).+")
                .expect("a pattern")
                .fits(&"word ".repeat(3000))
        );
    }
}
