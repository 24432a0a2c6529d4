//! Code shared by leasehold's backends, so that configuration and errors are consistent across stores.
//!
//! A backend that reads its settings from a store URL does it in three steps:
//!
//! 1. It declares its parameters once, as a [`Params`] constant, and reads what the URL has with
//!    [`Params::read`]: an unknown name is refused there, with a suggestion.
//! 2. It takes each [`Param`] by name. [`Param::time`], [`Param::flag`], [`Param::number`],
//!    [`Param::choice`], [`Param::namespace`] and [`Param::password_file`] read the usual kinds of values; TLS
//!    settings go to [`TlsConfig::set`].
//! 3. It validates the whole: [`Params::check_timeout`], [`TlsConfig::validate`], and its own rules.
//!
//! Every validation failure is a [`ConfigError`], which `?` converts to a
//! [`BackendError`](leasehold_core::BackendError).
//!
//! ```
//! use std::time::Duration;
//! use leasehold_backend_common::{ConfigError, Params, Secret, TlsConfig, timeout};
//!
//! struct MyConfig { op_timeout: Duration, password: Option<Secret>, tls: TlsConfig }
//!
//! const PARAMS: Params = Params::new("mystore", &["op_timeout", "password_file", "tls_ca", "tls_insecure"]);
//!
//! fn read(params: &[(&str, &str)]) -> Result<MyConfig, ConfigError> {
//!     let mut config = MyConfig { op_timeout: timeout::OP, password: None, tls: TlsConfig::default() };
//!     for param in PARAMS.read(params.iter().copied()) {
//!         let param = param?;
//!         match param.name() {
//!             "op_timeout" => config.op_timeout = param.time()?,
//!             "password_file" => config.password = Some(param.password_file()?),
//!             _ => config.tls.set(&param)?,
//!         }
//!     }
//!     PARAMS.check_timeout("op_timeout", config.op_timeout)?;
//!     config.tls.validate(&PARAMS, true, "mystores://")?;
//!     Ok(config)
//! }
//!
//! assert_eq!(read(&[("op_timeout", "250ms")]).unwrap().op_timeout, Duration::from_millis(250));
//! let error = read(&[("op_timout", "1s")]).err().unwrap();
//! assert!(error.to_string().contains("did you mean \"op_timeout\"?"));
//! ```
//!
//! A backend that implements its own protocol over TCP uses [`net::Transport`] (feature `net`): TCP, TLS and
//! Unix sockets as one stream type, with errors that say what to do. A backend whose client library opens its
//! own connections uses [`TlsConfig::pem`] or [`TlsConfig::client_config`].
//!
//! [`Errors`] reports calls that end without a response, with the [`Effect`](leasehold_core::Effect) that
//! follows from [`Does`].
//!
//! What can go wrong, and where it is handled:
//! * A secret in an error or a log: parameter values are never echoed, [`Secret`] is never printed, and
//!   [`WithoutSecret`] redacts it from server responses (I12).
//! * A typo in a safety setting: unknown names are rejected, never ignored.
//! * Two crypto providers in one program: [`net::crypto_provider`] selects one, and installs no process-wide default.

mod answer;
pub mod call;
mod cluster;
pub mod combine;
mod contended;
mod debug;
pub mod descriptor;
pub mod dialect;
mod error;
pub mod examine;
pub mod fence;
mod file;
mod flag;
#[cfg(feature = "net")]
pub mod listen;
#[cfg(feature = "net")]
pub mod net;
mod pace;
mod params;
mod pauses;
pub mod per_runtime;
pub mod promises;
#[cfg(feature = "net")]
pub mod queue_waiter;
pub mod reconnect;
pub mod records;
pub mod renewals;
pub mod room;
mod secret;
mod server_clock;
mod stamp;
mod suggest;
pub mod task;
pub mod timeout;
mod tls;
pub mod turns;
pub mod validate;

pub use answer::{Does, Errors, one_line};
pub use contended::Contended;
pub use error::ConfigError;
pub use file::read_limited;
pub use flag::{Flag, Raised};
pub use pace::Pace;
pub use params::boolean;
pub use params::{Param, Params};
pub use pauses::Pauses;
pub use secret::{Secret, WithoutSecret};
pub use server_clock::ServerClock;
pub use stamp::Stamp;
pub use suggest::did_you_mean;
pub use tls::{TlsConfig, TlsPem};
#[cfg(feature = "net")]
pub use tokio_rustls::rustls;
