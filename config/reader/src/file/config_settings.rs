//! The table `[config]`.

use super::{
    allowance::AllowTable,
    reader::{ConfigReader, ConfigValue, TomlNode},
    section::section,
    value::SpannedList,
    value_schema::{TextSchema, ValueSchema},
};
use config::{ConfigOrigin, TrialScope, TrialStage, parse_duration, problem::codes};
use std::time::Duration;

const TRIAL_MIN: Duration = Duration::from_secs(1);
const TRIAL_MAX: Duration = Duration::from_secs(60 * 60);

section! {
    /// Where services, routes and limits come from.
    ConfigTable {
        /// Where services, routes and limits come from. `file`: this file and its includes.
        /// `cluster`: the documents that `shoal apply` stores in the cluster. `cluster` requires a
        /// `state_dir`, and this file then contains only the node's own sections and the providers
        /// used by `[[admin.operators]]`.
        source: ConfigOrigin = "file",
        /// Stages of the trial (canary rollout) of a changed document: which nodes serve the change
        /// before all others, and for how long (1s to 1h), as in `["node 1m", "region 10m"]`. A
        /// stage that is too short sees too few requests to judge the change. `[]` turns trials
        /// off.
        trial: SpannedList<TrialStage> = ["node 10s"],
        /// The files, environment variables, identities and addresses of this node that documents
        /// may use. Documents can never use `state_dir`, this file and its includes, or the secrets
        /// in `[admin]` and `[cluster]`.
        allow: SpannedList<AllowTable> = [],
    }
}

impl ConfigValue for TrialStage {
    fn schema() -> ValueSchema {
        ValueSchema::Text(TextSchema {
            what: "a trial stage",
            example: "node 10s",
            pattern: Some("^(node|region) .+$"),
        })
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        let text = r.text(node, &Self::schema())?;
        let stage = text.split_once(' ').and_then(|(scope, duration)| {
            let scope: TrialScope = scope.parse().ok()?;
            Some(Self {
                scope,
                duration: parse_duration(duration).ok()?,
            })
        });

        let Some(stage) = stage else {
            let problem = r.problems.error(
                codes::BAD_TEXT,
                node.at,
                format!("invalid trial stage `{text}`"),
            );
            problem.help("use `node` or `region` followed by a duration, for example \"node 10s\"");
            return None;
        };

        if !(TRIAL_MIN..=TRIAL_MAX).contains(&stage.duration) {
            let problem = r.problems.error(
                codes::OUT_OF_RANGE,
                node.at,
                "each `trial` (canary rollout) stage must last between 1s and 1h",
            );
            problem.help(
                "use a duration in that range, or set `trial = []` to apply changes \
                 without a canary rollout",
            );
            return None;
        }

        Some(stage)
    }
}
