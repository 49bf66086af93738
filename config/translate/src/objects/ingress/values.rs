//! Converts the values of Ingress annotations into route keys. A function returns `None` for a
//! value that it cannot parse.

use crate::objects::table::Table;
use serde_json::json;

pub(in crate::objects) fn set_body_size(written: &str, keys: &mut Table) -> Option<()> {
    let (number, unit) = with_unit(written)?;
    let unit = [("", "B"), ("k", "KiB"), ("m", "MiB"), ("g", "GiB")]
        .into_iter()
        .find(|(own, _)| own.eq_ignore_ascii_case(unit))?
        .1;
    keys.set(
        "max_body",
        if number == 0 {
            "unlimited".into()
        } else {
            format!("{number}{unit}")
        },
    );

    Some(())
}

/// Parses an nginx timeout and sets it for each of `names` in the route's `deadlines`.
pub(in crate::objects) fn set_timeouts(
    names: &[&str],
    written: &str,
    keys: &mut Table,
) -> Option<()> {
    let (number, unit) = with_unit(written)
        .filter(|(number, unit)| *number > 0 && ["", "ms", "s", "m", "h", "d"].contains(unit))?;
    for name in names {
        keys.set_in(
            "deadlines",
            name,
            format!("{number}{}", if unit.is_empty() { "s" } else { unit }),
        );
    }

    Some(())
}

fn with_unit(written: &str) -> Option<(u32, &str)> {
    let (number, unit) = written.split_at(
        written
            .find(|it: char| !it.is_ascii_digit())
            .unwrap_or(written.len()),
    );
    Some((number.parse().ok()?, unit))
}

/// Sets the route's `redirect` to the URL `resolved`, which has request variables as `$(name)`.
pub(super) fn set_redirect(status: u64, resolved: &str, keys: &mut Table) -> Option<()> {
    let (start, keeps_uri) = resolved
        .strip_suffix("$(request_uri)")
        .map_or((resolved, false), |start| (start, true));
    let mut redirect = json!({ "status": status });
    let (scheme, rest) = start.split_once("://").unwrap_or(("", start));
    let (host, path) = rest.split_at(if scheme.is_empty() {
        0
    } else {
        rest.find('/').unwrap_or(rest.len())
    });

    let keeps_host = matches!(host, "$(host)" | "$(http_host)");
    if path.contains(['$', '{'])
        || keeps_uri && !path.is_empty()
        || host.contains(['$', '{']) && !keeps_host
    {
        return None;
    }

    if !keeps_host && scheme != "$(scheme)" {
        redirect["to"] = if path.is_empty() && !keeps_uri {
            format!("{start}/")
        } else {
            start.into()
        }
        .into();
    } else {
        let path = if path.is_empty() && !keeps_uri {
            "/"
        } else {
            path
        };

        for (key, value, is_kept) in [
            ("scheme", scheme, scheme == "$(scheme)"),
            ("host", host, keeps_host),
            ("path", path, keeps_uri),
        ] {
            if !is_kept {
                redirect[key] = value.into();
            }
        }
    }

    if !keeps_uri {
        redirect["query"] = "drop".into();
    }
    keys.set("redirect", redirect);

    Some(())
}

/// Clears the host bits of a network in CIDR notation, because nginx ignores them.
pub(in crate::objects) fn network(written: &str) -> String {
    written.parse::<ipnet::IpNet>().map_or_else(
        |_| written.to_string(),
        |network| network.trunc().to_string(),
    )
}

/// Whether ingress-nginx accepts `text` as a CORS origin: `null`, or any scheme with a host that
/// may begin with `*.` and have a port.
pub(super) fn is_origin(text: &str) -> bool {
    let Some((scheme, host)) = text.split_once("://") else {
        return text == "null";
    };

    let is_made_of = |text: &str, more: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || more.contains(it))
    };

    is_made_of(scheme, "+-.") && is_made_of(host.strip_prefix("*.").unwrap_or(host), "-.:[]")
}

pub(in crate::objects) fn set_buffering(value: &str, keys: &mut Table) -> Option<()> {
    ["on", "off"]
        .contains(&value)
        .then(|| keys.set("buffer_uploads", value == "on"))
}
