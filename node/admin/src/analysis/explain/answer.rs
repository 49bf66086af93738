//! Explains the route settings that concern the response, other than the action: static files,
//! reported cost, link rewriting, cookie attributes and error pages.

use super::ExplainedAnswer;
use config::{ErrorPages, Route, TunnelKind, format_duration};
use data_plane::request::{Admission, EarlyAnswer, act::files, features::links::LinkMap};

/// Describes what the route's settings do to the response. `pages` are the route's error pages, or
/// those for requests without a route.
pub(super) fn explain(
    decision: Option<&Admission<'_>>,
    route: Option<&Route>,
    pages: Option<&ErrorPages>,
) -> Vec<ExplainedAnswer> {
    let mut all = Vec::new();
    let mut add = |key: &str, effect: String| {
        all.push(ExplainedAnswer {
            key: key.to_string(),
            effect,
        })
    };

    if let (Some(Ok(admitted)), Some(route)) = (decision, route) {
        if let (Some(kind), Some(service)) = (route.matcher.tunnel, route.sides().next()) {
            let relayed = match kind {
                TunnelKind::Passthrough => "relays the connection without decrypting TLS",
                TunnelKind::Plain => "relays the connection",
            };
            let idle = format_duration(route.tunnel_deadlines_at(service).idle);
            add("tunnel", format!("{relayed}; idle timeout {idle}"));

            if route.matcher.starttls().is_some() {
                add("starttls", "agrees to PostgreSQL's request for TLS".into());
            }
            if let names @ [_, ..] = route.matcher.alpn() {
                add(
                    "alpn",
                    format!("the caller may choose {}", names.join(" or ")),
                );
            }
        }

        if let Some(directory) = &route.files {
            let then = match &directory.fallback {
                Some(fallback) => format!("{fallback} for page requests"),
                None if route.has_only_files() => "404".to_string(),
                None => "the service".to_string(),
            };

            let effect = match files::wanted_file(admitted) {
                Some(file) => format!(
                    "serves {} for GET and HEAD; if not found, falls back to {then}",
                    file.display()
                ),
                None => "no file is served for this path".to_string(),
            };
            add("files", effect);
        }

        if let Some(cost) = &route.reported_cost {
            let limits: Vec<_> = cost
                .limits
                .iter()
                .map(|name| name.as_str())
                .chain(["usage"])
                .collect();
            let (source, min, max, limits) = (&cost.source, cost.min, cost.max, limits.join(", "));
            add(
                "cost",
                format!(
                    "{min} charged in advance, then adjusted to the response's {source} (at most \
                     {max}); counts towards {limits}"
                ),
            );
        }

        if let Some(links) = LinkMap::from_admitted(admitted) {
            add(
                "links",
                format!(
                    "rewrites the path prefix {}/ to {}/ in response links",
                    links.inner, links.outer
                ),
            );
        }

        if let Some(flags) = &route.response.cookies {
            let named = [("Secure", flags.secure), ("HttpOnly", flags.http_only)]
                .into_iter()
                .filter(|(_, is_on)| *is_on);
            let named = named
                .map(|(flag, _)| flag.to_string())
                .chain(flags.same_site.map(|rule| format!("SameSite={rule}")));

            let except =
                (!flags.except.is_empty()).then(|| format!("except {}", flags.except.join(", ")));
            add(
                "cookies",
                named.chain(except).collect::<Vec<_>>().join("; "),
            );
        }
    }

    match (decision, pages) {
        (Some(Err(EarlyAnswer::Rejected(why))), Some(pages)) => {
            if let Some(page) = pages.for_own(why.status().as_u16(), why.code()) {
                add(
                    "errors",
                    format!(
                        "custom error body of type {}",
                        super::header_text(&page.content_type)
                    ),
                );
            }
        }
        (Some(Ok(_)), Some(pages)) => {
            let keys = pages.iter().map(|(key, page)| {
                if page.is_for_endpoints {
                    format!("{key} (including endpoint responses)")
                } else {
                    key
                }
            });
            add(
                "errors",
                format!(
                    "custom error bodies for {}",
                    keys.collect::<Vec<_>>().join(", ")
                ),
            );
        }
        _ => {}
    }

    all
}
