//! `shoal usage`: shows how much each client has used each route, as a table, JSON or CSV.

use super::{
    CliContext, CliError, Exit, Terminal,
    admin_client::{AdminClient, percent_encoded},
    cluster_pages::report_silent,
    table::aligned,
};
use api::usage::{UsageGap, UsageTable};
use clap::builder::PossibleValuesParser;
use serde_json::json;
use strum::VariantNames;
use usage::{
    Column, Dimension,
    report_cells::{TableColumn, columns, count, csv_heading, csv_rows},
};

/// How many rows the usage table has, unless `--top` is given or the table is by time.
const TOP: u16 = 20;

const PAGE_ROWS: usize = 10_000;

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Show only this client. Pass '' for anonymous callers.
    #[arg(long, value_name = "NAME")]
    client: Option<String>,
    /// Show only this route, or one version of it, such as `orders@v1`.
    #[arg(long, value_name = "ID")]
    route: Option<String>,
    /// Comma-separated list of fields to group by (client, route, version, and one of minute, hour,
    /// day or month), or `none`. Default: client, or route with `--client`.
    #[arg(long, value_name = "WHAT")]
    by: Vec<String>,
    /// Start of the period: a duration ago (7d), a UTC date (2026-11-24) or a timestamp
    /// (2026-11-24T06:00:00Z). Default: the start of the month.
    #[arg(long, value_name = "WHEN")]
    since: Option<String>,
    /// End of the period (exclusive): a date or a timestamp. Default: now.
    #[arg(long, value_name = "WHEN")]
    until: Option<String>,
    /// Month to report (UTC): `this`, `last`, or a month such as 2026-11.
    #[arg(long, conflicts_with_all = ["since", "until"])]
    month: Option<String>,
    /// Show only the top N rows. Default: 20 for a table that is not grouped by time; otherwise all
    /// rows, sorted by name.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    top: Option<u16>,
    /// Column to rank rows by. Default: requests.
    #[arg(long, value_parser = PossibleValuesParser::new(Column::VARIANTS))]
    order: Option<String>,
    /// Show all rows, sorted by name.
    #[arg(long, conflicts_with_all = ["top", "order"])]
    all: bool,
    /// Fail if any counts may be missing.
    #[arg(long)]
    strict: bool,
    /// With `--strict`, do not fail if only the last few seconds of usage from a killed node are
    /// missing. All members must still respond.
    #[arg(long, requires = "strict")]
    accept_kills: bool,
    #[command(flatten)]
    admin: AdminClient,
    #[arg(short, long, value_enum, default_value_t)]
    output: UsageFormat,
}

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug, Default)]
enum UsageFormat {
    #[default]
    Text,
    Json,
    Csv,
}

impl Args {
    fn path(&self) -> String {
        let by = (!self.by.is_empty()).then(|| self.by.join(","));
        let mut words = by.iter().flat_map(|by| by.split(','));
        let is_by_time = words.any(|word| {
            word.trim()
                .to_ascii_lowercase()
                .parse()
                .is_ok_and(Dimension::is_time)
        });

        let is_ranked =
            self.order.is_some() || self.output == UsageFormat::Text && !self.all && !is_by_time;
        let top = self
            .top
            .or(is_ranked.then_some(TOP))
            .map(|top| top.to_string());
        let limit = top.is_none().then(|| PAGE_ROWS.to_string());
        let given = [
            ("client", &self.client),
            ("route", &self.route),
            ("by", &by),
            ("since", &self.since),
            ("until", &self.until),
            ("month", &self.month),
            ("order", &self.order),
            ("top", &top),
            ("limit", &limit),
        ];

        let pairs = given.into_iter().filter_map(|(name, value)| {
            Some(format!("{name}={}", percent_encoded(value.as_ref()?)))
        });
        format!("/v1/usage?{}", pairs.collect::<Vec<_>>().join("&"))
    }
}

pub(super) fn usage(
    args: &Args,
    context: &CliContext,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let path = args.path();
    let mut report: UsageTable = args.admin.fetch(&path, context)?.content;
    let columns = columns(&report);
    if args.output == UsageFormat::Csv {
        terminal.out.write_all(&csv_heading(&columns))?;
    }

    loop {
        // Rows of CSV are written as they come, because there may be millions.
        if args.output == UsageFormat::Csv {
            terminal.out.write_all(&csv_rows(&report.items, &columns))?;
            report.items.clear();
        }

        let Some(cursor) = report.next.take() else {
            break;
        };

        add_page(
            &mut report,
            args.admin
                .fetch(&format!("{path}&cursor={cursor}"), context)?
                .content,
        );
    }

    match args.output {
        UsageFormat::Text => write!(terminal.out, "{}", table(&report, &columns))?,
        UsageFormat::Json => writeln!(terminal.out, "{:#}", json!(report))?,
        UsageFormat::Csv => {}
    }

    for gap in &report.missing {
        writeln!(terminal.err, "{}", gap.text)?;
    }
    report_silent(&report.silent, terminal)?;

    let is_accepted = |gap: &UsageGap| args.accept_kills && gap.kind == "unfinished";
    let is_whole = report.missing.iter().all(is_accepted) && report.silent.is_empty();
    Ok(if args.strict && !is_whole {
        Exit::Failed
    } else {
        Exit::Ok
    })
}

fn add_page(report: &mut UsageTable, mut page: UsageTable) {
    page.missing.retain(|gap| !report.missing.contains(gap));
    page.silent.retain(|member| !report.silent.contains(member));

    report.next = page.next;
    report.items.extend(page.items);
    report.missing.extend(page.missing);
    report.silent.extend(page.silent);
}

fn table(report: &UsageTable, columns: &[TableColumn]) -> String {
    let minute = |time: &str| time.replace('T', " ").chars().take(16).collect::<String>();
    let heading = format!(
        "from {} to {} UTC\n",
        minute(&report.since),
        minute(&report.until)
    );

    let items = &report.items;
    if items.is_empty() {
        return heading + "no usage recorded\n";
    }

    let mut rows = vec![
        columns
            .iter()
            .map(|column| column.heading().replace('_', " "))
            .collect::<Vec<_>>(),
    ];
    rows.extend(
        items
            .iter()
            .map(|row| columns.iter().map(|column| column.cell(row)).collect()),
    );

    let all_rows = report
        .total
        .as_ref()
        .map_or(items.len() as u64, |total| total.rows);

    if all_rows > 1 {
        let mut total: Vec<String> = columns
            .iter()
            .map(|column| total_cell(report, *column))
            .collect();
        total[0] = "(total)".into();
        rows.push(total);
    }

    let cut = (all_rows > items.len() as u64).then(|| {
        format!("the total covers all {all_rows} rows; pass `--top` or `--all` to show more\n")
    });
    heading + &aligned(&rows) + &cut.unwrap_or_default()
}

fn total_cell(report: &UsageTable, column: TableColumn) -> String {
    let TableColumn::Count(column) = column else {
        return String::new();
    };

    let sum = match &report.total {
        Some(total) => count(&total.counts, column),
        None => report
            .items
            .iter()
            .map(|row| count(&row.counts, column))
            .fold(0, u64::saturating_add),
    };

    sum.to_string()
}
