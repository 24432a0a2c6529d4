//! A fleet under load moves from Redis to Kubernetes, and from there to MariaDB.

#![cfg(all(feature = "kubernetes", feature = "mysql", feature = "redis"))]

use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::redis::RedisServer;

use crate::campaign::Campaign;
use crate::campaign::fleet::Fleet;

#[test]
#[ignore = "a campaign of minutes: `cargo xtask test campaigns`"]
fn no_jobs_overlap_while_a_fleet_moves_from_redis_to_kubernetes_to_mysql() {
    let redis = RedisServer::plain().expect("a server");
    let kubernetes = KubeServer::start(&[]).expect("a server");
    let mysql = MysqlServer::start(&[]).expect("a server");
    kubernetes.kubectl(&["create", "namespace", "jobs"]);
    let stores = [
        redis.url(),
        format!("k8s://jobs?kubeconfig={}&skew=0", kubernetes.admin().display()),
        format!("mysql://root@{}/app", mysql.addr()),
    ];
    Campaign::new(&Fleet::new(stores)).with_few_contenders().run();
}
