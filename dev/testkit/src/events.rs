//! What a program tells by `tracing`: for tests of what operators read.

use std::sync::{Arc, Mutex, PoisonError};

use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// The messages and fields of all events of one target, as text.
#[derive(Clone, Debug)]
pub struct Told {
    target: &'static str,
    events: Arc<Mutex<Vec<String>>>,
}

impl Told {
    /// Listens to all threads of this program from now on.
    ///
    /// # Panics
    /// When somebody does already: a test of this kind begins with [`own_process!`](crate::own_process).
    pub fn by(target: &'static str) -> Self {
        let told = Told { target, events: Arc::default() };
        let subscriber = tracing_subscriber::registry().with(told.clone());
        tracing::subscriber::set_global_default(subscriber).expect("nobody listens yet");
        told
    }

    /// Everything so far.
    pub fn all(&self) -> Vec<String> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl<S: Subscriber> Layer<S> for Told {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        struct Text(String);
        impl Visit for Text {
            fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
                self.0 += &format!("{field}={value:?} ");
            }
        }
        if event.metadata().target() == self.target {
            let mut text = Text(String::new());
            event.record(&mut text);
            self.events.lock().unwrap_or_else(PoisonError::into_inner).push(text.0);
        }
    }
}
