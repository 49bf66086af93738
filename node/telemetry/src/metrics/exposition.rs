//! Writes the Prometheus text format, version 0.0.4.
//!
//! Each family is locked only while its cells are collected, so that a request that needs a new
//! handle does not wait for a scrape.

use super::{Counter, FAMILIES, METRICS_SERIES, MetricCell, MetricKind, MetricUnit, Metrics};
use crate::histogram::HistogramSnapshot;
use std::{fmt::Write, sync::atomic::Ordering::Relaxed};

/// Value of the `Content-Type` header.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(super) fn render(metrics: &Metrics) -> String {
    // This creates the gauge, so that it counts itself.
    let series = metrics.gauge(&METRICS_SERIES, &[]);
    let shared: usize = metrics
        .families
        .iter()
        .map(|family_series| family_series.shared() * family_series.family.kind.weight())
        .sum();
    series.set((metrics.series.load(Relaxed) + shared) as f64);

    let mut page = ExpositionText(String::with_capacity(
        metrics.series.load(Relaxed) * 100 + FAMILIES.len() * 200,
    ));
    for family_series in &metrics.families {
        let family = family_series.family;
        page.head(family.name, family.kind, family.help());
        for (values, cell) in family_series.lines() {
            let labels = family
                .labels
                .iter()
                .zip(&values)
                .map(|(label, value)| (label.name, &**value));
            page.series(family.name, family.unit, &labels_text(labels), &cell);
        }
    }

    page.0
}

struct ExpositionText(String);

impl ExpositionText {
    fn head(&mut self, name: &str, kind: MetricKind, help: &str) {
        if !help.is_empty() {
            self.put(format_args!("# HELP {name} "));
            for character in help.chars() {
                match character {
                    '\\' => self.0.push_str("\\\\"),
                    '\n' => self.0.push_str("\\n"),
                    _ => self.0.push(character),
                }
            }

            self.0.push('\n');
        }

        self.put(format_args!("# TYPE {name} {}\n", kind.name()));
    }

    fn series(&mut self, name: &str, unit: MetricUnit, labels: &str, cell: &MetricCell) {
        match cell {
            MetricCell::Counter(counter) => self.counter(name, unit, labels, counter),
            MetricCell::Gauge(gauge) => {
                self.line_start(name, "", labels);
                self.float(gauge.get());
            }
            MetricCell::Histogram(histogram) => self.histogram(name, labels, &histogram.snapshot()),
        }
    }

    fn counter(&mut self, name: &str, unit: MetricUnit, labels: &str, counter: &Counter) {
        self.line_start(name, "", labels);
        match unit {
            MetricUnit::Seconds => self.seconds(counter.get()),
            MetricUnit::Count | MetricUnit::Bytes => self.put(format_args!("{}", counter.get())),
        }
        self.0.push('\n');
    }

    fn histogram(&mut self, name: &str, labels: &str, snapshot: &HistogramSnapshot) {
        let comma = if labels.is_empty() { "" } else { "," };
        for (index, count) in snapshot.cumulative.iter().enumerate() {
            self.put(format_args!("{name}_bucket{{{labels}{comma}le=\""));
            match snapshot.bounds.get(index) {
                Some(bound) => self.seconds(*bound),
                None => self.0.push_str("+Inf"),
            }
            self.put(format_args!("\"}} {count}\n"));
        }

        self.line_start(name, "_sum", labels);
        self.seconds(snapshot.sum);
        self.0.push('\n');
        self.line_start(name, "_count", labels);
        self.put(format_args!("{}\n", snapshot.count()));
    }

    fn line_start(&mut self, name: &str, suffix: &str, labels: &str) {
        match labels {
            "" => self.put(format_args!("{name}{suffix} ")),
            _ => self.put(format_args!("{name}{suffix}{{{labels}}} ")),
        }
    }

    fn float(&mut self, value: f64) {
        match value {
            f64::INFINITY => self.0.push_str("+Inf\n"),
            f64::NEG_INFINITY => self.0.push_str("-Inf\n"),
            _ => self.put(format_args!("{value}\n")),
        }
    }

    /// Writes nanoseconds as seconds, exactly and without trailing zeros.
    fn seconds(&mut self, nanos: u64) {
        self.put(format_args!("{}", nanos / 1_000_000_000));
        let fraction = nanos % 1_000_000_000;
        if fraction > 0 {
            self.put(format_args!(".{fraction:09}"));
            self.0.truncate(self.0.trim_end_matches('0').len());
        }
    }

    fn put(&mut self, text: std::fmt::Arguments<'_>) {
        self.0
            .write_fmt(text)
            .expect("a string takes whatever is written");
    }
}

/// Returns labels as `a="1",b="2"`, with backslash, quote and line feed escaped.
fn labels_text<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut text = String::new();
    for (name, value) in labels {
        if !text.is_empty() {
            text.push(',');
        }

        text.push_str(name);
        text.push_str("=\"");
        for character in value.chars() {
            match character {
                '\\' => text.push_str("\\\\"),
                '"' => text.push_str("\\\""),
                '\n' => text.push_str("\\n"),
                _ => text.push(character),
            }
        }

        text.push('"');
    }

    text
}
