//! A real Kubernetes API server on its own etcd, for tests. It has no nodes, and controllers only on request.
#![cfg(feature = "tls")]

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::MutexGuard;
use std::time::Duration;

use crate::etcd::EtcdServer;
use crate::launch::{Restartable, check_port, poll_ready, spawn_logged};
use crate::redis::StartError;
use crate::tls::Pki;
use crate::{Port, Proc, Scratch};

/// The environment variable with the directory of kube-apiserver, kube-controller-manager, kube-scheduler and kubectl.
pub const KUBERNETES: &str = "LEASEHOLD_TEST_KUBERNETES";
/// The administrator's token.
pub const ADMIN_TOKEN: &str = "dummy";
/// A user who has no rights until a test binds a role to it. Its token is its name.
pub const USER: &str = "unbound";
/// The namespace whose requests [`KubeServer::audited`] returns.
pub const AUDITED: &str = "audited";

const START_WITHIN: Duration = Duration::from_secs(180);
const LOOK_EVERY: Duration = Duration::from_secs(1);
const AUDIT_POLICY: &str = "apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [ResponseStarted, ResponseComplete]
rules: [{level: Metadata, namespaces: [audited], resources: [{group: coordination.k8s.io}]}]
";

/// An API server with RBAC. It ends on drop.
#[derive(Debug)]
pub struct KubeServer {
    /// First, so that it ends before its directory is removed.
    proc: Restartable,
    _etcd: EtcdServer,
    programs: PathBuf,
    args: Vec<String>,
    pki: Pki,
    dir: Scratch,
    port: Port,
}

impl KubeServer {
    /// Starts etcd and the server with these additional options, and waits until it is ready.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(options: &[&str]) -> Result<Self, StartError> {
        let programs = crate::installed::path_of(KUBERNETES, "kubernetes", "1.34.3").map_err(failed)?;
        let (etcd, pki) = (EtcdServer::plain()?, Pki::new().map_err(failed)?);
        let (dir, port) = (Scratch::in_memory(), Port::pick().map_err(StartError::NoPort)?);
        let files = [
            ("tokens.csv", format!("{ADMIN_TOKEN},admin,1,system:masters\n{USER},{USER},2\n")),
            ("audit.yaml", AUDIT_POLICY.to_owned()),
            ("admin", kubeconfig(&pki, port.addr(), &format!("token: {ADMIN_TOKEN}"))),
        ];
        files.iter().try_for_each(|(name, text)| std::fs::write(dir.join(name), text)).map_err(failed)?;
        let paths = [
            ("tls-cert-file", pki.server().cert),
            ("tls-private-key-file", pki.server().key),
            ("service-account-key-file", pki.client().cert),
            ("service-account-signing-key-file", pki.client().key),
            ("token-auth-file", dir.join("tokens.csv")),
            ("audit-policy-file", dir.join("audit.yaml")),
            ("audit-log-path", dir.join("audit.log")),
        ];
        let fixed = [
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=127.1.0.0/24",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://localhost",
        ];
        let mut args: Vec<String> = fixed.iter().chain(options).map(|arg| (*arg).to_owned()).collect();
        args.push(format!("--etcd-servers=http://{}", etcd.addr()));
        args.push(format!("--secure-port={}", port.number()));
        args.extend(paths.iter().map(|(flag, path)| format!("--{flag}={}", path.display())));
        let proc = Restartable::new(launch(&programs, &dir, &port, &args)?);
        Ok(KubeServer { proc, _etcd: etcd, programs, args, pki, dir, port })
    }

    /// Its address.
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// Its process. [`Self::stop`] and [`Self::restart`] wait for the guard.
    pub fn proc(&self) -> MutexGuard<'_, Proc> {
        self.proc.get()
    }

    /// Kills the server. Its data stays.
    pub fn stop(&self) {
        self.proc.stop();
    }

    /// Starts a stopped server on the same port, and waits until it is ready.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn restart(&self) -> Result<(), StartError> {
        let proc = launch(&self.programs, &self.dir, &self.port, &self.args)?;
        *self.proc.get() = proc;
        Ok(())
    }

    /// The administrator's kubeconfig.
    pub fn admin(&self) -> PathBuf {
        self.dir.join("admin")
    }

    /// The text of a kubeconfig for this server behind `addr`. `user` is a field in YAML, such as `token: dummy`.
    pub fn kubeconfig(&self, addr: SocketAddr, user: &str) -> String {
        kubeconfig(&self.pki, addr, user)
    }

    /// Runs kubectl as the administrator, and returns its output.
    ///
    /// # Panics
    /// If it fails.
    #[track_caller]
    pub fn kubectl(&self, args: &[&str]) -> String {
        kubectl(&self.programs, &self.dir, args).unwrap_or_else(|error| panic!("kubectl {args:?}: {error}"))
    }

    /// One line of JSON for each request for Leases in the namespace [`AUDITED`], written before it is answered.
    pub fn audited(&self) -> String {
        self.dir.read("audit.log")
    }

    /// Starts the controllers of Deployments and disruption budgets.
    ///
    /// # Errors
    /// If kube-controller-manager cannot be started.
    pub fn controllers(&self) -> io::Result<Proc> {
        spawn_logged(
            self.programs.join("kube-controller-manager"),
            &self.dir.join("controllers"),
            |command| {
                command.args([
                    "--secure-port=0",
                    "--leader-elect=false",
                    "--controllers=deployment,replicaset,disruption",
                ]);
                command.arg("--kubeconfig").arg(self.admin());
            },
        )
    }

    /// The certificate of the authority that signed the server's.
    pub fn ca(&self) -> PathBuf {
        self.pki.ca()
    }

    /// Starts kube-scheduler as a client-go candidate for a Lease of 6 s, which it renews within 4 s or exits.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn scheduler(&self, namespace: &str, name: &str, log: &Path) -> io::Result<Proc> {
        let times = [
            "--leader-elect-retry-period=200ms",
            "--leader-elect-lease-duration=6s",
            "--leader-elect-renew-deadline=4s",
        ];
        self.candidate(&self.admin(), namespace, name, log, &times)
    }

    /// As [`KubeServer::scheduler`], with the default times: a Lease of 15 s, which it renews within 10 s.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn stock_scheduler(
        &self,
        kubeconfig: &Path,
        namespace: &str,
        name: &str,
        log: &Path,
    ) -> io::Result<Proc> {
        self.candidate(kubeconfig, namespace, name, log, &[])
    }

    fn candidate(
        &self,
        kubeconfig: &Path,
        namespace: &str,
        name: &str,
        log: &Path,
        times: &[&str],
    ) -> io::Result<Proc> {
        spawn_logged(self.programs.join("kube-scheduler"), log, |command| {
            command
                .arg("--secure-port=0")
                .args(times)
                .arg(format!("--kubeconfig={}", kubeconfig.display()))
                .arg(format!("--leader-elect-resource-namespace={namespace}"))
                .arg(format!("--leader-elect-resource-name={name}"));
        })
    }
}

fn failed(source: io::Error) -> StartError {
    StartError::Program { program: "kube-apiserver".into(), source }
}

fn launch(programs: &Path, dir: &Scratch, port: &Port, args: &[String]) -> Result<Proc, StartError> {
    let mut proc = spawn_logged(programs.join("kube-apiserver"), &dir.join("log"), |command| {
        command.args(args);
    })
    .map_err(failed)?;
    let pid = proc.pid();
    let ready = || {
        check_port(pid, port.number()).map_err(io::Error::other)?;
        kubectl(programs, dir, &["get", "--raw", "/readyz"])
    };
    poll_ready((START_WITHIN, LOOK_EVERY), || dir.read("log"), || proc.try_wait().ok()?, ready)?;
    Ok(proc)
}

fn kubeconfig(pki: &Pki, addr: SocketAddr, user: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: test\n\
         contexts: [{{name: test, context: {{cluster: test, user: test}}}}]\n\
         clusters: [{{name: test, cluster: {{server: 'https://{addr}', certificate-authority: '{}'}}}}]\n\
         users: [{{name: test, user: {{{user}}}}}]\n",
        pki.ca().display()
    )
}

fn kubectl(programs: &Path, dir: &Scratch, args: &[&str]) -> io::Result<String> {
    let mut command = Command::new(programs.join("kubectl"));
    command.arg("--kubeconfig").arg(dir.join("admin")).arg("--cache-dir").arg(dir.join("cache"));
    let output = command.args(args).stdin(Stdio::null()).output()?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned())),
    }
}
