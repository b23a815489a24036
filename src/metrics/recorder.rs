//! Passes metrics to each enabled version of the `metrics` crate.
//!
//! Each version has its own global recorder. A version range in `Cargo.toml` would let `cargo update`
//! move lockkit to another version than the application's, and the metrics would silently disappear.

use std::borrow::Cow;

pub(super) type Label = (&'static str, Cow<'static, str>);

/// Recorders can filter by this name.
const TARGET: &str = "lockkit::metrics";

/// Runs `$body` once per version, in which `$version` names that crate.
macro_rules! for_each_version {
    ($version:ident, $body:expr) => {
        #[cfg(feature = "metrics")]
        {
            use ::metrics as $version;
            $body;
        }
        #[cfg(feature = "metrics-0-24")]
        {
            use ::metrics_0_24 as $version;
            $body;
        }
    };
}

/// Calls `$method` on the `$kind` of metric that has this name and these labels.
macro_rules! record {
    ($kind:ident($name:ident, $labels:ident).$method:ident($value:ident)) => {
        for_each_version!(version, {
            let labels: Vec<_> = $labels.iter().map(version::Label::from).collect();
            version::$kind!(target: TARGET, $name, labels).$method($value)
        })
    };
}

pub(super) fn count(name: &'static str, labels: &[Label], increase: u64) {
    record!(counter(name, labels).increment(increase));
}

pub(super) fn adjust_gauge(name: &'static str, labels: &[Label], change: f64) {
    record!(gauge(name, labels).increment(change));
}

pub(super) fn set_gauge(name: &'static str, labels: &[Label], value: f64) {
    record!(gauge(name, labels).set(value));
}

pub(super) fn observe(name: &'static str, labels: &[Label], value: f64) {
    record!(histogram(name, labels).record(value));
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// As in Prometheus, the name of a metric states its unit.
pub(super) fn describe(kind: Kind, name: &'static str, text: &'static str) {
    for_each_version!(version, {
        let unit = name.contains("_seconds").then_some(version::Unit::Seconds);
        version::with_recorder(|recorder| match kind {
            Kind::Counter => recorder.describe_counter(name.into(), unit, text.into()),
            Kind::Gauge => recorder.describe_gauge(name.into(), unit, text.into()),
            Kind::Histogram => recorder.describe_histogram(name.into(), unit, text.into()),
        });
    });
}
