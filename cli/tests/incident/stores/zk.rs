//! ZooKeeper in the incident campaign.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use leasehold::zk::zookeeper_client::{Acl, AuthId, Client, Error, Permission};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::zk::{ZkOptions, ZkServer};

use crate::incident::expected::Limit;
use crate::incident::server::{KINDS, Kind, Server, Stated};

const ROOT: &str = "/app";

pub(crate) struct Zk(ZkServer);

impl Server for Zk {
    const LIMITS: &[Stated] = &[
        Stated {
            limit: Limit::LongestTtl(Duration::from_secs(36)),
            kinds: KINDS,
            why: "a stock server's longest session is 40 s",
        },
        Stated {
            limit: Limit::Impossible,
            kinds: &[Kind::ReadOnly],
            why: "a read-only server refuses the connections of clients that write",
        },
        Stated {
            limit: Limit::ProlongsGrants,
            kinds: &[Kind::Refuses],
            why: "a new leader restarts the timeout of each session",
        },
    ];

    fn start(_: Kind) -> Self {
        Zk(ZkOptions::stock().start().expect("a server"))
    }

    fn addr(&self) -> SocketAddr {
        self.0.addr()
    }

    fn configure(&self, program: &mut Command, host: &str, port: u16) {
        program.env("LEASEHOLD_STORE", format!("zk://{host}:{port}{ROOT}"));
    }

    /// Reserves each node for the operator, since ACLs are not inherited.
    fn set_denying(&self, is_on: bool, _: &Proxy) {
        let acl = [Acl::new(Permission::ALL, if is_on { AuthId::authed() } else { AuthId::anyone() })];
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let connector = Client::connector().with_auth("digest", b"operator:secret");
            let operator = connector.connect(&self.addr().to_string()).await.expect("the operator connects");
            let mut paths = vec![ROOT.to_owned()];
            while let Some(path) = paths.pop() {
                let (changed, children) =
                    (operator.set_acl(&path, &acl, None), operator.list_children(&path));
                match changed.await.and(children.await) {
                    Ok(children) => paths.extend(children.iter().map(|child| format!("{path}/{child}"))),
                    Err(Error::NoNode) => {}
                    Err(error) => panic!("{path}: {error}"),
                }
            }
        });
    }

    fn restart(&self) {
        self.0.restart().expect("it starts again");
    }
}
