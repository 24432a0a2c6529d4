//! A leader and a standby beside kube-scheduler. All three have default times, one account and one proxy.

use std::thread::sleep;

use leasehold_core::{Lease, Settings};
use leasehold_testkit::Proc;
use leasehold_testkit::proxy::{Direction, Framing, Proxy};
use tokio::task::JoinHandle;

use super::*;

/// From the grant to the fault, so that even a brief one covers the first renewal.
const LEAD: Duration = Duration::from_secs(8);
const BRIEF: Duration = Duration::from_secs(5);
const SLOW_FOR: Duration = Duration::from_secs(45);
const DELAY: Duration = Duration::from_millis(2_500);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Restart,
    Slow,
    Denial,
    Cut,
}

/// One fault, in a namespace of its own.
struct Scene<'a> {
    fault: Fault,
    server: &'a KubeServer,
    namespace: String,
    link: Proxy,
    scheduler: Proc,
    clients: Vec<LeaseClient>,
}

fn permit(server: &KubeServer, namespace: &str) {
    let account = format!("--serviceaccount={namespace}:leasehold");
    server.kubectl(&["create", "clusterrolebinding", namespace, "--clusterrole=cluster-admin", &account]);
}

impl<'a> Scene<'a> {
    /// Returns when the scheduler leads.
    async fn new(fault: Fault, server: &'a KubeServer) -> Self {
        let namespace = format!("beside-{fault:?}").to_lowercase();
        server.kubectl(&["create", "namespace", &namespace]);
        server.kubectl(&["create", "serviceaccount", "leasehold", "--namespace", &namespace]);
        permit(server, &namespace);
        let token = server.kubectl(&["create", "token", "leasehold", "--namespace", &namespace]);
        let link = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
        let (kubeconfig, log) = (file(&server.kubeconfig(link.addr(), &format!("token: {token}"))), file(""));
        let scheduler = server.stock_scheduler(&kubeconfig, &namespace, "theirs", &log).expect("started");
        let has_led = || {
            let said = std::fs::read_to_string(&log).expect("a log").to_lowercase();
            said.contains("successfully acquired lease")
        };
        until("the scheduler leads", async || has_led().then_some(())).await;
        let (mut config, mut clients) = (KubernetesConfig::new(&namespace), Vec::new());
        config.kubeconfig = Some(kubeconfig);
        for _ in ["leader", "standby"] {
            let store = until("connected", async || connect(config.clone()).await.ok()).await;
            clients.push(LeaseClient::new(store, &WATCHDOG));
        }
        Scene { fault, server, namespace, link, scheduler, clients }
    }

    /// The leader's lease, and the standby's wait.
    async fn elect(&self) -> (Lease, JoinHandle<bool>) {
        let lease = self.clients[0].lock("ours").try_acquire().await.expect("free");
        let standby = self.clients[1].clone();
        // On the watchdog's thread, because the test's own blocks.
        (lease, WATCHDOG.context().io().spawn(async move { standby.lock("ours").acquire().await.is_ok() }))
    }

    fn disturb(&self) {
        sleep(LEAD);
        match self.fault {
            Fault::Restart => {
                self.server.stop();
                self.server.restart().expect("restarted");
            }
            Fault::Slow => {
                self.link.latency(Direction::ToClient, DELAY, Duration::ZERO);
                sleep(SLOW_FOR);
                self.link.heal();
                return;
            }
            Fault::Denial => {
                self.server.kubectl(&["delete", "clusterrolebinding", &self.namespace]);
                sleep(BRIEF);
                permit(self.server, &self.namespace);
            }
            Fault::Cut => {
                self.link.refuse();
                assert!(self.link.cut() > 0, "nobody was connected");
                sleep(BRIEF);
                self.link.heal();
            }
        }
        // A leader that has not recovered has lost its lease by then.
        sleep(Settings::TTL);
    }
}

#[tokio::test]
#[ignore = "a comparison of about two minutes: `cargo xtask test scheduler`"]
async fn a_leader_and_a_standby_survive_what_kube_scheduler_survives() {
    let restarted = KubeServer::start(&[]).expect("a server");
    let mut scenes = vec![Scene::new(Fault::Restart, &restarted).await];
    for fault in [Fault::Slow, Fault::Denial, Fault::Cut] {
        scenes.push(Scene::new(fault, &SERVER).await);
    }
    let elected = futures_util::future::join_all(scenes.iter().map(Scene::elect)).await;
    std::thread::scope(|scope| {
        for scene in &scenes {
            scope.spawn(move || scene.disturb());
        }
    });

    let (mut compared, mut worse) = (0, Vec::new());
    for (scene, (lease, standby)) in scenes.iter().zip(elected) {
        let (theirs, leader) = (scene.scheduler.ended_at().is_none(), lease.check().is_ok());
        let has_waited = !standby.is_finished();
        let _ = lease.release().await;
        let standby = matches!(tokio::time::timeout(WITHIN, standby).await, Ok(Ok(true))) && has_waited;
        println!(
            "{:?}: kube-scheduler survived: {theirs}, leader: {leader}, standby: {standby}",
            scene.fault
        );
        compared += usize::from(theirs);
        worse.extend((theirs && !(leader && standby)).then_some(scene.fault));
    }
    assert!(worse.is_empty(), "only kube-scheduler survived {worse:?}");
    assert!(compared > 0, "kube-scheduler survived nothing, so nothing was compared");
}
