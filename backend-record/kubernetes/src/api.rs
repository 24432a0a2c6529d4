//! Requests to the API server, in raw JSON: typed ones would hide `Date` and drop unknown fields.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use kube_client::Client;
use kube_client::client::Body;
use leasehold_record::StoreError;
use serde_json::Value;

use crate::credentials::Access;
use crate::error::of_transport;
use crate::login::Login;
use crate::reply::Reply;

pub(crate) struct Api {
    pub(crate) access: Arc<Access>,
    /// The client opens its socket within the first request.
    pub(crate) has_answered: bool,
    client: Client,
    /// What `client` was made from.
    login: Arc<Login>,
}

impl Api {
    pub(crate) async fn open(access: Arc<Access>) -> Result<Self, StoreError> {
        let login = access.login();
        let client = access.client(Arc::clone(&login)).await?;
        Ok(Api { access, has_answered: false, client, login })
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        json: Option<&Value>,
    ) -> Result<Response<Body>, StoreError> {
        let (mut login, mut may_repeat) = (self.access.login(), true);
        loop {
            if !login.fits_clients_of(&self.login) {
                self.client = self.access.client(Arc::clone(&login)).await?;
                self.login = Arc::clone(&login);
            }
            let request = Request::builder().method(method.clone()).uri(path).header(USER_AGENT, "leasehold");
            let request = request.header(ACCEPT, "application/json").header(CONTENT_TYPE, "application/json");
            let body = json.map(serde_json::to_vec).transpose()?.unwrap_or_default();
            let mut request = request.body(Body::from(body))?;
            request.headers_mut().extend(login.token.clone().map(|token| (AUTHORIZATION, token)));
            let response = self.client.send(request).await.map_err(of_transport)?;
            self.has_answered = true;
            // A request with rejected credentials was not applied, so even a write may be sent again.
            if response.status() != 401 || !std::mem::take(&mut may_repeat) {
                return Ok(response);
            }
            let Some(other) = self.access.replace(&login).await? else { return Ok(response) };
            login = other;
        }
    }

    pub(crate) async fn call(
        &mut self,
        method: Method,
        path: &str,
        json: Option<&Value>,
    ) -> Result<Reply, StoreError> {
        Reply::of(self.send(method, path, json).await?).await
    }

    /// The events of a watch, until it ends or fails.
    pub(crate) async fn events(&mut self, path: &str) -> Result<BoxStream<'static, Value>, StoreError> {
        let response = self.send(Method::GET, path, None).await?;
        if response.status() != 200 {
            return Err(Reply::of(response).await?.error());
        }
        Ok(Box::pin(stream::unfold((response.into_body(), Vec::new()), |(body, buffer)| {
            next_line(body, buffer)
        })))
    }
}

async fn next_line(mut body: Body, mut buffer: Vec<u8>) -> Option<(Value, (Body, Vec<u8>))> {
    loop {
        if let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let rest = buffer.split_off(end + 1);
            return Some((serde_json::from_slice(&buffer).ok()?, (body, rest)));
        }
        buffer.extend_from_slice(&body.frame().await?.ok()?.into_data().ok()?);
    }
}
