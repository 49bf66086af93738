//! `shoal versions`: who calls which version of an API.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::AdminClient,
    cluster_pages::{json_of_items, received_items, report_silent},
    error,
    table::aligned,
};
use admin::analysis::request_story::printable;
use api::usage::{ClusterVersions, VersionUsage, VersionedApi};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// API name, as defined by `[api.NAME]`. Default: all APIs.
    #[arg(value_name = "API")]
    api: Option<String>,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn versions(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let page = args
        .admin
        .fetch::<ClusterVersions>("/v1/cluster/versions", context)?;
    let mut apis = received_items::<VersionedApi>(&args.admin, &page.json)?;
    apis.retain(|api| args.api.as_ref().is_none_or(|wanted| api.api == *wanted));

    if let (Some(wanted), true) = (&args.api, apis.is_empty()) {
        let known: Vec<String> = page.items.iter().map(|api| printable(&api.api)).collect();
        let help = if known.is_empty() {
            "define an API with `[api.NAME]`".to_string()
        } else {
            format!("available APIs: {}", known.join(", "))
        };

        return Err(CliError {
            exit: Exit::Failed,
            code: error::NO_API,
            message: format!("API `{wanted}` not found"),
            help: Some(help),
        });
    }

    match args.output {
        OutputFormat::Json => writeln!(terminal.out, "{:#}", json_of_items(&apis))?,
        OutputFormat::Text if apis.is_empty() => writeln!(
            terminal.out,
            "no versioned APIs configured; define one with `[api.NAME]`"
        )?,
        OutputFormat::Text => write!(
            terminal.out,
            "{}",
            apis.iter().map(|api| api_text(api)).collect::<String>()
        )?,
    }

    report_silent(&page.silent, terminal)?;
    Ok(Exit::Ok)
}

fn api_text(api: &VersionedApi) -> String {
    let mut rows = vec![["version", "state", "caller", "calls", "first", "last"].map(String::from)];
    for version in &api.versions {
        let (name, state) = (printable(&version.name), state(version));
        if version.callers.is_empty() {
            rows.push([
                name,
                state,
                "none".into(),
                String::new(),
                String::new(),
                String::new(),
            ]);
            continue;
        }

        for (number, caller) in version.callers.iter().enumerate() {
            let [shown_name, shown_state] = if number == 0 {
                [name.clone(), state.clone()]
            } else {
                Default::default()
            };

            let who = if caller.caller.is_empty() {
                "others".to_string()
            } else {
                printable(&caller.caller)
            };

            rows.push([
                shown_name,
                shown_state,
                who,
                caller.calls.to_string(),
                minute(&caller.first),
                minute(&caller.last),
            ]);
        }
    }

    format!("{}\n{}", printable(&api.api), aligned(&rows))
}

fn state(version: &VersionUsage) -> String {
    let day = |time: &str| time.split('T').next().unwrap_or(time).to_string();
    let deprecated = version
        .deprecated
        .as_deref()
        .map(|time| format!("deprecated {}", day(time)));

    let end = version
        .sunset
        .as_deref()
        .map(|time| format!("sunset {}", day(time)));

    let is_default = version.default.then(|| "default".to_string());
    let parts: Vec<String> = is_default
        .into_iter()
        .chain(deprecated)
        .chain(end)
        .collect();

    if parts.is_empty() {
        "-".into()
    } else {
        parts.join(", ")
    }
}

/// Shortens a time to the minute, as in `2026-01-02 03:04`.
fn minute(time: &str) -> String {
    printable(time).replace('T', " ").chars().take(16).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_version_is_shown_with_its_callers() {
        let caller = |name: &str, calls: u64| {
            json!({
                "caller": name,
                "calls": calls,
                "first": "2026-01-02T03:04:05.678Z",
                "last": "2026-01-03T03:04:05.678Z",
            })
        };

        let api = json!({
            "api": "orders",
            "versions": [
                {
                    "name": "v1",
                    "default": false,
                    "deprecated": "2026-01-01T00:00:00Z",
                    "sunset": "2026-07-01T00:00:00Z",
                    "callers": [caller("acme", 7), caller("", 2)],
                },
                {
                    "name": "v2",
                    "default": true,
                    "deprecated": null,
                    "sunset": null,
                    "callers": [],
                },
            ],
        });

        let expected = "\
orders
version  state                                     caller  calls  first             last
v1       deprecated 2026-01-01, sunset 2026-07-01  acme    7      2026-01-02 03:04  2026-01-03 03:04
                                                   others  2      2026-01-02 03:04  2026-01-03 03:04
v2       default                                   none
";
        assert_eq!(
            api_text(&serde_json::from_value(api).expect("an API")),
            expected
        );
    }
}
