//! Many runs of the program contend for a few names on one Kubernetes API server. They are killed and frozen. The server is frozen
//! too, and the link to it is cut, for less and for more than the TTL.

#![cfg(feature = "kubernetes")]

use leasehold_testkit::Scratch;
use leasehold_testkit::kubernetes::{ADMIN_TOKEN, KubeServer};
use leasehold_testkit::proxy::{Framing, Proxy};

use crate::campaign::Campaign;
use crate::campaign::silence::Silenced;

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_two_jobs_of_one_name_overlap_whatever_is_done_to_server_and_link() {
    let server = KubeServer::start(&[]).expect("a server");
    let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let scratch = Scratch::in_memory();
    let kubeconfig = scratch.join("kubeconfig");
    std::fs::write(&kubeconfig, server.kubeconfig(link.addr(), &format!("token: {ADMIN_TOKEN}")))
        .expect("own directory");
    server.kubectl(&["create", "namespace", "jobs"]);
    let url = format!("k8s://jobs?kubeconfig={}&skew=0", kubeconfig.display());
    Campaign::new(&Silenced { url, link: &link, server: &server.proc() }).with_few_contenders().run();
}
