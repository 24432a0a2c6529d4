//! Conditional reads and writes of objects, over one connection.

use std::sync::Arc;

use leasehold_backend_common::ConfigError;
use leasehold_backend_common::rustls::ClientConfig;
use leasehold_core::BackendContext;
use leasehold_object::bucket::{self, Found};
use leasehold_object::key;
use leasehold_object::signer::Signer;
use leasehold_object::transport::{Reply, Transport, tls_for};
use leasehold_record::{StoreError, Written, async_trait};
use object_store::aws::{AmazonS3, AwsCredential, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, PutMode, UpdateVersion};

use crate::config::{PARAMS, S3Config};
use crate::credentials;
use crate::error::of_reply;

/// What the connections of one backend share.
pub(crate) struct Shared {
    config: S3Config,
    url: String,
    tls: ClientConfig,
    signer: Signer<AwsCredential>,
}

impl Shared {
    pub(crate) fn new(config: S3Config, context: &BackendContext) -> Result<Self, ConfigError> {
        config.validate()?;
        let (url, signer) = (config.bucket_url()?, credentials::signer(&config, context)?);
        Ok(Shared { tls: tls_for(&PARAMS, &url, config.tls_ca.clone())?, url, signer, config })
    }
}

/// One connection.
pub(crate) struct Bucket {
    shared: Arc<Shared>,
    pub(crate) transport: Transport,
    client: AmazonS3,
}

impl Bucket {
    pub(crate) fn new(shared: Arc<Shared>) -> Result<Self, StoreError> {
        let mut transport = Transport::new(shared.tls.clone(), shared.config.connect_timeout);
        // MinIO does, after a failed condition.
        transport.closes_after_failed_write = true;
        let config = &shared.config;
        let mut builder =
            credentials::builder(&transport, config).with_credentials(Arc::clone(&shared.signer.provider));
        for (key, value) in [("server_side_encryption", &config.sse), ("sse_kms_key_id", &config.sse_kms_key)]
        {
            if let Some(value) = value {
                builder = builder.with_config(key.parse()?, value);
            }
        }
        if config.has_checksum {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        // In this style the endpoint is used as it is.
        let client = builder.with_endpoint(&shared.url).with_virtual_hosted_style_request(true).build()?;
        Ok(Bucket { shared, transport, client })
    }

    /// The response to the request that has just ended.
    fn reply(&self) -> Result<Reply, StoreError> {
        self.transport.take().unwrap_or_else(|| Err(credentials::failure(&self.shared.signer)))
    }

    /// The records from the key `from` on, as far as the first page that has any.
    pub(crate) async fn list(&self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        let prefix = &self.shared.config.prefix;
        let directory = key::directory(prefix, from);
        let offset = Some(key::stem(prefix, from).chars().take(key::OBJECT_BYTES_MAX).collect());
        let mut page = PaginatedListOptions { offset, max_keys: Some(limit), ..Default::default() };
        let is_token = |token: &String| !token.is_empty();
        loop {
            let listed = self.client.list_paginated(Some(&directory), page.clone()).await;
            let reply = self.reply()?;
            // object_store takes any XML without a token for the last page, and a migration would then skip holders.
            let is_last_page = reply.text().contains("<IsTruncated>false<");
            let listed = listed.ok().filter(|it| is_last_page || it.page_token.iter().any(is_token));
            let listed = listed.ok_or_else(|| of_reply(&reply, "s3:ListBucket"))?;
            let objects = listed.result.objects.iter();
            let records = objects.filter_map(|object| key::record(prefix, object.location.as_ref()));
            let keys: Vec<_> = records.filter(|key| key.as_str() >= from).collect();
            let Some(token) = listed.page_token.filter(|token| keys.is_empty() && is_token(token)) else {
                return Ok(keys);
            };
            // Other objects have filled the page, and there may be many.
            (page.page_token, page.max_keys) = (Some(token), None);
        }
    }
}

#[async_trait]
impl bucket::Bucket for Bucket {
    fn prefix(&self) -> &str {
        &self.shared.config.prefix
    }

    async fn fetch_keys(&self) -> Result<bool, StoreError> {
        let signer = &self.shared.signer;
        signer.provider.get_credential().await.map_err(|_| credentials::failure(signer))?;
        Ok(signer.has_issuer())
    }

    async fn get(&self, object: &str) -> Result<(Found, Reply), StoreError> {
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

    async fn put(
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
            (_, 412, _) | (_, 404, "NoSuchKey") => Ok(Some(Written::Conflict)),
            _ => Err(of_reply(&reply, "s3:PutObject")),
        }
    }
}

fn path(object: &str) -> Result<Path, StoreError> {
    let path = Path::parse(object).ok().filter(|_| object.len() <= key::OBJECT_BYTES_MAX);
    path.ok_or_else(key::too_long)
}
