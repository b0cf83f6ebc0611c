//! Writes Prometheus's text format.

use std::fmt::{Display, Write};

use cfgserver_model::{DurationMs, Histogram};

/// The Prometheus metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetricType {
    /// Only increases, starting from zero when the node starts.
    Counter,
    /// Can increase and decrease.
    Gauge,
    /// Durations in seconds.
    Histogram,
}

#[derive(Default)]
pub(super) struct Exposition(String);

/// Writer for the samples of one metric.
pub(super) struct Metric<'a> {
    text: &'a mut String,
    name: &'static str,
}

/// Names and values of labels.
pub(super) type Labels<'a> = &'a [(&'static str, &'a str)];

impl Exposition {
    /// Writes a metric's HELP and TYPE lines. Call it only once per name.
    pub(super) fn metric(&mut self, name: &'static str, kind: MetricType, help: &str) -> Metric<'_> {
        let kind = match kind {
            MetricType::Counter => "counter",
            MetricType::Gauge => "gauge",
            MetricType::Histogram => "histogram",
        };
        self.0.push_str(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        Metric { text: &mut self.0, name }
    }

    /// Writes a gauge with one label, and one sample per label value.
    pub(super) fn gauges<'v, V: Display>(
        &mut self,
        name: &'static str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (&'v str, V)>,
    ) {
        let mut metric = self.metric(name, MetricType::Gauge, help);
        for (of, value) in values {
            metric.value(&[(label, of)], value);
        }
    }

    pub(super) fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.metric(name, MetricType::Gauge, help).value(&[], value);
    }

    pub(super) fn counter(&mut self, name: &'static str, help: &str, value: u64) {
        self.metric(name, MetricType::Counter, help).value(&[], value);
    }

    pub(super) fn append(&mut self, other: &Self) {
        self.0.push_str(&other.0);
    }

    pub(super) fn into_string(self) -> String {
        self.0
    }
}

impl Metric<'_> {
    pub(super) fn value(&mut self, labels: Labels<'_>, value: impl Display) {
        self.line("", labels, None, value);
    }

    pub(super) fn histogram(&mut self, labels: Labels<'_>, histogram: &Histogram) {
        let mut all = 0;
        for (bound_ms, count) in histogram.cumulative() {
            let bound = bound_ms.map_or_else(|| "+Inf".to_owned(), |ms| seconds(ms).to_string());
            self.line("_bucket", labels, Some(("le", &bound)), count);
            all = count;
        }
        self.line("_sum", labels, None, seconds(histogram.sum_ms()));
        self.line("_count", labels, None, all);
    }

    fn line(&mut self, suffix: &str, labels: Labels<'_>, last: Option<(&str, &str)>, value: impl Display) {
        let text = &mut *self.text;
        text.push_str(self.name);
        text.push_str(suffix);
        let mut mark = '{';
        for (name, value) in labels.iter().copied().chain(last) {
            text.push(mark);
            text.push_str(name);
            text.push_str("=\"");
            escape(text, value);
            text.push('"');
            mark = ',';
        }
        if mark == ',' {
            text.push('}');
        }
        // Writing to a String cannot fail.
        _ = writeln!(text, " {value}");
    }
}

fn escape(text: &mut String, value: &str) {
    if !value.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
        return text.push_str(value);
    }
    for letter in value.chars() {
        match letter {
            '\\' => text.push_str("\\\\"),
            '"' => text.push_str("\\\""),
            '\n' => text.push_str("\\n"),
            letter => text.push(letter),
        }
    }
}

/// Formats milliseconds as seconds, without rounding.
pub(super) fn seconds(ms: DurationMs) -> impl Display {
    let (whole, rest) = (ms / 1_000, ms % 1_000);
    match rest {
        0 => whole.to_string(),
        _ => format!("{whole}.{rest:03}").trim_end_matches('0').to_owned(),
    }
}
