//! Records as objects, whose version is the ETag. Nothing is ever deleted: MinIO ignores the condition of a delete, and of a
//! write to a missing key.

use std::sync::Arc;

use leasehold_backend_common::ConfigError;
use leasehold_backend_common::rustls::ClientConfig;
use leasehold_core::{ErrorKind, Finding};
use leasehold_record::{Body, Reading, RecordStore, StoreError, Written, async_trait};
use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, PutMode, UpdateVersion};
use tokio::sync::OnceCell;

use crate::config::S3Config;
use crate::credentials::Signer;
use crate::error::of_reply;
use crate::transport::{Reply, Transport, tls_for};
use crate::{examine, key, probe};

/// The ETag and the bytes of an object, unless it is absent.
type Found = Option<(String, Vec<u8>)>;

/// What the connections of one backend share.
pub(crate) struct Shared {
    config: S3Config,
    url: String,
    tls: ClientConfig,
    signer: Signer,
    probed: OnceCell<()>,
}

impl Shared {
    pub(crate) fn new(config: S3Config) -> Result<Self, ConfigError> {
        config.validate()?;
        let (url, signer) = (config.bucket_url()?, Signer::new(&config)?);
        Ok(Shared {
            tls: tls_for(&url, config.tls_ca.clone())?,
            url,
            signer,
            config,
            probed: OnceCell::new(),
        })
    }
}

/// One connection.
pub(crate) struct Bucket {
    shared: Arc<Shared>,
    transport: Transport,
    client: AmazonS3,
}

impl Bucket {
    pub(crate) async fn open(shared: Arc<Shared>) -> Result<Self, StoreError> {
        let transport = Transport::new(shared.tls.clone(), shared.config.connect_timeout);
        let builder = transport.builder(&shared.config).with_credentials(Arc::clone(&shared.signer.provider));
        // In this style the endpoint is used as it is.
        let client = builder.with_endpoint(&shared.url).with_virtual_hosted_style_request(true).build()?;
        let bucket = Bucket { shared, transport, client };
        bucket.shared.probed.get_or_try_init(|| probe::conditions(&bucket)).await?;
        Ok(bucket)
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.shared.config.prefix
    }

    /// The response to the request that has just ended.
    fn reply(&self) -> Result<Reply, StoreError> {
        self.transport.take().unwrap_or_else(|| Err(self.shared.signer.failure()))
    }

    pub(crate) async fn get(&self, object: &str) -> Result<(Found, Reply), StoreError> {
        let got = self.client.get_opts(&path(object)?, GetOptions::default()).await;
        let reply = self.reply()?;
        let found = match got.map(|got| (got.meta.e_tag.clone(), got)) {
            Ok((Some(e_tag), got)) => Some((e_tag, got.bytes().await?.to_vec())),
            // A missing bucket and a proxy without a route answer 404 too, and must not make a name look free.
            Err(_) if reply.status == 404 && reply.code == "NoSuchKey" => None,
            // Without the second permission, an absent key is denied.
            _ => return Err(of_reply(&reply, "s3:GetObject and s3:ListBucket")),
        };
        Ok((found, reply))
    }

    /// `None` if it lost to a write in progress. It was not applied then, and its condition may not have been checked.
    pub(crate) async fn put(
        &self,
        object: &str,
        expected: Option<&str>,
        bytes: Vec<u8>,
    ) -> Result<Option<Written>, StoreError> {
        let update =
            |e_tag: &str| PutMode::Update(UpdateVersion { e_tag: Some(e_tag.to_owned()), version: None });
        let mode = expected.map_or(PutMode::Create, update);
        let put = self.client.put_opts(&path(object)?, bytes.into(), mode.into()).await;
        let reply = self.reply()?;
        match (put.ok().and_then(|put| put.e_tag), reply.status.as_u16(), reply.code.as_str()) {
            (Some(e_tag), ..) => Ok(Some(Written::Done(e_tag))),
            (_, 409, "ConditionalRequestConflict" | "OperationAborted") => Ok(None),
            (_, 409 | 412, _) | (_, 404, "NoSuchKey") => Ok(Some(Written::Conflict)),
            _ => Err(of_reply(&reply, "s3:PutObject")),
        }
    }
}

fn path(object: &str) -> Result<Path, StoreError> {
    let message = "the name does not fit into an object's key: shorten it";
    let path = Path::parse(object).ok().filter(|_| object.len() <= key::OBJECT_BYTES_MAX);
    path.ok_or_else(|| StoreError::refused(ErrorKind::ConfigInvalid, message))
}

#[async_trait]
impl RecordStore for Bucket {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        let (found, reply) = self.get(&key::object(self.prefix(), key)).await?;
        Ok(Reading::new(found, u64::try_from(reply.date()?.as_micros())?))
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let written = self.put(&key::object(self.prefix(), key), expected, body.bytes.clone()).await?;
        Ok(written.unwrap_or(Written::Conflict))
    }

    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        let kind = from.find('/').map_or("", |slash| &from[..=slash]);
        let (directory, mut keys) = (format!("{}/{kind}", self.prefix()), Vec::<String>::new());
        let offset = Some(key::stem(self.prefix(), from).chars().take(key::OBJECT_BYTES_MAX).collect());
        let mut page = PaginatedListOptions { offset, max_keys: Some(limit), ..Default::default() };
        let is_token = |token: &String| !token.is_empty();
        while keys.len() < limit {
            let listed = self.client.list_paginated(Some(&directory), page.clone()).await;
            let reply = self.reply()?;
            // object_store takes any XML without a token for the last page, and a migration would then skip holders.
            let listed = listed.ok().filter(|it| reply.is_last_page || it.page_token.iter().any(is_token));
            let listed = listed.ok_or_else(|| of_reply(&reply, "s3:ListBucket"))?;
            let objects = listed.result.objects.iter();
            let records = objects.filter_map(|object| key::record(self.prefix(), object.location.as_ref()));
            keys.extend(records.filter(|key| key.as_str() >= from));
            let Some(token) = listed.page_token.filter(is_token) else { break };
            // Other objects have filled the page, and there may be many.
            (page.page_token, page.max_keys) = (Some(token), None);
        }
        // A migration would otherwise skip holders.
        if !keys.is_sorted() {
            let message = "the server does not list keys in byte order: use another one for administration and migration";
            return Err(StoreError::refused(ErrorKind::Unsupported, message));
        }
        keys.truncate(limit);
        Ok(keys)
    }

    async fn examine(&mut self) -> Result<Vec<Finding>, StoreError> {
        examine::bucket(self).await
    }
}
