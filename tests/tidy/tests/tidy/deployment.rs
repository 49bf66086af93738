//! Checks that alerts, dashboards and pipelines fit the product and its manual.

use super::{none, numbered, read, texts};
use std::collections::BTreeMap;

#[test]
fn alerts_and_dashboards_are_about_metrics_that_there_are() {
    let page = read("docs/metrics.md");
    let rows: BTreeMap<&str, &str> = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once('`'))
        .filter(|(name, _)| name.contains('_'))
        .collect();

    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let is_label = |name: &str| rows.values().any(|row| row.contains(&format!("`{name}`")));
    let mut found = Vec::new();
    let files = ["deploy/alerts.yml", "deploy/grafana/shoal.json"].map(|file| (file, read(file)));
    for (file, number, line) in files
        .iter()
        .flat_map(|(file, text)| numbered(text).map(move |(number, line)| (file, number, line)))
    {
        let names = line
            .match_indices("shoal_")
            .chain(line.match_indices("http_"));
        for (at, _) in names.filter(|(at, _)| !line[..*at].ends_with(word)) {
            let (name, rest) =
                line[at..].split_at(line[at..].find(|c| !word(c)).unwrap_or(line.len() - at));
            let of_histogram = ["_bucket", "_count", "_sum"]
                .iter()
                .find_map(|end| name.strip_suffix(end));
            let Some(row) = rows.get(name).or_else(|| rows.get(of_histogram?)) else {
                if is_label(name) {
                    continue;
                }
                found.push(format!("{file}:{number}: {name} is not in docs/metrics.md"));
                continue;
            };

            let matchers = rest
                .strip_prefix('{')
                .and_then(|rest| rest.split('}').next())
                .unwrap_or_default();

            for label in matchers
                .split(',')
                .filter_map(|matcher| matcher.split(['=', '!']).next())
                .filter(|label| !label.is_empty())
            {
                let of_bucket = label == "le" && name.ends_with("_bucket");

                // These come from Prometheus.
                let of_scrape = label == "job"
                    || label == "instance"
                    || (label == "exported_service" && row.contains("`service`"));
                if !of_bucket && !of_scrape && !row.contains(&format!("`{label}`")) {
                    found.push(format!("{file}:{number}: {name} has no label {label}"));
                }
            }
        }
    }

    none(found, "they name metrics and labels of docs/metrics.md");
}

#[test]
fn every_alert_says_what_to_do() {
    let alerts = read("deploy/alerts.yml");
    let mut found = Vec::new();
    let rules: Vec<&str> = alerts.split("- alert: ").skip(1).collect();
    assert!(rules.len() >= 10, "{} rules", rules.len());

    for rule in rules {
        let name = rule.lines().next().unwrap_or_default();
        let lacking = ["expr: ", "severity: ", "summary: \"", "runbook: \""]
            .into_iter()
            .filter(|part| !rule.contains(part));
        found.extend(lacking.map(|part| format!("deploy/alerts.yml: {name} has no {part}")));

        if !rule.contains("shoal_") {
            found.push(format!(
                "deploy/alerts.yml: {name} is about no metric of a node"
            ));
        }
    }

    none(found, "each alert says what it is and what to do");
}

#[test]
fn hosted_pipelines_provide_what_the_checks_need() {
    let user_namespaces = "sysctl --write kernel.apparmor_restrict_unprivileged_userns=0";
    let mut found = Vec::new();
    for (file, history, run) in [
        (
            ".github/workflows/ci.yml",
            "fetch-depth: 0",
            "bash .ci/run\n",
        ),
        (
            ".github/workflows/nightly.yml",
            "fetch-depth: 0",
            "bash .ci/run all\n",
        ),
        (
            "deploy/azure-pipelines.yml",
            "fetchDepth: '0'",
            "bash .ci/run\n",
        ),
        (
            "deploy/azure-pipelines.yml",
            "fetchDepth: '0'",
            "bash .ci/run all\n",
        ),
    ] {
        let text = read(file);
        let (before, _) = text
            .split_once(run)
            .unwrap_or_else(|| panic!("{file} has no {run}"));
        let steps = before.rsplit("steps:").next().unwrap_or_default();
        let lacking = [history, user_namespaces]
            .into_iter()
            .filter(|step| !steps.contains(step));
        found.extend(lacking.map(|step| format!("{file} has no `{step}` before `{}`", run.trim())));
    }

    none(
        found,
        "the previous release is built from the history, and bubblewrap needs user namespaces",
    );
}

#[test]
fn the_manual_names_the_addresses_that_a_release_pushes_to() {
    let release = read(".github/workflows/release.yml");
    let after = |start: &str| {
        release
            .split_once(start)
            .and_then(|(_, rest)| rest.lines().next())
            .expect("the workflow pushes both")
    };

    let image = after("IMAGE: ").replace("${{ github.repository }}", "OWNER/shoal");

    // Helm adds the name of the chart.
    let chart = format!(
        "{}/shoal",
        after(".tgz\" \"oci://")
            .trim_end_matches('"')
            .replace("${IMAGE,,}", &image)
    );
    assert!(
        read("docs/kubernetes.md").contains(&format!("helm install shoal oci://{chart} ")),
        "the chart is at {chart}"
    );

    let mut found = Vec::new();
    for file in texts().filter(|file| file.path.ends_with(".md")) {
        for (number, line) in numbered(&file.text) {
            let addresses = line
                .match_indices("ghcr.io/OWNER")
                .filter_map(|(at, _)| line[at..].split([' ', ':', '`']).next());
            let wrong = addresses.filter(|address| *address != image && *address != chart);
            found.extend(wrong.map(|address| format!("{}:{number} says {address}", file.path)));
        }
    }

    none(found, &format!("a release is at {image} and {chart}"));
}
