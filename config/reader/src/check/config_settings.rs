//! Checks `[config]`.

use crate::file::{ConfigReader, config_settings::ConfigTable};
use config::{ConfigOrigin, ConfigSettings, problem::codes};

pub(super) fn settings(table: &ConfigTable, r: &mut ConfigReader<'_>) -> ConfigSettings {
    if table.source.value == ConfigOrigin::Cluster && !r.has_state_dir {
        let message = "`source = \"cluster\"` requires `state_dir` to store the configuration \
                       documents";
        r.problems
            .error(codes::MISSING_KEY, table.source.at, message)
            .help("add `state_dir = \"/var/lib/shoal\"` to [node]");
    }

    ConfigSettings {
        source: table.source.value,
        trial: table.trial.iter().map(|stage| stage.value).collect(),
        allowances: Default::default(),
    }
}
