//! Many runs of the program contend for a few names on one MinIO server. They are killed and frozen. The server is frozen
//! too, and the link to it is cut, for less and for more than the TTL.

#![cfg(feature = "s3")]

use leasehold_testkit::minio::{BUCKET, KEY_ID, MinioServer, SECRET};
use leasehold_testkit::proxy::{Framing, Proxy};

use crate::campaign::Campaign;
use crate::campaign::silence::Silenced;

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_two_jobs_of_one_name_overlap_whatever_is_done_to_server_and_link() {
    let server = MinioServer::start().expect("a server");
    let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let url = format!("s3://{KEY_ID}:{SECRET}@{BUCKET}/app?endpoint=http://{}&skew=0", link.addr());
    Campaign::new(&Silenced { url, link: &link, server: &server.proc() }).run();
}
