//! Maps errors to the exceptions of `_errors.py`.

use leasehold::{AcquireError, BackendError, Error, ErrorKind};

pub(crate) type Fallible<T> = Result<T, Failure>;

macro_rules! exceptions {
    ($($variant:ident => $class:ident),+) => {
        mod raised {
            $(pyo3::import_exception!(leasehold_lock._errors, $class);)+
        }

        /// An exception that is not a Python object yet, so any thread can make and drop it.
        #[derive(Clone)]
        pub(crate) enum Failure {
            $($variant(String)),+
        }

        impl From<Failure> for pyo3::PyErr {
            fn from(failure: Failure) -> Self {
                match failure {
                    $(Failure::$variant(message) => raised::$class::new_err(message)),+
                }
            }
        }
    };
}

exceptions!(Config => ConfigError, Done => Done, Held => Held, Lost => Lost, Nested => Nested, Other => Error, Unavailable => Unavailable);

impl Failure {
    pub(crate) fn of_kind(kind: ErrorKind, message: String) -> Self {
        match kind {
            ErrorKind::Unavailable | ErrorKind::Timeout => Failure::Unavailable(message),
            ErrorKind::ConfigInvalid | ErrorKind::Unsupported | ErrorKind::PermissionDenied => {
                Failure::Config(message)
            }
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
            Error::Held { .. } => Failure::Held(message),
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
        Failure::of_kind(error.kind(), error.to_string())
    }
}

/// For `map_err`, with any error that converts to [`Error`].
pub(crate) fn failure(error: impl Into<Error>) -> Failure {
    error.into().into()
}
