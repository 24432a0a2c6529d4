//! S3 in the incident campaign.

use std::net::SocketAddr;
use std::process::Command;

use leasehold_testkit::minio::{BUCKET, MinioServer};
use leasehold_testkit::proxy::Proxy;

use crate::incident::expected::Limit;
use crate::incident::server::{Kind, Server, Stated};

const POLICY: &str = r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":["s3:*"],"Resource":"arn:aws:s3:::*"}]}"#;

pub(crate) struct S3 {
    server: MinioServer,
    keys: [String; 3],
    /// It does not know the keys, and so denies every request. Changing a policy would need MinIO's own client.
    stranger: Option<MinioServer>,
}

impl Server for S3 {
    const LIMITS: &[Stated] = &[Stated {
        limit: Limit::Impossible,
        kinds: &[Kind::ReadOnly],
        why: "a bucket has no read-only mode: a policy without write access is a denial",
    }];

    fn start(kind: Kind) -> Self {
        let start = || MinioServer::start().expect("a server");
        let server = start();
        S3 { keys: server.keys_with(POLICY), server, stranger: (kind == Kind::Denies).then(start) }
    }

    fn addr(&self) -> SocketAddr {
        self.server.addr()
    }

    fn configure(&self, program: &mut Command, host: &str, port: u16) {
        program.env("LEASEHOLD_STORE", format!("s3://{BUCKET}/app?endpoint=http://{host}:{port}"));
        program
            .envs(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].iter().zip(&self.keys));
    }

    fn set_denying(&self, is_on: bool, link: &Proxy) {
        let stranger = self.stranger.as_ref().expect("it was started for denials");
        link.retarget(if is_on { stranger.addr() } else { self.server.addr() });
        link.cut();
    }
}
