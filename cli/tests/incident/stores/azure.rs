//! Azure Blob Storage in the incident campaign.

use std::net::SocketAddr;
use std::process::Command;

use leasehold_testkit::azurite::{ACCOUNT, AzuriteServer, CONTAINER, KEY};
use leasehold_testkit::proxy::Proxy;

use crate::incident::expected::Limit;
use crate::incident::server::{Kind, Server, Stated};

pub(crate) struct Azure {
    server: AzuriteServer,
    /// It has another key, and so denies every request. Azurite has no roles to take away.
    stranger: Option<AzuriteServer>,
}

impl Server for Azure {
    const LIMITS: &[Stated] = &[Stated {
        limit: Limit::Impossible,
        kinds: &[Kind::ReadOnly],
        why: "a container has no read-only mode: a role without write access is a denial",
    }];

    fn start(kind: Kind) -> Self {
        let stranger = (kind == Kind::Denies).then(AzuriteServer::start_with_another_key);
        Azure {
            server: AzuriteServer::start().expect("a server"),
            stranger: stranger.transpose().expect("a server"),
        }
    }

    fn addr(&self) -> SocketAddr {
        self.server.addr()
    }

    fn configure(&self, program: &mut Command, host: &str, port: u16) {
        let url =
            format!("az://{ACCOUNT}@{CONTAINER}/app?endpoint=http://{host}:{port}/{ACCOUNT}&credentials=key");
        program.env("LEASEHOLD_STORE", url).env("AZURE_STORAGE_KEY", KEY);
    }

    fn set_denying(&self, is_on: bool, link: &Proxy) {
        let stranger = self.stranger.as_ref().expect("it was started for denials");
        link.retarget(if is_on { stranger.addr() } else { self.server.addr() });
        link.cut();
    }
}
