//! `shoal mirror`: the outcomes of mirrored requests on all nodes, and where the mirrors' responses
//! differ from the original ones.

use super::{
    CliContext, CliError, Exit, OutputFormat, Terminal,
    admin_client::{AdminClient, percent_encoded},
    cluster_pages::report_silent,
    table::{aligned, escaped},
};
use admin::analysis::request_story::or_dash;
use api::mirror_report::CopyResult;
use api::mirrors::{ClusterMirrors, DifferenceReport, MirrorReport};
use std::cmp::Reverse;
use strum::VariantNames;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Route ID. Shows how the mirror's responses differ on this route. If omitted, all mirrored
    /// routes are listed.
    route: Option<String>,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) fn mirror(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let query = args
        .route
        .as_ref()
        .map(|route| format!("?route={}", percent_encoded(route)))
        .unwrap_or_default();
    let page = args
        .admin
        .fetch::<ClusterMirrors>(&format!("/v1/cluster/mirrors{query}"), context)?;
    let mirrors = &page.items;

    match (args.output, &args.route) {
        (OutputFormat::Json, _) => writeln!(terminal.out, "{:#}", page.json)?,
        (_, None) if mirrors.is_empty() => writeln!(
            terminal.out,
            "no mirrors configured; set `mirror = \"SERVICE\"` in a `[[route]]` to add one"
        )?,
        (_, Some(route)) if mirrors.is_empty() => writeln!(
            terminal.out,
            "route `{route}` has no mirror; run `shoal mirror` to list mirrored routes"
        )?,
        (_, None) => write!(terminal.out, "{}", copies_text(mirrors))?,
        (_, Some(_)) => write!(
            terminal.out,
            "{}{}",
            copies_text(mirrors),
            mirrors.iter().map(differences_text).collect::<String>()
        )?,
    }

    report_silent(&page.silent, terminal)?;
    Ok(Exit::Ok)
}

fn copies_text(mirrors: &[MirrorReport]) -> String {
    let words = CopyResult::VARIANTS;
    let mut rows: Vec<Vec<String>> = vec![
        ["route", "mirror", "share", "for"]
            .into_iter()
            .chain(words.iter().copied())
            .map(|it| it.replace('_', " "))
            .collect(),
    ];

    for it in mirrors {
        let counts = words
            .iter()
            .map(|&word| it.copies.get(word).copied().unwrap_or_default().to_string());
        rows.push(
            [
                it.route.clone(),
                it.service.clone(),
                it.share.clone(),
                age(it.since_s),
            ]
            .into_iter()
            .chain(counts)
            .collect(),
        );
    }

    aligned(&rows)
}

fn differences_text(mirror: &MirrorReport) -> String {
    let (noise, real): (Vec<_>, Vec<_>) = mirror.differences.iter().partition(|it| it.is_noise);
    let service = &mirror.service;
    let compared = mirror.copies.get("compared").copied().unwrap_or_default();
    let mut text = match (mirror.compare, compared) {
        (false, _) => {
            return format!(
                "\nResponses from {service} are not compared; set `compare = true` to compare \
                 them.\n"
            );
        }
        (_, 0) => return format!("\nNo responses from {service} have been compared yet.\n"),
        _ if real.is_empty() => format!(
            "\nNo differences found in responses from {service}{}.\n",
            if noise.is_empty() {
                ""
            } else {
                ", apart from noise"
            }
        ),
        _ => format!(
            "\nDifferences in responses from {service}:\n{}",
            table(&real)
        ),
    };

    if !noise.is_empty() {
        text += &format!(
            "\nNoise (also differs between two responses from the primary service):\n{}",
            table(&noise)
        );
    }

    if mirror.left_out > 0 {
        text += &format!("\n{} less frequent differences omitted.\n", mirror.left_out);
    }

    text
}

fn table(differences: &[&DifferenceReport]) -> String {
    let row = |it: &&DifferenceReport| {
        let mut clients = Vec::from_iter(&it.clients);
        clients.sort_by_key(|(_, count)| Reverse(**count));
        let clients: Vec<_> = clients
            .iter()
            .map(|(name, count)| format!("{name} {count}"))
            .collect();

        let difference = format!(
            "{}{}",
            it.difference,
            if it.checked == 0 && !it.is_noise {
                " (may be noise)"
            } else {
                ""
            }
        );

        let path = if it.path.is_empty() {
            "(whole response)"
        } else {
            &it.path
        };

        let requests = it.requests.to_string();
        let last = format!("{} ago", age(it.last_s));
        [
            &it.operation,
            path,
            &difference,
            &requests,
            &last,
            &clients.join(", "),
        ]
        .map(|cell: &str| or_dash(escaped(cell)))
    };

    let heads = [
        "operation",
        "field",
        "difference",
        "requests",
        "last",
        "clients",
    ]
    .map(String::from);

    aligned(&Vec::from_iter(
        [heads].into_iter().chain(differences.iter().map(row)),
    ))
}

fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        _ => format!("{}h", seconds / 3_600),
    }
}
