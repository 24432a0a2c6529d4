//! A real MinIO server, for tests. Its own requests go through `curl`, which signs them.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::launch::{Restartable, check_port, poll_ready, spawn_logged};
use crate::redis::StartError;
use crate::{Port, Proc, Scratch};

/// The environment variable with the path of `minio`. Without it, the first test installs one.
pub const MINIO: &str = "LEASEHOLD_TEST_MINIO";
/// The root user's access key ID.
pub const KEY_ID: &str = "dummy";
/// The root user's secret key.
pub const SECRET: &str = "dummydummy";
/// The bucket that every server starts with.
pub const BUCKET: &str = "leases";

const VERSION: &str = "2025.01.20.14.49.07";
const START_WITHIN: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A server with the empty bucket [`BUCKET`]. It ends on drop.
#[derive(Debug)]
pub struct MinioServer {
    /// First, so that it ends before its directory is removed.
    proc: Restartable,
    program: PathBuf,
    dir: Scratch,
    port: Port,
    ca: Option<PathBuf>,
    secret: Mutex<String>,
}

impl MinioServer {
    /// Starts a server without TLS.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start() -> Result<Self, StartError> {
        Self::start_with_secret(SECRET)
    }

    /// As [`Self::start`], with another secret key than [`SECRET`].
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_with_secret(secret: &str) -> Result<Self, StartError> {
        Self::launch(None, secret)
    }

    /// Starts a server with TLS. `ca` has signed `cert`.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_tls(ca: &Path, cert: &Path, key: &Path) -> Result<Self, StartError> {
        Self::launch(Some([ca, cert, key]), SECRET)
    }

    fn launch(tls: Option<[&Path; 3]>, secret: &str) -> Result<Self, StartError> {
        let program = crate::installed::path_of(MINIO, "minio", VERSION).map_err(failed)?;
        let (dir, port) = (Scratch::in_memory(), Port::pick().map_err(StartError::NoPort)?);
        if let Some([_, cert, key]) = tls {
            std::fs::copy(cert, dir.join("public.crt")).map_err(failed)?;
            std::fs::copy(key, dir.join("private.key")).map_err(failed)?;
        }
        let ca = tls.map(|[ca, ..]| ca.to_owned());
        let proc = serve(&program, &dir, &port, ca.as_deref(), secret, &["-X", "PUT", "-H", UNSIGNED])?;
        Ok(MinioServer {
            proc: Restartable::new(proc),
            program,
            dir,
            port,
            ca,
            secret: Mutex::new(secret.to_owned()),
        })
    }

    /// Its address.
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// Its URL, without a path.
    pub fn endpoint(&self) -> String {
        endpoint(self.addr(), self.ca.as_deref())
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
        let proc = serve(
            &self.program,
            &self.dir,
            &self.port,
            self.ca.as_deref(),
            &self.secret(),
            &["--head", "-H", UNSIGNED],
        )?;
        *self.proc.get() = proc;
        Ok(())
    }

    /// Restarts the server with another secret key for the root user.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn change_secret(&self, secret: &str) -> Result<(), StartError> {
        self.stop();
        secret.clone_into(&mut self.secret.lock().unwrap_or_else(PoisonError::into_inner));
        self.restart()
    }

    fn secret(&self) -> String {
        self.secret.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sends a request as the root user, and returns the response's body. A query parameter needs its `=`.
    ///
    /// # Panics
    /// If it fails.
    pub fn request(&self, method: &str, path: &str, headers: &[&str], body: &str) -> String {
        let mut args = vec!["-X", method, "-H", UNSIGNED];
        args.extend(headers.iter().flat_map(|header| ["-H", header]));
        if !body.is_empty() {
            args.extend(["-H", "Content-Type: application/octet-stream", "--data-raw", body]);
        }
        curl(self.addr(), self.ca.as_deref(), &self.secret(), "s3", path, &args)
            .unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    /// The key ID, secret key and session token of a user who may do only what the IAM `policy` allows.
    ///
    /// # Panics
    /// If the server refuses the policy.
    pub fn keys_with(&self, policy: &str) -> [String; 3] {
        let policy = format!("Policy={policy}");
        let args = ["-d", "Action=AssumeRole&Version=2011-06-15", "--data-urlencode", &policy];
        let xml =
            curl(self.addr(), self.ca.as_deref(), &self.secret(), "sts", "/", &args).expect("temporary keys");
        ["<AccessKeyId>", "<SecretAccessKey>", "<SessionToken>"].map(|tag| {
            let (_, rest) = xml.split_once(tag).expect(tag);
            rest[..rest.find('<').expect("an end tag")].to_owned()
        })
    }
}

const UNSIGNED: &str = "x-amz-content-sha256: UNSIGNED-PAYLOAD";

fn failed(source: io::Error) -> StartError {
    StartError::Program { program: "minio".into(), source }
}

/// Starts the server, and waits until a request for the bucket succeeds. `request` has its arguments for curl.
fn serve(
    program: &Path,
    dir: &Scratch,
    port: &Port,
    ca: Option<&Path>,
    secret: &str,
    request: &[&str],
) -> Result<Proc, StartError> {
    let mut proc = spawn_logged(program, &dir.join("log"), |command| {
        command.envs([("MINIO_ROOT_USER", KEY_ID), ("MINIO_ROOT_PASSWORD", secret)]);
        command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
        command.env("HOME", dir.path()).arg("server").arg(dir.join("data"));
        command.args(["--address", &port.addr().to_string(), "--certs-dir"]).arg(dir.path());
    })
    .map_err(failed)?;
    let pid = proc.pid();
    let ready = || {
        check_port(pid, port.number()).map_err(|error| io::Error::other(error.to_string()))?;
        curl(port.addr(), ca, secret, "s3", &format!("/{BUCKET}"), request)
    };
    poll_ready((START_WITHIN, LOOK_EVERY), || dir.read("log"), || proc.try_wait().ok()?, ready)?;
    Ok(proc)
}

fn endpoint(addr: SocketAddr, ca: Option<&Path>) -> String {
    format!("{}://{addr}", if ca.is_some() { "https" } else { "http" })
}

fn curl(
    addr: SocketAddr,
    ca: Option<&Path>,
    secret: &str,
    service: &str,
    path: &str,
    args: &[&str],
) -> io::Result<String> {
    let mut curl = Command::new("curl");
    curl.args(["-q", "-sS", "--fail-with-body", "--noproxy", "*", "--max-time", "60"]);
    curl.args(["--aws-sigv4", &format!("aws:amz:us-east-1:{service}"), "-u", &format!("{KEY_ID}:{secret}")]);
    if let Some(ca) = ca {
        curl.arg("--cacert").arg(ca);
    }
    let output = curl.args(args).arg(endpoint(addr, ca) + path).output()?;
    let body = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() {
        true => Ok(body),
        false => Err(io::Error::other(format!("{}{body}", String::from_utf8_lossy(&output.stderr)))),
    }
}
