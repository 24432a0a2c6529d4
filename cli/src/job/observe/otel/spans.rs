//! The lease of a run as two spans, `leasehold.acquire` and `leasehold.hold`, with the library's events on them.
//!
//! A hold may last days, so it is linked to its acquire and not a child of it. Its events come from the watchdog's thread,
//! outside of any `tracing` span; a run has one lease, so they belong to the span that is open.

use std::fmt::Debug;
use std::sync::{Mutex, MutexGuard, PoisonError};

use opentelemetry::trace::{Link, Span as _, SpanBuilder, Status};
use opentelemetry::{KeyValue, Value};
use opentelemetry_sdk::trace::{SdkTracer, Span};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

const ACQUIRE: &str = "leasehold.acquire";
const HOLD: &str = "leasehold.hold";

pub(in crate::job) struct Spans {
    tracer: SdkTracer,
    open: Mutex<Open>,
}

/// A span ends when it is dropped.
#[derive(Default)]
struct Open {
    acquire: Option<(Id, Span)>,
    hold: Option<Span>,
}

impl Spans {
    pub(super) fn new(tracer: SdkTracer) -> Self {
        Spans { tracer, open: Mutex::default() }
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: Subscriber> Layer<S> for Spans {
    fn on_new_span(&self, span: &Attributes<'_>, id: &Id, _: Context<'_, S>) {
        if span.metadata().name() == ACQUIRE {
            let mut fields = Fields::default();
            span.record(&mut fields);
            let span = SpanBuilder::from_name(ACQUIRE).with_attributes(fields.attributes);
            self.open().acquire = Some((id.clone(), span.start(&self.tracer)));
        }
    }

    fn on_close(&self, id: Id, _: Context<'_, S>) {
        self.open().acquire.take_if(|(open, _)| *open == id);
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let Fields { message, attributes } = fields;
        let Open { acquire, hold } = &mut *self.open();
        let acquire = acquire.as_mut().map(|(_, span)| span);
        if message == "granted" {
            let links = acquire.iter().map(|span| Link::with_context(span.span_context().clone())).collect();
            let span = SpanBuilder::from_name(HOLD).with_attributes(attributes.clone()).with_links(links);
            *hold = Some(span.start(&self.tracer));
        }
        let Some(span) = acquire.or(hold.as_mut()) else { return };
        if *event.metadata().level() == Level::ERROR || message == "ended" {
            span.set_status(Status::error(message.clone()));
        }
        span.add_event(message.clone(), attributes);
        if matches!(message.as_str(), "released" | "release goes on" | "lost" | "ended") {
            *hold = None;
        }
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    attributes: Vec<KeyValue>,
}

impl Fields {
    fn add(&mut self, field: &Field, value: Value) {
        let key = match field.name() {
            "message" => return self.message = value.to_string(),
            "lease" => "leasehold.lease.name".to_owned(),
            name @ ("token" | "owner") => format!("leasehold.lease.{name}"),
            name => format!("leasehold.{name}"),
        };
        self.attributes.push(KeyValue::new(key, value));
    }
}

impl Visit for Fields {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, i64::try_from(value).unwrap_or(i64::MAX).into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value.to_owned().into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.add(field, format!("{value:?}").into());
    }
}
