//! HTTP for object_store. It keeps what object_store drops: the status, the error code, and headers such as `Date`.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, io};

use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::TokioExecutor;
use leasehold_backend_common::net::{Schemes, crypto_provider, tls_trouble};
use leasehold_backend_common::rustls::{ClientConfig, RootCertStore};
use leasehold_backend_common::{ConfigError, Params, TlsConfig};
use leasehold_core::ErrorKind;
use leasehold_record::{StoreError, async_trait};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use parking_lot::Mutex;

/// More than a record or a page of a list can have.
const BODY_BYTES_MAX: usize = 4 << 20;
const SCHEMES: Schemes = Schemes { plain: "http:// in endpoint", tls: "https:// in endpoint" };

/// A response.
pub struct Reply {
    /// The HTTP status.
    pub status: StatusCode,
    /// Such as `NoSuchKey`, or empty. The rest of an error is never shown, because it can repeat a token (I12).
    pub code: String,
    /// The whole body.
    pub body: Vec<u8>,
    headers: HeaderMap,
}

impl Reply {
    /// A header's value, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The body, or nothing if it is not text.
    pub fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap_or_default()
    }

    /// `Retry-After`, which is a number of seconds or a date.
    pub fn retry_after(&self) -> Option<Duration> {
        let text = self.header("retry-after")?;
        let until = || httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok();
        text.parse().ok().map(Duration::from_secs).or_else(|| until()?.checked_sub(self.date().ok()?))
    }

    /// The server's time since the Unix epoch.
    pub fn date(&self) -> Result<Duration, StoreError> {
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

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A connection for one request at a time. It follows no redirect, and sends no request twice.
#[derive(Clone, Debug)]
pub struct Transport {
    client: Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>,
    last: Arc<Mutex<Option<Result<Reply, StoreError>>>>,
    /// Whether the last request has left a socket for the next.
    is_open: Arc<AtomicBool>,
    /// They replace those of each request.
    pub headers: HeaderMap,
    /// Whether the server closes the connection after a failed write without saying so, which would fail the next request.
    pub closes_after_failed_write: bool,
}

/// The TLS settings for `url`. A plain connection must work on a system without CAs.
pub fn tls_for(params: &Params, url: &str, ca: Option<PathBuf>) -> Result<ClientConfig, ConfigError> {
    if url.starts_with("https:") {
        let mut files = TlsConfig::default();
        files.ca = ca;
        return files.client_config(params).map(Arc::unwrap_or_clone);
    }
    let builder = ClientConfig::builder_with_provider(crypto_provider(params)?);
    let builder = builder.with_safe_default_protocol_versions().expect("`crypto_provider` has checked them");
    Ok(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

/// For object_store's clients: a second attempt reports a write that was applied as a conflict.
pub fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

impl Transport {
    /// Contacts nothing.
    pub fn new(tls: ClientConfig, connect_timeout: Duration) -> Self {
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(connect_timeout));
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        let client = Client::builder(TokioExecutor::new()).build(connector.wrap_connector(tcp));
        Transport {
            client,
            last: Arc::default(),
            is_open: Arc::default(),
            headers: HeaderMap::new(),
            closes_after_failed_write: false,
        }
    }

    /// Whether the next request needs no new socket.
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// The outcome of the last request of object_store, unless none was made since the last call.
    pub fn take(&self) -> Option<Result<Reply, StoreError>> {
        self.last.lock().take()
    }

    /// Sends a request, and reads its response.
    pub async fn send(&self, mut request: HttpRequest) -> Result<Reply, StoreError> {
        request.headers_mut().extend(self.headers.clone());
        let (is_write, connection) =
            (request.method() == Method::PUT, connect::capture_connection(&mut request));
        let response =
            self.client.request(request).await.map_err(|error| broken(&error, error.is_connect()))?;
        let (head, body) = response.into_parts();
        let is_closing = self.closes_after_failed_write && is_write && !head.status.is_success();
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
        Ok(Reply { status: head.status, code, body: body.into(), headers: head.headers })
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
        let outcome = self.send(request).await;
        let response = outcome.as_ref().ok().map(|reply| {
            let mut response = HttpResponse::new(reply.body.clone().into());
            (*response.status_mut(), *response.headers_mut()) = (reply.status, reply.headers.clone());
            response
        });
        *self.last.lock() = Some(outcome);
        response.ok_or_else(|| HttpError::new(HttpErrorKind::Unknown, io::Error::other("no response")))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
