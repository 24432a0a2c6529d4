//! HTTP for object_store. It keeps what object_store drops: the status, the error code, and headers such as `Date`.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, io};

use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::TokioExecutor;
use leasehold_backend_common::net::{Schemes, crypto_provider, tls_trouble};
use leasehold_backend_common::rustls::{ClientConfig, RootCertStore};
use leasehold_backend_common::{ConfigError, TlsConfig};
use leasehold_core::ErrorKind;
use leasehold_record::{StoreError, async_trait};
use object_store::aws::AmazonS3Builder;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use parking_lot::Mutex;

use crate::config::{PARAMS, S3Config};

/// More than a record or a page of a list can have.
const BODY_BYTES_MAX: usize = 4 << 20;
const SCHEMES: Schemes = Schemes { plain: "http:// in endpoint", tls: "https:// in endpoint" };

/// A response without its body.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    /// Such as `NoSuchKey`, or empty. The rest of an error is never shown, because it can repeat the session token (I12).
    pub(crate) code: String,
    /// The body says that a list ends here.
    pub(crate) is_last_page: bool,
    headers: HeaderMap,
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Whether the server has turned the request away because of its rate. Any other 503 may follow a write that was applied,
    /// such as MinIO's `SlowDownWrite`.
    pub(crate) fn is_throttled(&self) -> bool {
        matches!(
            (self.status.as_u16(), self.code.as_str()),
            (429, _)
                | (503, "SlowDown")
                | (
                    400 | 503,
                    "Throttling"
                        | "ThrottlingException"
                        | "RequestLimitExceeded"
                        | "TooManyRequestsException"
                )
        )
    }

    /// `Retry-After`, which is a number of seconds or a date.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        let text = self.header("retry-after")?;
        let until = || httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok();
        text.parse().ok().map(Duration::from_secs).or_else(|| until()?.checked_sub(self.date().ok()?))
    }

    /// The server's time since the Unix epoch.
    pub(crate) fn date(&self) -> Result<Duration, StoreError> {
        let date = self.header("date").and_then(|date| httpdate::parse_http_date(date).ok());
        date.and_then(|date| date.duration_since(UNIX_EPOCH).ok()).ok_or_else(|| {
            let message = "the response has no Date header, which expiry depends on: have the server or its proxy send one";
            StoreError::refused(ErrorKind::Unsupported, message)
        })
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("HTTP {} {}", self.status.as_u16(), self.code).trim_end())
    }
}

/// A connection for one request at a time. It follows no redirect, and sends no request twice.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    client: Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>,
    last: Arc<Mutex<Option<Result<Reply, StoreError>>>>,
    /// Whether the last request has left a socket for the next.
    is_open: Arc<AtomicBool>,
    /// Replaces the `Authorization` header of each request.
    pub(crate) authorization: Option<HeaderValue>,
}

/// The TLS settings for `url`. A plain connection must work on a system without CAs.
pub(crate) fn tls_for(url: &str, ca: Option<PathBuf>) -> Result<ClientConfig, ConfigError> {
    if url.starts_with("https:") {
        let mut files = TlsConfig::default();
        files.ca = ca;
        return files.client_config(&PARAMS).map(Arc::unwrap_or_clone);
    }
    let builder = ClientConfig::builder_with_provider(crypto_provider(&PARAMS)?);
    let builder = builder.with_safe_default_protocol_versions().expect("`crypto_provider` has checked them");
    Ok(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

impl Transport {
    pub(crate) fn new(tls: ClientConfig, connect_timeout: Duration) -> Self {
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(connect_timeout));
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        let client = Client::builder(TokioExecutor::new()).build(connector.wrap_connector(tcp));
        Transport { client, last: Arc::default(), is_open: Arc::default(), authorization: None }
    }

    /// A client on this connection, without retries: a second attempt reports a write that was applied as a conflict.
    pub(crate) fn builder(&self, config: &S3Config) -> AmazonS3Builder {
        AmazonS3Builder::new()
            .with_bucket_name(&config.bucket)
            .with_region(&config.region)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_http_connector(self.clone())
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// The outcome of the last request, unless none was made since the last call.
    pub(crate) fn take(&self) -> Option<Result<Reply, StoreError>> {
        self.last.lock().take()
    }

    async fn exchange(&self, mut request: HttpRequest) -> Result<(Reply, HttpResponse), StoreError> {
        if let Some(token) = &self.authorization {
            request.headers_mut().insert(http::header::AUTHORIZATION, token.clone());
        }
        let (is_write, connection) =
            (request.method() == Method::PUT, connect::capture_connection(&mut request));
        let response =
            self.client.request(request).await.map_err(|error| broken(&error, error.is_connect()))?;
        let (head, body) = response.into_parts();
        // MinIO closes the connection after a failed condition without saying so, which would fail the next request.
        let is_closing = is_write && !head.status.is_success();
        self.is_open.store(!is_closing, Ordering::Relaxed);
        if is_closing {
            connection.connection_metadata().iter().for_each(connect::Connected::poison);
        }
        let body = match Limited::new(body, BODY_BYTES_MAX).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                let message = "the object is too large to have been written by leasehold: remove it, or choose another prefix";
                return Err(StoreError::unknown(ErrorKind::Corrupt, message));
            }
            Err(error) => return Err(broken(&*error, false)),
        };
        let code = if head.status.is_success() { None } else { code_in(&body) };
        let code = code.unwrap_or_default().to_owned();
        let is_last_page = str::from_utf8(&body).is_ok_and(|xml| xml.contains("<IsTruncated>false<"));
        let reply = Reply { status: head.status, code, is_last_page, headers: head.headers.clone() };
        Ok((reply, HttpResponse::from_parts(head, body.into())))
    }
}

fn code_in(xml: &[u8]) -> Option<&str> {
    let (code, _) = str::from_utf8(xml).ok()?.split_once("<Code>")?.1.split_once('<')?;
    (code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.'))
        .then_some(code)
}

fn broken(error: &(dyn Error + 'static), is_unsent: bool) -> StoreError {
    let cause = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    let (kind, message) = tls_trouble(error, SCHEMES).unwrap_or_else(|| {
        let what = if is_unsent { "cannot connect to the server" } else { "the connection broke" };
        (ErrorKind::Unavailable, format!("{what} ({cause})"))
    });
    if is_unsent { StoreError::refused(kind, message) } else { StoreError::unknown(kind, message) }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (outcome, response) = match self.exchange(request).await {
            Ok((reply, response)) => (Ok(reply), Some(response)),
            Err(error) => (Err(error), None),
        };
        *self.last.lock() = Some(outcome);
        response.ok_or_else(|| HttpError::new(HttpErrorKind::Unknown, io::Error::other("no response")))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
