//! Requests for blobs, over one connection. object_store only authorises them, because its client cannot delete conditionally.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use leasehold_backend_common::ConfigError;
use leasehold_backend_common::descriptor::encode;
use leasehold_backend_common::rustls::ClientConfig;
use leasehold_core::{BackendContext, ErrorKind};
use leasehold_object::bucket::{Bucket, Found};
use leasehold_object::key;
use leasehold_object::signer::Signer;
use leasehold_object::transport::{Reply, Transport, tls_for};
use leasehold_record::{Listing, StoreError, Written, async_trait};
use object_store::azure::{AzureAuthorizer, AzureCredential};

use crate::config::{AzureConfig, CLOCK_RESOLUTION, PARAMS};
use crate::error::{Action, is_absent, is_conflict, of_reply};
use crate::{credentials, listing};

/// A page of the longest names stays below the limit of a response.
const PAGE_MAX: usize = 1000;

/// What the connections of one backend share.
pub(crate) struct Shared {
    config: AzureConfig,
    url: String,
    tls: ClientConfig,
    signer: Signer<AzureCredential>,
}

impl Shared {
    pub(crate) fn new(config: AzureConfig, context: &BackendContext) -> Result<Self, ConfigError> {
        config.validate()?;
        let (url, signer) = (config.service_url()?, credentials::signer(&config, context)?);
        Ok(Shared { tls: tls_for(&PARAMS, &url, config.tls_ca.clone())?, url, signer, config })
    }
}

/// One connection.
pub(crate) struct Container {
    shared: Arc<Shared>,
    pub(crate) transport: Transport,
}

impl Container {
    /// Fetches an identity's first token, which would otherwise share the timeout of the first request.
    pub(crate) async fn open(shared: Arc<Shared>) -> Result<Self, StoreError> {
        credentials::current(&shared.signer).await?;
        let transport = Transport::new(shared.tls.clone(), shared.config.connect_timeout);
        Ok(Container { shared, transport })
    }

    /// `path` follows the service's URL and a slash.
    async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<Reply, StoreError> {
        let Shared { config, url, signer, .. } = &*self.shared;
        let credential = credentials::current(signer).await?;
        let mut request = http::Request::builder().method(&method).uri(format!("{url}/{path}"));
        if method == Method::PUT {
            // It is signed, so it cannot be left to the transport.
            request = request.header("content-length", body.len());
        }
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let mut request = request.body(body.into())?;
        AzureAuthorizer::new(&credential, &config.account).try_authorize(&mut request)?;
        self.transport.send(request).await
    }

    fn path(&self, blob: &str) -> Result<String, StoreError> {
        let path = format!("{}/{blob}", self.shared.config.container);
        (blob.len() <= key::OBJECT_BYTES_MAX).then_some(path).ok_or_else(key::too_long)
    }

    pub(crate) async fn delete(&self, blob: &str, expected: &str) -> Result<bool, StoreError> {
        let reply =
            self.send(Method::DELETE, &self.path(blob)?, &[("if-match", expected)], Vec::new()).await?;
        match reply.status.as_u16() {
            202 => Ok(true),
            // Snapshots are somebody's backup, so their blob stays.
            _ if is_conflict(&reply) || reply.code == "SnapshotsPresent" => Ok(false),
            _ => Err(of_reply(&reply, Action::Delete)),
        }
    }

    /// A page of the records of the same kind as `from`. A list cannot start at a name, so it starts at the first.
    pub(crate) async fn list(
        &self,
        from: &str,
        limit: usize,
        marker: Option<&str>,
    ) -> Result<Listing, StoreError> {
        let (container, limit) = (&self.shared.config.container, limit.clamp(1, PAGE_MAX));
        let directory = encode(&key::directory(self.prefix(), from));
        let mut path =
            format!("{container}?restype=container&comp=list&prefix={directory}&maxresults={limit}");
        path.extend(marker.map(|marker| format!("&marker={}", encode(marker))));
        let reply = self.send(Method::GET, &path, &[], Vec::new()).await?;
        let page = listing::page(reply.text()).filter(|_| reply.status == 200);
        // A marker that does not advance would be followed for ever.
        let page = page.filter(|(_, next)| next.is_none() || next.as_deref() != marker);
        let (blobs, cursor) = page.ok_or_else(|| of_reply(&reply, Action::List))?;
        let keys = blobs.into_iter().filter_map(|blob| key::record(self.prefix(), blob)).collect();
        Ok(Listing::Unordered { keys, cursor })
    }

    /// Whether the container exists. It reads a blob, because a signature for the container may not read its properties.
    pub(crate) async fn exists(&self) -> Result<bool, StoreError> {
        let path = self.path(&key::object(self.prefix(), "meta"))?;
        let reply = self.send(Method::GET, &path, &[], Vec::new()).await?;
        match (reply.status.as_u16(), reply.code.as_str()) {
            (404, "ContainerNotFound") => Ok(false),
            _ if reply.status == 200 || is_absent(&reply) => Ok(true),
            _ => Err(of_reply(&reply, Action::Read)),
        }
    }

    pub(crate) async fn create(&self) -> Result<(), StoreError> {
        let path = format!("{}?restype=container", self.shared.config.container);
        let reply = self.send(Method::PUT, &path, &[], Vec::new()).await?;
        match (reply.status.as_u16(), reply.code.as_str()) {
            (201, _) | (409, "ContainerAlreadyExists") => Ok(()),
            (403, _) => Err(may_not_create(&reply.to_string())),
            _ => Err(of_reply(&reply, Action::Write)),
        }
    }

    /// Fails if the container is missing and the credentials show that they cannot create it. An identity's do not.
    pub(crate) async fn check_obtainable(&self) -> Result<(), StoreError> {
        if self.exists().await? {
            return Ok(());
        }
        match &*credentials::current(&self.shared.signer).await? {
            // A signature for the whole account has no `sr`.
            AzureCredential::SASToken(pairs) if pairs.iter().any(|(name, _)| name == "sr") => {
                Err(may_not_create("its signature is not for the whole account"))
            }
            _ => Ok(()),
        }
    }

    /// The settings of the account's blob service, as XML.
    pub(crate) async fn service_properties(&self) -> Result<Reply, StoreError> {
        self.send(Method::GET, "?restype=service&comp=properties", &[], Vec::new()).await
    }
}

fn may_not_create(why: &str) -> StoreError {
    let message = format!(
        "the container does not exist, and this client may not create it ({why}): create it, or correct the URL"
    );
    StoreError::refused(ErrorKind::PermissionDenied, message)
}

#[async_trait]
impl Bucket for Container {
    fn prefix(&self) -> &str {
        &self.shared.config.prefix
    }

    fn clock_resolution(&self) -> Duration {
        CLOCK_RESOLUTION
    }

    async fn get(&self, blob: &str) -> Result<(Found, Reply), StoreError> {
        let mut reply = self.send(Method::GET, &self.path(blob)?, &[], Vec::new()).await?;
        let found = match (reply.status.as_u16(), reply.header("etag").map(str::to_owned)) {
            (200, Some(e_tag)) => Some((e_tag, std::mem::take(&mut reply.body))),
            _ if is_absent(&reply) => None,
            _ => return Err(of_reply(&reply, Action::Read)),
        };
        Ok((found, reply))
    }

    async fn put(
        &self,
        blob: &str,
        expected: Option<&str>,
        bytes: Vec<u8>,
    ) -> Result<Option<Written>, StoreError> {
        let condition = expected.map_or(("if-none-match", "*"), |e_tag| ("if-match", e_tag));
        let headers = [condition, ("x-ms-blob-type", "BlockBlob")];
        let reply = self.send(Method::PUT, &self.path(blob)?, &headers, bytes).await?;
        match (reply.status.as_u16(), reply.header("etag")) {
            (201, Some(e_tag)) => Ok(Some(Written::Done(e_tag.to_owned()))),
            _ if is_conflict(&reply) => Ok(Some(Written::Conflict)),
            _ => Err(of_reply(&reply, Action::Write)),
        }
    }
}
