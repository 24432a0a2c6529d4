//! Kubernetes in the incident campaign.

use std::net::SocketAddr;
use std::process::Command;

use leasehold_testkit::Scratch;
use leasehold_testkit::kubernetes::{KubeServer, USER};
use leasehold_testkit::proxy::Proxy;

use crate::incident::expected::Limit;
use crate::incident::server::{Kind, Server, Stated};

const ROLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../backend-record/kubernetes/manifests/role.yaml");

pub(crate) struct Kubernetes {
    server: KubeServer,
    dir: Scratch,
}

impl Kubernetes {
    fn bind_role(&self) {
        self.server.kubectl(&["-n=jobs", "create", "rolebinding", "app", "--role=leasehold", "--user", USER]);
    }
}

impl Server for Kubernetes {
    const LIMITS: &[Stated] = &[Stated {
        limit: Limit::Impossible,
        kinds: &[Kind::ReadOnly],
        why: "an API server has no read-only mode: a role without write access is a denial",
    }];

    fn start(_: Kind) -> Self {
        let server = KubeServer::start(&[]).expect("a server");
        server.kubectl(&["create", "namespace", "jobs"]);
        server.kubectl(&["-n=jobs", "create", "--validate=false", "-f", ROLE]);
        let kubernetes = Kubernetes { server, dir: Scratch::in_memory() };
        kubernetes.bind_role();
        kubernetes
    }

    fn addr(&self) -> SocketAddr {
        self.server.addr()
    }

    fn configure(&self, program: &mut Command, host: &str, port: u16) {
        let file = self.dir.join(port.to_string());
        // Earlier runs may be reading it.
        if !file.exists() {
            let addr = SocketAddr::new(host.parse().expect("an IP address"), port);
            std::fs::write(&file, self.server.kubeconfig(addr, &format!("token: {USER}")))
                .expect("own directory");
        }
        program.env("LEASEHOLD_STORE", format!("k8s://jobs?kubeconfig={}", file.display()));
    }

    fn set_denying(&self, is_on: bool, _: &Proxy) {
        match is_on {
            true => _ = self.server.kubectl(&["-n=jobs", "delete", "rolebinding", "app"]),
            false => self.bind_role(),
        }
    }
}
