//! The table of metrics as OpenTelemetry instruments.

use std::sync::Arc;

use leasehold::metrics::{METRICS, Metric};
use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use opentelemetry::{KeyValue, metrics as otel};

/// A recorder for the rows of [`METRICS`]. It ignores all other metrics.
pub(super) struct Meters(pub(super) otel::Meter);

/// The row of a key, its name and its unit: `leasehold_acquire_wait_seconds` is `leasehold.acquire.wait`, in `s`.
fn row(key: &Key) -> Option<(&'static Metric, String, &'static str)> {
    let metric = METRICS.iter().find(|metric| metric.name == key.name())?;
    let words: Vec<&str> =
        metric.name.split('_').filter(|word| !matches!(*word, "seconds" | "total")).collect();
    Some((metric, words.join("."), if metric.name.contains("_seconds") { "s" } else { "" }))
}

/// An instrument and the attributes of one of its series.
struct Series<I>(I, Vec<KeyValue>);

fn series<I>(instrument: I, key: &Key) -> Arc<Series<I>> {
    let attributes =
        key.labels().map(|label| KeyValue::new(label.key().to_owned(), label.value().to_owned()));
    Arc::new(Series(instrument, attributes.collect()))
}

impl Recorder for Meters {
    // Descriptions are taken from the table.
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let Some((metric, name, _)) = row(key) else { return Counter::noop() };
        let counter =
            Counter::from_arc(series(self.0.u64_counter(name).with_description(metric.help).build(), key));
        // A series that appears with its first event shows no increase.
        counter.increment(0);
        counter
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        let Some((metric, name, unit)) = row(key) else { return Gauge::noop() };
        Gauge::from_arc(series(
            self.0.f64_gauge(name).with_description(metric.help).with_unit(unit).build(),
            key,
        ))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        let Some((metric, name, unit)) = row(key) else { return Histogram::noop() };
        let histogram = self.0.f64_histogram(name).with_description(metric.help).with_unit(unit);
        Histogram::from_arc(series(histogram.with_boundaries(metric.buckets.to_vec()).build(), key))
    }
}

impl CounterFn for Series<otel::Counter<u64>> {
    fn increment(&self, value: u64) {
        self.0.add(value, &self.1);
    }

    // The library only increments its counters.
    fn absolute(&self, _: u64) {}
}

impl GaugeFn for Series<otel::Gauge<f64>> {
    fn set(&self, value: f64) {
        self.0.record(value, &self.1);
    }

    // The library only sets its gauges.
    fn increment(&self, _: f64) {}
    fn decrement(&self, _: f64) {}
}

impl HistogramFn for Series<otel::Histogram<f64>> {
    fn record(&self, value: f64) {
        self.0.record(value, &self.1);
    }
}
