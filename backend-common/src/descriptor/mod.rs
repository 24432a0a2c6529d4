//! What a program knows of a kind of store before it connects to one.
//!
//! A backend crate exports one [`Descriptor`]. From it, leasehold parses and redacts the store's URLs, rejects unknown
//! parameters, connects, and answers `leasehold explain`, `init`, `doctor` and `version`.
//!
//! ```
//! use std::sync::Arc;
//! use leasehold_backend_common::descriptor::{Descriptor, FactoryError, Parameter, UrlParts};
//! use leasehold_core::{BackendContext, LeaseBackend, MemoryBackend as MyBackend};
//!
//! pub static DESCRIPTOR: Descriptor = {
//!     let mut store = Descriptor::new("My store", &["mystore"], |_| MyBackend::PROFILE, |url, context| {
//!         Box::pin(open(url, context))
//!     });
//!     store.port = Some(7000);
//!     store.params = &["op_timeout", "token"];
//!     store.explained = const { &[Parameter::secret("token", "a token", "", "the client's API token")] };
//!     store
//! };
//!
//! async fn open(url: UrlParts, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, FactoryError> {
//!     Ok(Arc::new(MyBackend::new(context)))
//! }
//! ```

mod error;
mod parameter;
mod parts;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

pub use error::{FactoryError, InitError, UrlProblem};
use leasehold_core::{BackendContext, Diagnosis, LeaseBackend, Profile};
pub use parameter::{Parameter, Secrecy};
pub use parts::{UrlParts, decode, encode};

/// The decoded parameters of a URL, in the order given.
pub type Query = [(String, String)];

/// The future that a [`Factory`] returns.
pub type Opening = Pin<Box<dyn Future<Output = Result<Arc<dyn LeaseBackend>, FactoryError>> + Send>>;

/// Connects to a store. The URL has no unknown parameter.
pub type Factory = fn(UrlParts, BackendContext) -> Opening;

/// Converts a connection string to a URL of the store. It returns `None` for text in any other format.
pub type Convert = fn(&str) -> Result<Option<String>, UrlProblem>;

/// Returns what an operator runs to set the store up, and to give a role the least that it needs. It contacts nothing.
pub type Init = fn(&UrlParts, Option<&str>) -> Result<String, InitError>;

/// What the host and path of a URL name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Place {
    /// The TCP servers that the client talks to. `leasehold conformance` puts its proxy before a single one.
    Servers,
    /// Anything else: a bucket, a namespace, or hosts that are only asked for the server's address.
    Name,
    /// A file: `scheme:///absolute`, `scheme://relative` or `scheme:relative`.
    File,
    /// A Unix socket: `scheme:///absolute`.
    Socket,
}

/// A kind of store. Start with [`Descriptor::new`], and set the fields that apply.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Descriptor {
    /// Its display name.
    pub title: &'static str,
    /// The schemes of its URLs in lower case, the usual one first.
    pub schemes: &'static [&'static str],
    /// Its guarantees and limits with these parameters, as far as they are known without a server.
    pub profile: fn(&Query) -> Profile,
    /// Connects to it.
    pub factory: Factory,
    /// The port of a host that has none.
    pub port: Option<u16>,
    /// What a URL with this scheme and these parameters names. The default is [`Place::Servers`].
    pub place: fn(&str, &Query) -> Place,
    /// What to write instead of a URL that repeats its scheme or path for each host.
    pub shape_advice: &'static str,
    /// Whether a user name without a password is no secret. By default it may be a token.
    pub is_user_public: bool,
    /// The names of its parameters, other than `demand` and `min_epoch`.
    pub params: &'static [&'static str],
    /// The meaning and secrecy of its parameters. Those in [`Parameter::STANDARD`] need an entry only where they differ.
    pub explained: &'static [Parameter],
    /// Whether it also accepts this parameter of another client. Errors and tables do not list those.
    pub accepts_other: fn(&str) -> bool,
    /// Whether such a parameter's value is no secret. Otherwise it is hidden, except under a few common names such as `user`.
    pub shows_other: fn(&str) -> bool,
    /// Whether this parameter may be given more than once.
    pub may_repeat: fn(&str) -> bool,
    /// The store's own parameter that another client's parameter sets. The CLI adds no default that would conflict with it.
    pub alias_of: fn(&str) -> Option<&'static str>,
    /// Parameters that keep the client from discovering other addresses. They are set for a connection through a proxy.
    pub direct_params: &'static [(&'static str, &'static str)],
    /// The defaults of its parameters `connect_timeout` and `op_timeout`, if it has them.
    pub timeouts: Option<(Duration, Duration)>,
    /// The parser for pasted strings. It sees every store's strings, so it must claim only its own.
    pub convert: Option<Convert>,
    /// The text of `leasehold init --print`.
    pub init: Option<Init>,
    /// The `leasehold doctor` diagnoses that are specific to this store.
    pub diagnoses: &'static [&'static Diagnosis],
}

impl Descriptor {
    /// A store on TCP servers that has no default port and no parameters.
    pub const fn new(
        title: &'static str,
        schemes: &'static [&'static str],
        profile: fn(&Query) -> Profile,
        factory: Factory,
    ) -> Self {
        Descriptor {
            title,
            schemes,
            profile,
            factory,
            port: None,
            place: |_, _| Place::Servers,
            shape_advice: "list all hosts first, then the path once: write scheme://h1,h2/path",
            is_user_public: false,
            params: &[],
            explained: &[],
            accepts_other: |_| false,
            shows_other: |_| false,
            may_repeat: |_| false,
            alias_of: |_| None,
            direct_params: &[],
            timeouts: None,
            convert: None,
            init: None,
            diagnoses: &[],
        }
    }

    /// What is known of one of its parameters.
    pub fn parameter(&self, name: &str) -> Option<&'static Parameter> {
        let standard = if self.params.contains(&name) { Parameter::STANDARD } else { &[] };
        self.explained.iter().chain(standard).find(|parameter| parameter.name == name)
    }
}
