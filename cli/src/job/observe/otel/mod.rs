//! `run --otel`: traces and metrics for an OpenTelemetry collector, as OTLP over HTTP.
//!
//! The SDK reads the standard `OTEL_*` variables, and exports on threads of its own. A collector that fails or hangs costs
//! telemetry and delays the exit by [`EXPORT_LIMIT`] at most, after the release.

mod meters;
mod spans;

use std::error::Error;
use std::time::Duration;

use hyper_rustls::HttpsConnectorBuilder;
use leasehold::Watchdog;
use leasehold::backend::async_trait;
use opentelemetry::KeyValue;
use opentelemetry::metrics::MeterProvider;
use opentelemetry::trace::TracerProvider;
use opentelemetry_http::hyper::HyperClient;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{MetricExporter, SpanExporter, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::metrics::SdkMeterProvider;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tokio::task::spawn_blocking;
use tokio_rustls::rustls::crypto::ring;

use crate::job::args::RunArgs;
use crate::output::exit::Failure;

/// The instrumentation scope, and the service unless the environment names another.
const NAME: &str = "leasehold";
/// Of one request, and of the last export.
const EXPORT_LIMIT: Duration = Duration::from_secs(5);
/// Between two updates of the gauges: the SDK exports once a minute by default.
const GAUGES_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Exporter {
    traces: SdkTracerProvider,
    metrics: SdkMeterProvider,
}

impl Exporter {
    pub(super) fn start(args: &RunArgs) -> Result<Self, Failure> {
        Self::build(args).map_err(|e| Failure::config(format_args!("--otel: {e}; nothing was acquired")))
    }

    fn build(args: &RunArgs) -> Result<Self, Box<dyn Error>> {
        let traces = SpanExporter::builder().with_http().with_http_client(Http).build()?;
        let metrics = MetricExporter::builder().with_http().with_http_client(Http).build()?;
        let resource = resource(args);
        let traces =
            SdkTracerProvider::builder().with_resource(resource.clone()).with_batch_exporter(traces).build();
        let metrics =
            SdkMeterProvider::builder().with_resource(resource).with_periodic_exporter(metrics).build();
        // A process has one recorder.
        if args.metrics_listen.is_none() && args.metrics_textfile.is_none() {
            metrics::set_global_recorder(meters::Meters(metrics.meter(NAME)))?;
            leasehold::metrics::enable();
        }
        Ok(Exporter { traces, metrics })
    }

    /// The layer that turns events into spans.
    pub(super) fn spans(&self) -> spans::Spans {
        spans::Spans::new(self.traces.tracer(NAME))
    }

    /// Keeps the gauges current, until the runtime ends.
    pub(crate) fn watch(&self, watchdog: Watchdog) {
        drop(tokio::spawn(async move {
            loop {
                tokio::time::sleep(GAUGES_EVERY).await;
                watchdog.publish_metrics();
            }
        }));
    }

    /// Exports what is left.
    pub(crate) async fn finish(&self, watchdog: &Watchdog) -> Result<(), Box<dyn Error + Send + Sync>> {
        watchdog.publish_metrics();
        let (traces, metrics) = (self.traces.clone(), self.metrics.clone());
        // Only a flush tells whether spans have arrived.
        let traces = spawn_blocking(move || traces.force_flush().and(traces.shutdown()));
        let metrics = spawn_blocking(move || metrics.shutdown());
        let (traces, metrics) =
            tokio::time::timeout(EXPORT_LIMIT, async { (traces.await, metrics.await) }).await?;
        Ok(traces?.and(metrics?)?)
    }
}

fn resource(args: &RunArgs) -> Resource {
    let labels = args.metrics_label.iter().map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
    let resource = Resource::builder().with_attributes(labels);
    match Resource::builder().build().get(&"service.name".into()) {
        Some(name) if !name.as_str().starts_with("unknown_service") => resource.build(),
        _ => resource.with_service_name(NAME).build(),
    }
}

/// Sends from the SDK's threads, which may block and have no runtime. Exports are rare: each has its own connection.
#[derive(Debug)]
struct Http;

#[async_trait]
impl HttpClient for Http {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client: Box<dyn HttpClient> = if request.uri().scheme_str() == Some("https") {
            #[expect(deprecated, reason = "ring is the only provider that the CLI bundles")]
            let tls = HttpsConnectorBuilder::new()
                .with_provider_and_native_roots(ring::default_provider())?
                .https_only()
                .enable_http1()
                .build();
            Box::new(HyperClient::new(tls, EXPORT_LIMIT, None))
        } else {
            Box::new(HyperClient::with_default_connector(EXPORT_LIMIT, None))
        };
        let runtime = crate::context::connect::runtime().map_err(|failure| failure.message)?;
        let response = runtime.block_on(client.send_bytes(request));
        runtime.shutdown_background();
        response
    }
}
