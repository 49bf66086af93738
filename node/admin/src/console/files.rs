//! The web console's files, which are embedded in the binary unchanged.

macro_rules! files {
    ($($path:literal),* $(,)?) => { &[$(($path, include_str!(concat!("web/", $path)))),*] };
}

/// The console's files by their paths below `web`, which are also their URL paths.
/// `console/types.js` has only comments, so browsers do not need it.
static FILES: &[(&str, &str)] = files![
    "console.html",
    "console.css",
    "console.js",
    "console/address.js",
    "console/api.js",
    "console/dialog.js",
    "console/dom.js",
    "console/format.js",
    "console/graphs/axes.js",
    "console/graphs/chart.js",
    "console/graphs/map.js",
    "console/graphs/map_layout.js",
    "console/graphs/marks.js",
    "console/graphs/small.js",
    "console/graphs/traffic.js",
    "console/icons.js",
    "console/navigation.js",
    "console/pages.js",
    "console/parts.js",
    "console/reading.js",
    "console/session.js",
    "console/sign_in.js",
    "console/styles/controls.css",
    "console/styles/frame.css",
    "console/styles/graphs.css",
    "console/styles/incidents.css",
    "console/styles/phones.css",
    "console/styles/tables.css",
    "console/top_bar.js",
    "console/views/actor.js",
    "console/views/actor_picture.js",
    "console/views/actor_state.js",
    "console/views/actor_tree.js",
    "console/views/actors.js",
    "console/views/audit.js",
    "console/views/bans.js",
    "console/views/cache.js",
    "console/views/certificates.js",
    "console/views/client.js",
    "console/views/client_keys.js",
    "console/views/client_usage.js",
    "console/views/clients.js",
    "console/views/demo.js",
    "console/views/document.js",
    "console/views/documents.js",
    "console/views/draft.js",
    "console/views/editor.js",
    "console/views/endpoints.js",
    "console/views/events.js",
    "console/views/explain.js",
    "console/views/figures.js",
    "console/views/findings.js",
    "console/views/history.js",
    "console/views/incident.js",
    "console/views/limit.js",
    "console/views/live.js",
    "console/views/mirrors.js",
    "console/views/nodes.js",
    "console/views/outcomes.js",
    "console/views/overview.js",
    "console/views/path_search.js",
    "console/views/place.js",
    "console/views/problems.js",
    "console/views/queues.js",
    "console/views/ranking.js",
    "console/views/regions.js",
    "console/views/report.js",
    "console/views/requests.js",
    "console/views/revision.js",
    "console/views/route.js",
    "console/views/routes.js",
    "console/views/search.js",
    "console/views/services.js",
    "console/views/settings.js",
    "console/views/spans.js",
];

/// Returns the media type and the content of a console file.
pub(crate) fn find(path: &str) -> Option<(&'static str, &'static str)> {
    let media_type = match path.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };

    FILES
        .iter()
        .find(|(known, _)| *known == path)
        .map(|(_, text)| (media_type, *text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_module_that_is_imported_is_served() {
        for (path, text) in FILES {
            let imports = text
                .lines()
                .filter(|line| line.starts_with("import "))
                .filter_map(|line| line.split('"').nth(1));

            for import in imports {
                let mut directories: Vec<&str> = path.split('/').collect();
                directories.pop();
                for part in import.split('/') {
                    match part {
                        "." => {}
                        ".." => _ = directories.pop(),
                        name => directories.push(name),
                    }
                }

                assert!(
                    find(&directories.join("/")).is_some(),
                    "{path} imports {import}"
                );
            }
        }
    }
}
