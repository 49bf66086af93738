//! Draws a run as SVG: faults at the top, then one row for each node, then the admitted requests of
//! each limit over time, or what each service has served in a spike.

use super::{
    super::spike::{CAPACITY, SpikeOutcome},
    Scene, TrialRun,
    promises::{admitted, limit_text, worst},
    spiked_services::SpikedService,
    summary::{Clock, rate},
};
use config::Importance;
use std::{
    fmt::{self, Write as _},
    time::Duration,
};
use strum::{EnumCount, VariantArray};

const LEFT: f64 = 130.0;
const WIDTH: f64 = 1000.0;
const RIGHT: f64 = 30.0;
const ROW: f64 = 22.0;
const CHART: f64 = 120.0;
/// Most faults that get a row.
const FAULT_ROWS_MAX: usize = 12;

/// Colours of the regions, or of the classes of importance, in order. They also differ in
/// lightness.
const COLOURS: [&str; 5] = ["#1f5f8b", "#e08e45", "#4f9d69", "#9b5fa5", "#8a8a8a"];

struct RunDrawing<'a> {
    run: &'a TrialRun,
    out: String,
}

pub(super) fn draw(scene: &Scene, seed: u64, run: &TrialRun) -> String {
    let buckets = admitted(run);
    let rows = run.script.unusual_events().len().min(FAULT_ROWS_MAX) + run.script.plan.nodes.len();
    let height = 70.0
        + rows as f64 * ROW
        + (buckets.len() + run.spiked.len()) as f64 * (CHART + 50.0)
        + 40.0;

    let mut drawing = RunDrawing {
        run,
        out: String::new(),
    };
    drawing.put(format_args!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" font-family="system-ui, sans-serif" font-size="12" fill="#222">
<rect width="{WIDTH}" height="{height}" fill="#fff"/>
<text x="20" y="28" font-size="16" font-weight="600">{}: {}</text>
<text x="20" y="46" fill="#666">seed {seed}, time from left to right; a node is light where it sees all others and dark where it does not</text>"##,
        scene.name,
        escaped(scene.about)
    ));

    let mut y = 70.0;
    y = drawing.unusual_events(y);
    y = drawing.nodes(y);
    for (bucket, all) in &buckets {
        y = drawing.limit(&bucket.limit, all, y + 40.0);
    }

    for service in &run.spiked {
        y = drawing.service(service, y + 40.0);
    }

    drawing.axis(y);
    drawing.put(format_args!("</svg>"));
    drawing.out
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

impl RunDrawing<'_> {
    fn put(&mut self, element: fmt::Arguments<'_>) {
        writeln!(self.out, "{element}").expect("writing to a string cannot fail");
    }

    fn x(&self, at: Duration) -> f64 {
        LEFT + (WIDTH - LEFT - RIGHT) * at.as_secs_f64() / self.run.lasted.as_secs_f64().max(1.0)
    }

    fn bar(&mut self, from: Duration, to: Duration, y: f64, height: f64, colour: &str) {
        let x = self.x(from);
        let width = (self.x(to) - x).max(1.5);
        self.put(format_args!(
            r#"<rect x="{x:.1}" y="{y:.1}" width="{width:.1}" height="{height}" fill="{colour}"/>"#
        ));
    }

    fn label(&mut self, y: f64, text: &str) {
        self.put(format_args!(
            r#"<text x="{}" y="{:.1}" text-anchor="end">{}</text>"#,
            LEFT - 10.0,
            y,
            escaped(text)
        ));
    }

    /// Draws each fault as a bar, with its name on the side that has room.
    fn unusual_events(&mut self, mut y: f64) -> f64 {
        for (from, to, words) in self
            .run
            .script
            .unusual_events()
            .into_iter()
            .take(FAULT_ROWS_MAX)
        {
            self.bar(from, to, y + 4.0, ROW - 8.0, "#c8553d");
            let (x, anchor) = if to < self.run.lasted / 2 {
                (self.x(to) + 6.0, "start")
            } else {
                (self.x(from) - 6.0, "end")
            };

            let words: String = words.chars().take(60).collect();
            self.put(format_args!(
                r##"<text x="{x:.1}" y="{:.1}" text-anchor="{anchor}" fill="#9c3b27">{}</text>"##,
                y + 15.0,
                escaped(&words)
            ));
            y += ROW;
        }

        y
    }

    /// Draws a node's row: light while it sees all others alive, dark while it does not, empty
    /// while it is down. Failed requests are marks.
    fn nodes(&mut self, mut y: f64) -> f64 {
        let run = self.run;

        // Longest time between two polls of a running node.
        let gap = Duration::from_secs(if run.script.plan.is_long { 12 } else { 2 });
        let plan = &run.script.plan;
        for (node, name) in plan.nodes.iter().enumerate() {
            self.label(y + 15.0, name);
            let polls: Vec<_> = run
                .findings
                .polls
                .iter()
                .filter(|poll| poll.by == node)
                .collect();

            let mut since: Option<(Duration, Duration, bool)> = None;
            for poll in polls {
                let whole = poll
                    .members
                    .values()
                    .filter(|member| member.seen == "alive")
                    .count()
                    == plan.nodes.len();

                since = match since {
                    // The node was down between two polls that are further apart.
                    Some((from, last, was)) if was == whole && poll.at < last + gap => {
                        Some((from, poll.at, was))
                    }
                    Some((from, last, was)) => {
                        self.view_bar(
                            from,
                            if poll.at < last + gap { poll.at } else { last },
                            y,
                            was,
                        );
                        Some((poll.at, poll.at, whole))
                    }
                    None => Some((poll.at, poll.at, whole)),
                };
            }

            if let Some((from, last, was)) = since {
                self.view_bar(from, last, y, was);
            }

            for asked in run
                .asked
                .iter()
                .filter(|asked| asked.node == node && asked.is_failed())
            {
                self.bar(asked.ended, asked.ended, y + 3.0, ROW - 6.0, "#c1121f");
            }

            y += ROW;
        }

        y
    }

    fn view_bar(&mut self, from: Duration, to: Duration, y: f64, whole: bool) {
        self.bar(
            from,
            to,
            y + 5.0,
            ROW - 10.0,
            if whole { "#cfe3d4" } else { "#e9b44c" },
        );
    }

    /// Draws the admitted requests per second, stacked by region, with lines for the allowed rates.
    fn limit(&mut self, name: &str, all: &[(&super::TrialRequest, u64)], top: f64) -> f64 {
        let run = self.run;
        let bounds = worst(run, name);

        // Steps are wide enough for several requests, so that small limits are readable.
        let enough = |step: &u64| bounds.is_none_or(|worst| worst.connected * *step as f64 >= 5.0);
        let fits = |step: &u64| run.lasted.as_secs() / step <= 1_500;
        let step = [1, 2, 5, 10, 30, 60, 120]
            .into_iter()
            .find(|step| fits(step) && (*step >= 30 || enough(step)))
            .unwrap_or(300);
        let steps = (run.lasted.as_secs() / step) as usize + 1;
        let mut counts = vec![vec![0_u64; steps]; run.sim_config.regions.len()];
        for (asked, cost) in all {
            counts[asked.region][(asked.ended.as_secs() / step) as usize] += cost;
        }

        let most = (0..steps)
            .map(|at| counts.iter().map(|region| region[at]).sum::<u64>())
            .max()
            .unwrap_or_default();
        let highest = (most as f64 / step as f64)
            .max(bounds.map_or(0.0, |worst| worst.regions_apart))
            .max(0.01)
            * 1.1;

        let bottom = top + CHART;
        let written = run
            .findings
            .limits
            .get(name)
            .map(limit_text)
            .unwrap_or_default();

        let every = if step == 1 {
            "each second".to_owned()
        } else {
            format!("in each {step} s")
        };

        self.put(format_args!(
            r#"<text x="{LEFT}" y="{:.1}" font-weight="600">{} ({written}): admitted {every}</text>"#,
            top - 10.0,
            escaped(name)
        ));
        self.stacks(&counts, step, highest, bottom);
        self.legend(&run.sim_config.regions, top);

        let lines = |worst: super::promises::WorstRates| {
            [
                (worst.connected, "none", ""),
                (worst.regions_apart, "4 4", " apart"),
            ]
        };

        for (allowed, dashes, when) in bounds.into_iter().flat_map(lines) {
            self.level(
                bottom - CHART * allowed / highest,
                dashes,
                &format!("{}{when}", rate(allowed)),
            );
        }

        bottom
    }

    /// Draws the requests per second that were served in time, stacked by importance, with a line
    /// for the capacity.
    fn service(&mut self, service: &SpikedService, top: f64) -> f64 {
        let mut counts =
            vec![vec![0_u64; self.run.lasted.as_secs() as usize + 1]; Importance::COUNT];
        for asked in service
            .asked()
            .iter()
            .filter(|asked| asked.outcome == SpikeOutcome::InTime)
        {
            counts[Importance::Critical as usize - asked.importance as usize]
                [asked.at.as_secs() as usize] += 1;
        }

        let (highest, bottom) = (1.2 * CAPACITY, top + CHART);
        let name = escaped(service.name.as_str());
        self.put(format_args!(
            r#"<text x="{LEFT}" y="{:.1}" font-weight="600">{name}: served in time each second</text>"#,
            top - 10.0
        ));

        self.stacks(&counts, 1, highest, bottom);
        self.legend(
            &Importance::VARIANTS
                .iter()
                .rev()
                .map(|importance| importance.as_str().to_owned())
                .collect::<Vec<_>>(),
            top,
        );

        self.level(
            bottom - CHART * CAPACITY / highest,
            "none",
            &format!("capacity {}", rate(CAPACITY)),
        );

        bottom
    }

    /// Draws a bar for each `step` seconds, with a part for each list of `counts`. `highest` is the
    /// rate at the top of the chart.
    fn stacks(&mut self, counts: &[Vec<u64>], step: u64, highest: f64, bottom: f64) {
        for at in 0..counts.first().map_or(0, Vec::len) {
            let mut y = bottom;
            let (from, to) = (
                Duration::from_secs(at as u64 * step),
                Duration::from_secs((at as u64 + 1) * step).min(self.run.lasted),
            );
            let (x, width) = (self.x(from), (self.x(to) - self.x(from) - 0.5).max(0.0));

            for (part, counts) in counts.iter().enumerate() {
                let height = CHART * counts[at] as f64 / step as f64 / highest;
                y -= height;
                let colour = COLOURS[part % COLOURS.len()];
                if height > 0.0 {
                    self.put(format_args!(
                        r#"<rect x="{x:.1}" y="{y:.1}" width="{width:.1}" height="{height:.1}" fill="{colour}"/>"#
                    ));
                }
            }
        }
    }

    fn legend(&mut self, names: &[String], top: f64) {
        let mut x = WIDTH - RIGHT;
        for (part, called) in names.iter().enumerate().rev() {
            x -= 30.0 + 7.0 * called.chars().count() as f64;
            let colour = COLOURS[part % COLOURS.len()];
            self.put(format_args!(
                r#"<rect x="{x:.1}" y="{:.1}" width="10" height="10" fill="{colour}"/>"#,
                top - 19.0
            ));

            self.put(format_args!(
                r#"<text x="{:.1}" y="{:.1}">{}</text>"#,
                x + 15.0,
                top - 10.0,
                escaped(called)
            ));
        }
    }

    /// Draws a line across a chart.
    fn level(&mut self, y: f64, dashes: &str, label: &str) {
        self.put(format_args!(
            r##"<line x1="{LEFT}" x2="{}" y1="{y:.1}" y2="{y:.1}" stroke="#222" stroke-dasharray="{dashes}"/>"##,
            WIDTH - RIGHT
        ));
        self.label(y + 4.0, label);
    }

    fn axis(&mut self, bottom: f64) {
        let seconds = self.run.lasted.as_secs();
        let step = [10, 15, 30, 60, 120, 300, 600]
            .into_iter()
            .find(|step| seconds / step <= 12)
            .unwrap_or(3_600);

        for mark in 0..=seconds / step {
            let at = Duration::from_secs(mark * step);
            let x = self.x(at);
            self.put(format_args!(
                r##"<line x1="{x:.1}" x2="{x:.1}" y1="60" y2="{bottom:.1}" stroke="#000" stroke-opacity=".08"/>"##
            ));
            self.put(format_args!(
                r##"<text x="{x:.1}" y="{:.1}" text-anchor="middle" fill="#666">{}</text>"##,
                bottom + 18.0,
                Clock(at)
            ));
        }
    }
}
