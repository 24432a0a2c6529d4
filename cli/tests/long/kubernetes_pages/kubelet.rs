//! A stand-in for the scheduler and the kubelets. It runs each pod's command and readiness probe as local processes.

use std::collections::HashMap;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use leasehold_testkit::kubernetes::{ADMIN_TOKEN, KubeServer};
use leasehold_testkit::{Port, Proc};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::common::Bench;

const PODS: &str = "namespaces/jobs/pods";
/// The only image that can be pulled.
const IMAGE: &str = "registry.example.com/app:1.0";
/// Its programs. A scheduler that runs beside another one leaves the file `overlap`.
const PROGRAMS: [(&str, &str); 2] = [
    ("scheduler", "exec 9>running; flock -n 9 || touch overlap; echo $HOSTNAME >>leaders; exec sleep 600"),
    ("report.sh", "echo $LEASEHOLD_PERIOD"),
];

struct Pod {
    process: Option<Proc>,
    port: Port,
    ip: String,
    is_ready: bool,
    is_stopping: bool,
}

pub(super) struct Kubelet<'a> {
    bench: &'a Bench,
    server: &'a KubeServer,
    pods: HashMap<String, Pod>,
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

impl<'a> Kubelet<'a> {
    /// Writes the files of the image and of the service account, which must exist.
    pub(super) fn new(bench: &'a Bench, server: &'a KubeServer) -> std::io::Result<Self> {
        let token = server.kubectl(&["create", "token", "leasehold", "--namespace", "jobs"]);
        let kubeconfig = server.kubeconfig(server.addr(), &format!("token: {token}"));
        std::fs::write(bench.path("kubeconfig"), kubeconfig)?;
        std::fs::write(bench.path("token"), token)?;
        symlink(server.ca(), bench.path("ca.crt"))?;
        for (name, script) in PROGRAMS {
            std::fs::write(bench.path(name), format!("#!/bin/sh\n{script}\n"))?;
            std::fs::set_permissions(bench.path(name), PermissionsExt::from_mode(0o755))?;
        }
        Ok(Kubelet { bench, server, pods: HashMap::new() })
    }

    /// The container's command, with local paths and its own port.
    pub(super) fn command(&self, container: &Value, ip: &str, port: &Port) -> Command {
        let mut words = items(&container["command"]).chain(items(&container["args"])).map(text);
        assert_eq!(words.next(), Some("leasehold"));
        let mut command = self.bench.program_without_store();
        command.args(words.map(|word| {
            word.replace("/opt/app", ".")
                .replace("/var/run/secrets/kubernetes.io/serviceaccount", ".")
                .replace("0.0.0.0:9187", &port.addr().to_string())
        }));
        for variable in items(&container["env"]) {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("status.podIP") => ip,
                Some("metadata.namespace") => "jobs",
                // Only a real pod has a namespace of its own.
                _ if variable["value"] == "k8s://" => "k8s://jobs",
                _ => text(&variable["value"]),
            };
            command.env(text(&variable["name"]), value);
        }
        command.env("KUBECONFIG", "kubeconfig");
        command.env("KUBERNETES_SERVICE_HOST", self.server.addr().ip().to_string());
        command.env("KUBERNETES_SERVICE_PORT", self.server.addr().port().to_string());
        command
    }

    /// Starts, probes and stops the pods once.
    pub(super) fn sync(&mut self) {
        for object in items(&self.request("GET", PODS, None)["items"]) {
            let (name, container) = (text(&object["metadata"]["name"]), &object["spec"]["containers"][0]);
            let mut pod = self.pods.remove(name).unwrap_or_else(|| self.start(name, container));
            pod.process.take_if(|process| process.try_wait().expect("a child").is_some());
            if object["metadata"]["deletionTimestamp"].is_null() {
                self.probe(name, container, &mut pod);
            } else if let Some(process) = &pod.process {
                pod.is_stopping = pod.is_stopping || process.signal(Signal::TERM);
            } else {
                self.request("DELETE", &format!("{PODS}/{name}?gracePeriodSeconds=0"), None);
            }
            self.pods.insert(name.to_owned(), pod);
        }
    }

    /// Each pod gets a node with its own name. Its address is only data: nothing connects to it.
    fn start(&self, name: &str, container: &Value) -> Pod {
        let named = json!({"name": name});
        self.request("POST", "nodes", Some(json!({"metadata": named})));
        self.request(
            "POST",
            &format!("{PODS}/{name}/binding"),
            Some(json!({"metadata": named, "target": named})),
        );
        let (ip, port) = (format!("192.0.2.{}", self.pods.len() + 1), Port::pick().expect("a port"));
        let mut command = self.command(container, &ip, &port);
        command.env("HOSTNAME", name).stderr(std::io::stderr());
        let process = (container["image"] == IMAGE).then(|| Proc::spawn(&mut command).expect("it starts"));
        Pod { process, port, ip, is_ready: false, is_stopping: false }
    }

    fn probe(&self, name: &str, container: &Value, pod: &mut Pod) {
        let url =
            format!("http://{}{}", pod.port.addr(), text(&container["readinessProbe"]["httpGet"]["path"]));
        let mut curl = self.bench.program_around(&["curl", "-sf", "--max-time", "5", &url]);
        let is_ready = pod.process.is_some() && curl.output().expect("curl runs").status.success();
        if std::mem::replace(&mut pod.is_ready, is_ready) != is_ready {
            let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string();
            let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }, "lastTransitionTime": now});
            let status = json!({"status": {"phase": "Running", "podIP": pod.ip, "conditions": [ready]}});
            self.request("PATCH", &format!("{PODS}/{name}/status"), Some(status));
        }
    }

    fn request(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        let kind = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let mut curl = self.bench.program_around(&["curl", "-sS", "--cacert", "ca.crt", "-X", method]);
        curl.args(["--oauth2-bearer", ADMIN_TOKEN, "-H", &format!("Content-Type: application/{kind}")]);
        curl.args(body.map(|body| format!("-d{body}")));
        let output =
            curl.arg(format!("https://{}/api/v1/{path}", self.server.addr())).output().expect("curl runs");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{method} {path}: {output:?}"))
    }
}
