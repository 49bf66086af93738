//! Checks that the invariants find deliberate mistakes: each mistake is run until an invariant is
//! broken.
//!
//! The mistakes are in `simulations/mistakes.toml`, and in no product code. `planting` applies them
//! to a copy of the source, and only a simulator that is built from that copy can run them.

mod planting;

pub(crate) use planting::plant;

use crate::{
    SimError,
    sweep::{BrokenRun, run_with_mistake},
};
use serde::Deserialize;
use std::io::{self, Write};

/// `planting` sets this in the copy.
const IS_PLANTED: bool = false;

const NO_MISTAKE: &str = "none";

/// Scenarios that are tried for each mistake, the fastest first.
const SCENARIOS: [&str; 18] = [
    "smoke",
    "within-limit",
    "upstreams",
    "quotas",
    "documents",
    "crashing-change",
    "cache",
    "stampede",
    "queue",
    "partition",
    "keys",
    "written-alone",
    "reloads",
    "lower-limits",
    "cold-start",
    "cuts",
    "rolling",
    "limits",
];

/// Seeds that are tried with all scenarios before a mistake counts as not found.
const SEEDS: u64 = 10;

#[derive(Deserialize)]
struct MistakeTable {
    mistake: Vec<Mistake>,
}

/// An entry of `mistakes.toml`, which explains the fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Mistake {
    name: String,
    effect: String,
    found_by: String,
    file: String,
    correct: String,
    faulty: String,
}

fn all_mistakes() -> Vec<Mistake> {
    let table: MistakeTable =
        toml::from_str(include_str!("../mistakes.toml")).expect("a test reads the table");
    table.mistake
}

/// Runs the mistakes with these names, or all of them, and fails if one is not found.
pub(crate) fn mistakes(names: &[String]) -> Result<(), SimError> {
    if !IS_PLANTED {
        return Err(SimError::Broken(
            "this build has no mistakes in it; `bash .ci/run planted_mistakes` makes and runs one \
             that has"
                .to_owned(),
        ));
    }

    let mut chosen = all_mistakes();
    for name in names {
        if !chosen.iter().any(|mistake| mistake.name == *name) {
            return Err(SimError::Broken(format!(
                "simulations/mistakes.toml has no mistake `{name}`"
            )));
        }
    }

    let mut out = io::stdout().lock();
    let mut wrong = Vec::new();
    if !names.is_empty() {
        chosen.retain(|mistake| names.contains(&mistake.name));
    } else if let (
        runs,
        Some(BrokenRun {
            scenario,
            seed,
            line,
        }),
    ) = find(NO_MISTAKE, &SCENARIOS, 1)?
    {
        // The same scenarios must pass without a mistake.
        writeln!(
            out,
            "none, and yet after {runs} runs: {scenario} {seed}: {line}"
        )?;
        wrong.push(NO_MISTAKE);
    }

    for Mistake {
        name,
        effect,
        found_by,
        ..
    } in &chosen
    {
        let mut scenarios = SCENARIOS;
        scenarios.sort_by_key(|scenario| scenario != found_by);

        match find(name, &scenarios, SEEDS)? {
            (
                runs,
                Some(BrokenRun {
                    scenario,
                    seed,
                    line,
                }),
            ) => {
                let invariant = line.split_whitespace().nth(1).unwrap_or_default();
                writeln!(
                    out,
                    "| `{name}` | {effect} | {invariant} | {scenario}, seed {seed} | {runs} |"
                )?;
            }
            (runs, None) => {
                writeln!(out, "| `{name}` | {effect} | NOT FOUND | | {runs} |")?;
                wrong.push(name);
            }
        }
    }

    if wrong.is_empty() {
        Ok(())
    } else {
        Err(SimError::Broken(format!("wrong: {}", wrong.join(", "))))
    }
}

/// Returns the number of runs, and the first broken invariant.
fn find(
    mistake: &str,
    scenarios: &[&'static str],
    seeds: u64,
) -> Result<(u64, Option<BrokenRun>), SimError> {
    let mut runs = 0;
    for seed in 1..=seeds {
        for scenario in scenarios {
            runs += 1;
            let Some(found) = run_with_mistake(scenario, seed, mistake)? else {
                continue;
            };

            // A run that also fails without the mistake has not found it.
            if mistake == NO_MISTAKE || run_with_mistake(scenario, seed, NO_MISTAKE)?.is_none() {
                return Ok((runs, Some(found)));
            }
        }
    }

    Ok((runs, None))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_mistake_has_a_name_of_its_own_a_switch_and_a_scenario() {
        let mut names = BTreeSet::new();
        for Mistake {
            name,
            found_by,
            faulty,
            ..
        } in all_mistakes()
        {
            assert!(
                SCENARIOS.contains(&found_by.as_str()),
                "{name}: `{found_by}` is not tried"
            );
            assert!(
                faulty.contains("PLANTED"),
                "{name} would be on in every run"
            );
            assert!(names.insert(name.clone()), "{name} stands twice");
        }
    }
}
