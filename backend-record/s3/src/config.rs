//! The settings of a client.

use std::path::PathBuf;
use std::time::Duration;

use leasehold_backend_common::{ConfigError, Params, Secret, timeout};
use leasehold_core::Profile;
use leasehold_object::key;
use leasehold_object::settings::{self, http_url, is_word};
use leasehold_record::Options;

pub(crate) const PARAMS: Params = Params::new("s3", S3Config::PARAMS);

/// What requests are signed with. The keys of a role are fetched again before they expire.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Credentials {
    /// An access key.
    Keys {
        /// The access key ID.
        id: String,
        /// The secret access key.
        secret: Secret,
        /// The token of a temporary key.
        session_token: Option<Secret>,
    },
    /// The role of an EC2 instance, by IMDSv2.
    Instance {
        /// The metadata service, as `http://HOST`.
        endpoint: String,
    },
    /// The role of an ECS task.
    Task {
        /// The path at the ECS agent.
        path: String,
    },
    /// The role of a pod, by EKS Pod Identity.
    Pod {
        /// The agent's URL.
        url: String,
        /// The file with the token that the agent asks for.
        token_file: String,
    },
    /// A role that is assumed with an OpenID Connect token.
    WebIdentity {
        /// The role.
        role_arn: String,
        /// The file with the token.
        token_file: String,
        /// The token service. `None` means that of AWS in the bucket's region.
        endpoint: Option<String>,
    },
    /// The role of a container whose agent asks for a fixed token.
    Container {
        /// The agent's URL.
        url: String,
        /// The token.
        token: Secret,
    },
}

/// The settings of a client. Start with [`S3Config::new`] or [`S3Config::from_params`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct S3Config {
    /// The bucket, which must exist.
    pub bucket: String,
    /// The directory of the objects, without a slash at either end. Leases under different prefixes are independent.
    pub prefix: String,
    /// The server, as `https://HOST:PORT` or `http://HOST:PORT`. `None` means AWS.
    pub endpoint: Option<String>,
    /// The bucket's region. Default: `us-east-1`.
    pub region: String,
    /// What requests are signed with. Connecting fails without it.
    pub credentials: Option<Credentials>,
    /// A PEM file with the CAs to trust instead of the system's.
    pub tls_ca: Option<PathBuf>,
    /// The encryption that each write asks for: `AES256`, `aws:kms` or `aws:kms:dsse`. `None` means the bucket's default.
    pub sse: Option<String>,
    /// The ID or ARN of the KMS key for `sse`.
    pub sse_kms_key: Option<String>,
    /// Whether each write has a SHA-256 checksum header, as Object Lock requires. Default: no.
    pub has_checksum: bool,
    /// How far apart the clocks of all servers and proxies that set `Date` may be. **If they differ by more, a client that
    /// has just started can take a lease that is still held.** Default: 1 s.
    pub skew: Duration,
    /// The longest pause between two reads of a waiter. Default: 500 ms.
    pub poll_interval: Duration,
    /// The most connections for calls. Renewals have as many again.
    pub connections: usize,
    /// The timeout of one TCP connection attempt.
    pub connect_timeout: Duration,
    /// The timeout of one request.
    pub op_timeout: Duration,
}

impl S3Config {
    /// The default of `connect_timeout`.
    pub const CONNECT_TIMEOUT: Duration = timeout::CONNECT;
    /// The default of `op_timeout`.
    pub const OP_TIMEOUT: Duration = timeout::HTTP_OP;
    /// The parameters of a URL.
    pub const PARAMS: &'static [&'static str] = &[
        "endpoint",
        "region",
        "credentials",
        "skew",
        "poll_interval",
        "connections",
        "connect_timeout",
        "op_timeout",
        "password_file",
        "tls_ca",
        "sse",
        "sse_kms_key",
        "checksum",
    ];

    /// The defaults, without credentials. It reads no environment variable.
    pub fn new(bucket: impl Into<String>, prefix: impl Into<String>) -> Self {
        S3Config {
            bucket: bucket.into(),
            prefix: prefix.into(),
            endpoint: None,
            region: "us-east-1".to_owned(),
            credentials: None,
            tls_ca: None,
            sse: None,
            sse_kms_key: None,
            has_checksum: false,
            skew: Duration::from_secs(1),
            poll_interval: Duration::from_millis(500),
            connections: 8,
            connect_timeout: Self::CONNECT_TIMEOUT,
            op_timeout: Self::OP_TIMEOUT,
        }
    }

    /// The profile of an S3 backend with the default `skew`.
    pub fn profile() -> Profile {
        Self::new("", "").options().profile()
    }

    /// The key in the bucket of a record such as `lease/NAME`.
    pub fn object_key(&self, record: &str) -> String {
        key::object(&self.prefix, record)
    }

    pub(crate) fn options(&self) -> Options {
        let mut options = settings::options("s3");
        options.can_delete = false;
        options.clock_skew = self.skew;
        options.poll_interval = self.poll_interval;
        options.connections = self.connections;
        (options.connect_timeout, options.op_timeout) = (self.connect_timeout, self.op_timeout);
        options
    }

    /// The URL that an object's key is appended to.
    pub(crate) fn bucket_url(&self) -> Result<String, ConfigError> {
        let S3Config { bucket, region, .. } = self;
        let domain = aws_domain(region);
        let url = match &self.endpoint {
            Some(endpoint) => origin(endpoint).map(|origin| format!("{origin}/{bucket}")),
            // The certificate's wildcard covers one label.
            None if bucket.contains('.') => Some(format!("https://s3.{region}.{domain}/{bucket}")),
            None => origin(&format!("https://{bucket}.s3.{region}.{domain}")),
        };
        url.ok_or(PARAMS.bad_value("endpoint", "https://HOST:PORT or http://, without a login or a path"))
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        let S3Config { bucket, prefix, .. } = self;
        if !(3..=63).contains(&bucket.len()) || !is_word(bucket, ".-") || *bucket != bucket.to_lowercase() {
            return Err(PARAMS.place(
                "a bucket's name has 3 to 63 lower-case letters, digits, dots and hyphens: write s3://BUCKET/PREFIX",
            ));
        }
        if bucket.ends_with("--x-s3") {
            return Err(PARAMS.place("a directory bucket lists in no order: use a general purpose bucket"));
        }
        settings::check_prefix(&PARAMS, prefix)?;
        if !is_word(&self.region, "-") {
            return Err(PARAMS.bad_value("region", "a name such as eu-west-1"));
        }
        settings::check_ca(&PARAMS, &self.bucket_url()?, self.tls_ca.is_some())?;
        if !matches!(self.sse.as_deref(), None | Some("AES256" | "aws:kms" | "aws:kms:dsse")) {
            return Err(PARAMS.bad_value("sse", "AES256, aws:kms or aws:kms:dsse"));
        }
        if let Some(key) = &self.sse_kms_key {
            if !is_word(key, ":/_-") {
                return Err(PARAMS.bad_value("sse_kms_key", "the ID or ARN of a KMS key"));
            }
            if matches!(self.sse.as_deref(), None | Some("AES256")) {
                return Err(PARAMS.contradiction("sse_kms_key needs KMS: write sse=aws:kms, or remove it"));
            }
        }
        settings::check_options(&PARAMS, &self.options())
    }
}

pub(crate) fn aws_domain(region: &str) -> &'static str {
    if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" }
}

/// The scheme, host and port of a URL that has nothing else.
pub(crate) fn origin(text: &str) -> Option<String> {
    let url = http_url(text).filter(|url| url.path() == "/" && url.query().is_none())?;
    Some(url.origin().ascii_serialization())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_in_china_has_its_own_domain() {
        let url = |region: &str| {
            S3Config { region: region.to_owned(), ..S3Config::new("b", "p") }.bucket_url().expect("valid")
        };
        assert_eq!(url("cn-north-1"), "https://b.s3.cn-north-1.amazonaws.com.cn");
        assert_eq!(url("ca-west-1"), "https://b.s3.ca-west-1.amazonaws.com");
    }
}
