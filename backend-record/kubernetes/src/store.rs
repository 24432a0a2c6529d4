//! Records as the Leases of one namespace.

use std::sync::Arc;

use futures_util::StreamExt;
use http::Method;
use leasehold_core::{ErrorKind, Finding};
use leasehold_record::{
    Body, Change, KeyChanges, Listing, Reading, RecordStore, StoreError, Written, async_trait,
};
use serde_json::{Value, json};

use crate::api::Api;
use crate::credentials::{Access, WATCH_FOR};
use crate::lease::{self, KIND};
use crate::name::{kind_of, object_name};

pub(crate) struct Leases {
    api: Api,
    /// Of the namespace's collection.
    path: String,
}

impl Leases {
    pub(crate) async fn open(access: Arc<Access>) -> Result<Self, StoreError> {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", access.settings.namespace);
        Ok(Leases { api: Api::open(access).await?, path })
    }

    fn path_of(&self, key: &str) -> String {
        format!("{}/{}", self.path, object_name(key))
    }
}

#[async_trait]
impl RecordStore for Leases {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        // Without a `resourceVersion` the server does not answer from its cache.
        let reply = self.api.call(Method::GET, &self.path_of(key), None).await?;
        let now_us = reply.date.map(|date| date.as_micros() as u64);
        let found = if reply.lacks("leases") { None } else { Some(reply.ok()?) };
        let Some(now_us) = now_us else {
            let message = "the reply has no Date header, which expiry needs: make the proxy pass it on";
            return Err(StoreError::refused(ErrorKind::Unsupported, message));
        };
        found.map_or(Ok(Reading::new(None, now_us)), |found| lease::reading(key, found, now_us))
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let lease = lease::object(key, expected, body, self.api.access.settings.skew)?;
        // A PUT also creates. Unlike a POST, it works with a Role that has `resourceNames`.
        let reply = self.api.call(Method::PUT, &self.path_of(key), Some(&lease)).await?;
        if reply.is_conflict() || (expected.is_some() && reply.lacks("leases")) {
            return Ok(Written::Conflict);
        }
        Ok(Written::Done(lease::split(reply.ok()?)?.0))
    }

    /// Hashed names have another order than their keys.
    async fn list_page(&mut self, from: &str, _: usize, cursor: Option<&str>) -> Result<Listing, StoreError> {
        let (kind, cursor) = (kind_of(from), cursor.unwrap_or(""));
        let path = format!("{}?labelSelector={KIND}%3D{kind}&limit=500&continue={cursor}", self.path);
        let page = self.api.call(Method::GET, &path, None).await?.ok()?;
        let Some(items) = page["items"].as_array() else {
            return Err(StoreError::unknown(ErrorKind::Unavailable, "the reply is not a list of Leases"));
        };
        Ok(Listing::Unordered {
            keys: items.iter().filter_map(lease::key_of).map(str::to_owned).collect(),
            cursor: page["metadata"]["continue"].as_str().filter(|next| !next.is_empty()).map(str::to_owned),
        })
    }

    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        let object: Value = serde_json::from_str(expected)?;
        if lease::is_adopted(&object) {
            return Ok(false);
        }
        let seen = &object["metadata"];
        let options =
            json!({"preconditions": {"uid": seen["uid"], "resourceVersion": seen["resourceVersion"]}});
        let reply = self.api.call(Method::DELETE, &self.path_of(key), Some(&options)).await?;
        if reply.is_conflict() || reply.lacks("leases") { Ok(false) } else { reply.ok().map(|_| true) }
    }

    async fn watch_key(&mut self, key: &str) -> Result<KeyChanges, StoreError> {
        // Version 0 starts from the server's cache. An old state only costs a read, and no later change is missed.
        let path = format!(
            "{}?watch=true&resourceVersion=0&timeoutSeconds={}&fieldSelector=metadata.name%3D{}",
            self.path,
            WATCH_FOR.as_secs(),
            object_name(key)
        );
        let changes = self.api.events(&path).await?.map(|event| {
            match event["type"] == "DELETED" || lease::is_disturbed(&event["object"]) {
                true => Change::Disturbed,
                false => Change::Written,
            }
        });
        Ok(changes.boxed())
    }

    /// In a missing namespace every Lease reads as free. Clients that may not look it up fail at their first write.
    async fn prepare(&mut self) -> Result<(), StoreError> {
        let path = format!("/api/v1/namespaces/{}", self.api.access.settings.namespace);
        let reply = self.api.call(Method::GET, &path, None).await?;
        if reply.lacks("namespaces") { Err(reply.error()) } else { Ok(()) }
    }

    async fn handshake(&mut self) -> Result<bool, StoreError> {
        self.prepare().await.map(|()| true)
    }

    fn is_connected(&self) -> bool {
        self.api.has_answered
    }

    async fn examine(&mut self) -> Result<Vec<Finding>, StoreError> {
        let (asked, meta) = (std::time::SystemTime::now(), self.read("meta").await?);
        crate::examine::findings(&mut self.api, asked, meta.now_us).await
    }
}
