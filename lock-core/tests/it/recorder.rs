//! A metrics recorder is the user's code: it may call back. In a program of its own, since measuring is process-wide.

#![cfg(feature = "metrics")]

use std::cell::Cell;
use std::time::Duration;

use leasehold_core::{LeaseClient, MemoryBackend, Watchdog};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

/// Makes a client when its first counter is registered.
struct CallsBack(Cell<Option<Watchdog>>);

impl Recorder for CallsBack {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        drop(self.0.take().as_ref().map(client));
        Counter::noop()
    }
    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }
    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

fn client(watchdog: &Watchdog) -> LeaseClient {
    LeaseClient::new(MemoryBackend::new(watchdog.context()), watchdog)
}

#[test]
fn a_recorder_that_makes_a_client() {
    leasehold_testkit::own_process!();
    let (tell, told) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        leasehold_core::metrics::enable();
        let watchdog = Watchdog::start().expect("threads");
        let recorder = CallsBack(Cell::new(Some(watchdog.clone())));
        metrics::with_local_recorder(&recorder, || client(&watchdog));
        tell.send(recorder.0.take().is_none())
    });
    // Only a deadlock takes so long.
    assert_eq!(told.recv_timeout(Duration::from_secs(20)), Ok(true), "it called back, and returned");
}
