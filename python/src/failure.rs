//! Maps errors to the exceptions of `_errors.py`.

use std::time::Duration;

use leasehold::{
    AcquireError, BackendError, ConnectError, Error, ErrorKind, HolderView, LeaseOver, LeaseState, LostCause,
    UrlError,
};
use pyo3::prelude::*;

pub(crate) type Fallible<T> = Result<T, Failure>;

macro_rules! exceptions {
    ($($variant:ident => $class:ident),+) => {
        mod raised {
            $(pyo3::import_exception!(leasehold_lock._errors, $class);)+
            pyo3::import_exception!(leasehold_lock._errors, Held);
        }

        /// An exception that is not a Python object yet, so any thread can make and drop it.
        #[derive(Clone)]
        pub(crate) enum Failure {
            Held(String, Option<Box<HolderView>>),
            /// `Unavailable`, with what is left of the recovery delay.
            Recovering(String, Duration),
            $($variant(String)),+
        }

        impl From<Failure> for pyo3::PyErr {
            fn from(failure: Failure) -> Self {
                match failure {
                    Failure::Held(message, holder) => Python::attach(|py| held(py, message, holder.as_deref())),
                    Failure::Recovering(message, left) => Python::attach(|py| recovering(py, message, left)),
                    $(Failure::$variant(message) => raised::$class::new_err(message)),+
                }
            }
        }
    };
}

exceptions!(Closed => Closed, Config => ConfigError, Done => Done, Lost => Lost, Nested => Nested, Other => Error, Unavailable => Unavailable);

/// The holder is a plain tuple, because no Python code may run inside this module.
fn held(py: Python<'_>, message: String, holder: Option<&HolderView>) -> PyErr {
    let holder = holder.map(|holder| {
        let meta: Vec<_> = holder.info.shown_meta().collect();
        (holder.info.label(), holder.token.get(), meta, holder.remaining.map(|left| left.as_secs_f64()))
    });
    let error = py.get_type::<raised::Held>().call1((message,));
    error
        .and_then(|error| error.setattr("_holder", holder).map(|()| PyErr::from_value(error)))
        .unwrap_or_else(|error| error)
}

fn recovering(py: Python<'_>, message: String, left: Duration) -> PyErr {
    let error = py.get_type::<raised::Unavailable>().call1((message,));
    error
        .and_then(|error| error.setattr("recovers_in", left.as_secs_f64()).map(|()| PyErr::from_value(error)))
        .unwrap_or_else(|error| error)
}

pub(crate) fn closed() -> Failure {
    Failure::Closed("the client was closed during this call: call again to reconnect".into())
}

impl Failure {
    pub(crate) fn of_kind(kind: ErrorKind, message: String) -> Self {
        match kind {
            ErrorKind::Unavailable | ErrorKind::Timeout => Failure::Unavailable(message),
            ErrorKind::ConfigInvalid | ErrorKind::Unsupported | ErrorKind::PermissionDenied => {
                Failure::Config(message)
            }
            ErrorKind::Closed => Failure::Closed(message),
            _ => Failure::Other(message),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        match error {
            Error::Held { name, seen, .. } if seen.is_nested() => Failure::Nested(format!(
                "{name:?} is held by an enclosing block, so this lock would wait for ever: pass that block's lease on"
            )),
            Error::Held { seen, .. } => Failure::Held(message, seen.holder.map(Box::new)),
            Error::Acquire(AcquireError::Closed) => closed(),
            Error::Lost(_) => Failure::Lost(message),
            Error::Other(cause) if cause.is::<leasehold::Stale>() => Failure::Lost(message),
            Error::Backend(error) => error.into(),
            Error::Acquire(AcquireError::GrantedTooLate { .. }) => Failure::Unavailable(message),
            Error::Name(_)
            | Error::Holder(_)
            | Error::Settings(_)
            | Error::Invalid(_)
            | Error::LimitMismatch { .. }
            | Error::ZoneMismatch { .. } => Failure::Config(message),
            _ => Failure::Other(message),
        }
    }
}

impl From<BackendError> for Failure {
    fn from(error: BackendError) -> Self {
        match error.recovers_in() {
            Some(left) => Failure::Recovering(error.to_string(), left),
            None => Failure::of_kind(error.kind(), error.to_string()),
        }
    }
}

/// For `map_err`, with any error that converts to [`Error`].
pub(crate) fn failure(error: impl Into<Error>) -> Failure {
    error.into().into()
}

/// Why there is no connection. A Python user cannot follow the library's advice on a missing feature.
pub(crate) fn unconnected(error: &ConnectError) -> String {
    match error {
        ConnectError::FeatureMissing { feature, .. }
        | ConnectError::Url(UrlError::FeatureMissing { feature }) => format!(
            "this package was built without that store. Install it again from a clone of the repository: MATURIN_PEP517_ARGS='--features {feature}' pip install ./python"
        ),
        other => other.to_string(),
    }
}

/// Why a lease has ended. The library blames the renewals, of which a fixed lease has none.
pub(crate) fn ending(over: &LeaseOver, is_fixed: bool) -> String {
    if !is_fixed || !matches!(over.state, LeaseState::Lost(LostCause::Expired | LostCause::Paused { .. })) {
        return over.to_string();
    }
    format!(
        "the fixed time of the lease {:?} (token {}) is over: stop the work it protects; another holder may have started. For longer work, raise `ttl` or remove `fixed`",
        over.name, over.token
    )
}

/// As [`failure`], for a call on a lease.
pub(crate) fn lease_failure(error: impl Into<Error>, is_fixed: bool) -> Failure {
    match error.into() {
        Error::Lost(over) => Failure::Lost(ending(&over, is_fixed)),
        other => other.into(),
    }
}
