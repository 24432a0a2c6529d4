//! Goal: the `kubectl` lines of `docs/guides/leader.md` and `docs/guides/cron.md` work, and their Deployment survives ordinary operations.

#![cfg(feature = "kubernetes")]

mod kubelet;

use std::collections::HashSet;
use std::time::Duration;

use leasehold_testkit::kubernetes::KubeServer;
use leasehold_testkit::{Port, Proc, eventually};
use serde_json::Value;

use crate::common::{Bench, SOON, finish_started};
use kubelet::Kubelet;

const LEADER: &str = include_str!("../../../docs/guides/leader.md");
const CRON: &str = include_str!("../../../docs/guides/cron.md");
const SYNC_EVERY: Duration = Duration::from_millis(500);

struct Cluster {
    bench: Bench,
    server: KubeServer,
}

fn lines_of(page: &str) -> impl Iterator<Item = &str> {
    page.lines().filter_map(|line| line.trim().strip_prefix("kubectl "))
}

impl Cluster {
    #[track_caller]
    fn kubectl(&self, line: &str) -> String {
        let line = line.replace(" backend-record/kubernetes/", " ../backend-record/kubernetes/");
        let mut words: Vec<_> = line.split_whitespace().take_while(|word| *word != "#").collect();
        words.extend(matches!(words[0], "rollout" | "drain").then_some("--timeout=3m"));
        self.server.kubectl(&words)
    }

    fn get(&self, object: &str, path: &str) -> String {
        self.kubectl(&format!("get {object} --namespace jobs -o=jsonpath={{{path}}}"))
    }

    /// The pod of the latest leader, once that is one that exists.
    fn leader(&self) -> String {
        eventually(SOON, "a pod leads", || {
            let staying = self.kubectl("get pods --namespace jobs --no-headers");
            let leader = self.bench.written("leaders").lines().last()?.to_owned();
            staying
                .lines()
                .any(|pod| pod.starts_with(&leader) && !pod.contains("Terminating"))
                .then_some(leader)
        })
    }

    fn assert_routed_to(&self, pod: &str) {
        let routed = self.get("endpointslice/scheduler-leader", ".endpoints[*].addresses[*]");
        assert_eq!(routed, self.get(&format!("pod/{pod}"), ".status.podIP"));
    }

    fn operate(&self) {
        let (basic, optional) = LEADER.split_once("## A Service").expect("the section");
        lines_of(basic).skip(2).for_each(|line| drop(self.kubectl(line)));
        let command = self.get("deployment/scheduler", "..containers[0].command[*]");
        assert!(basic.lines().any(|line| line == command), "the page shows another command than {command}");
        assert_eq!(self.leader(), self.bench.written("leaders"), "only one pod has led");

        lines_of(optional).for_each(|line| drop(self.kubectl(line)));
        self.kubectl("rollout status --namespace jobs deployment/scheduler");
        let drained = self.leader();
        self.assert_routed_to(&drained);
        assert_eq!(self.get("flowschema/leasehold-jobs", ".status.conditions[0].reason"), "Found");

        assert_eq!(self.get("pdb/scheduler", ".status.desiredHealthy"), "2");
        self.kubectl(&format!("drain {drained}"));
        let leader = self.leader();
        assert_ne!(leader, drained);
        lines_of(optional).for_each(|line| drop(self.kubectl(line)));
        self.assert_routed_to(&leader);

        self.kubectl("rollout status --namespace jobs deployment/scheduler");
        self.kubectl("set image --namespace jobs deployment/scheduler scheduler=mistyped");
        let stalled = "--for=jsonpath={.status.updatedReplicas}=1 deployment/scheduler";
        self.kubectl(&format!("wait --namespace jobs {stalled}"));
        self.kubectl(
            "wait --namespace jobs --for=jsonpath={.status.availableReplicas}=3 deployment/scheduler",
        );
        assert_eq!(self.get("deployment/scheduler", ".status.replicas"), "4");
        assert_eq!(self.leader(), leader);
        assert!(!self.bench.exists("overlap"));
    }

    fn run_cron_job(&self, kubelet: &Kubelet<'_>) {
        lines_of(CRON).for_each(|line| drop(self.kubectl(line)));
        let spec: Value = serde_json::from_str(&self.get("cronjob/report", ".spec")).expect("JSON");
        let job = &spec["jobTemplate"]["spec"];
        let [start, run] = [&spec["startingDeadlineSeconds"], &job["activeDeadlineSeconds"]]
            .map(|seconds| seconds.as_u64().expect("a deadline"));
        assert!(
            spec["schedule"] == "0 2 * * *" && start + run < 22 * 3600,
            "a pod can start on the next day"
        );

        let (container, port) = (&job["template"]["spec"]["containers"][0], Port::pick().expect("a port"));
        let pods =
            [(); 3].map(|()| Proc::spawn(&mut kubelet.command(container, "", &port)).expect("it starts"));
        let pods = pods.map(finish_started);
        let days: Vec<_> = pods.iter().flat_map(|pod| pod.stdout.lines()).collect();
        assert!(pods.iter().all(|pod| pod.code == 0) && !days.is_empty(), "{pods:?}");
        // Midnight may pass between two pods.
        assert_eq!(days.len(), days.iter().collect::<HashSet<_>>().len(), "{pods:?}");
    }
}

#[test]
fn the_workloads_survive_a_rollout_a_drain_and_a_mistyped_image() {
    let cluster = Cluster { bench: Bench::new(), server: KubeServer::start(&[]).expect("a server") };
    let _controllers = cluster.server.controllers().expect("they start");
    // These create the namespace and the service account.
    lines_of(LEADER).take(2).for_each(|line| drop(cluster.kubectl(line)));
    cluster.kubectl("label namespace jobs pod-security.kubernetes.io/enforce=restricted");
    let mut kubelet = Kubelet::new(&cluster.bench, &cluster.server).expect("own directory");
    std::thread::scope(|scope| {
        let operator = scope.spawn(|| cluster.operate());
        while !operator.is_finished() {
            kubelet.sync();
            std::thread::sleep(SYNC_EVERY);
        }
    });
    cluster.run_cron_job(&kubelet);
}
