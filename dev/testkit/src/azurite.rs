//! A real Azurite, which emulates Azure Blob Storage, for tests. Its own requests go through `curl`.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::launch::{check_port, poll_ready, spawn_logged};
use crate::redis::StartError;
use crate::{Port, Proc, Scratch};

/// The environment variable with the path of `azurite`. Without it, the first test installs one.
pub const AZURITE: &str = "LEASEHOLD_TEST_AZURITE";
/// The only storage account.
pub const ACCOUNT: &str = "dummy";
/// Its key, with each character of base64 that a URL must escape.
pub const KEY: &str = "dummy+dummy/dummyQ==";
/// The container that every server starts with.
pub const CONTAINER: &str = "leases";

const VERSION: &str = "3.35.0";
const START_WITHIN: Duration = Duration::from_secs(120);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The version of the signatures' format.
const SIGNED_VERSION: &str = "2019-12-12";
const DISTANT: &str = "2200-01-01";
/// Every ten minutes Azurite removes the contents of overwritten blobs, in quadratic time, and answers nobody for minutes.
/// It has no option for that, so this module, which Node.js loads first, sets the interval to the longest that a timer takes.
const NO_COLLECTOR: &str = "\
    const script = require('node:fs').realpathSync(process.argv[1]);
    const constants = require(require('node:path').join(script, '../blob/utils/constants.js'));
    require('node:assert').ok(constants.DEFAULT_GC_INTERVAL_MS, 'this Azurite keeps its interval elsewhere');
    constants.DEFAULT_GC_INTERVAL_MS = 2 ** 31 - 1;";

/// A server with the empty container [`CONTAINER`]. It keeps its data in memory, and ends on drop.
#[derive(Debug)]
pub struct AzuriteServer {
    /// First, so that it ends before its directory is removed.
    proc: Proc,
    node: PathBuf,
    account_key: &'static str,
    admin: Admin,
    _dir: Scratch,
    port: Port,
}

impl AzuriteServer {
    /// Starts a server without TLS.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start() -> Result<Self, StartError> {
        Self::launch(None, KEY)
    }

    /// Starts a server whose account has another key, so that it denies the clients of all others.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_with_another_key() -> Result<Self, StartError> {
        Self::launch(None, "another+dummy+key+00")
    }

    /// Starts a server with TLS, which also accepts unsigned OAuth tokens. `ca` has signed `cert`.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_tls(ca: &Path, cert: &Path, key: &Path) -> Result<Self, StartError> {
        Self::launch(Some([ca, cert, key]), KEY)
    }

    fn launch(tls: Option<[&Path; 3]>, account_key: &'static str) -> Result<Self, StartError> {
        let program = crate::installed::path_of(AZURITE, "azurite", VERSION).map_err(failed)?;
        let node = Some(program.with_file_name("node")).filter(|own| own.exists()).unwrap_or("node".into());
        let (dir, port) = (Scratch::in_memory(), Port::pick().map_err(StartError::NoPort)?);
        let preload = dir.join("no-collector.cjs");
        std::fs::write(&preload, NO_COLLECTOR).map_err(failed)?;
        let mut proc = spawn_logged(&node, &dir.join("log"), |command| {
            command.env("AZURITE_ACCOUNTS", format!("{ACCOUNT}:{account_key}")).env_remove("AZURITE_DB");
            command.current_dir(dir.path()).arg("--require").arg(&preload).arg(&program).args([
                "--inMemoryPersistence",
                "--disableTelemetry",
                "--silent",
            ]);
            command.args(["--blobHost", "127.0.0.1", "--blobPort", &port.number().to_string()]);
            // It would close a connection after five idle seconds. `azurite-blob` ignores this option, so the other services run too.
            command.args(["--blobKeepAliveTimeout", "120", "--queuePort", "0", "--tablePort", "0"]);
            if let Some([_, cert, key]) = tls {
                command.args(["--oauth", "basic", "--cert"]).arg(cert).arg("--key").arg(key);
            }
        })
        .map_err(failed)?;
        let signed = format!("{ACCOUNT}\nrwdlc\nb\nsco\n\n{DISTANT}\n\n\n{SIGNED_VERSION}\n");
        let admin = Admin {
            endpoint: format!("{}://{}/{ACCOUNT}", if tls.is_some() { "https" } else { "http" }, port.addr()),
            sas: sas(&node, account_key, &format!("sp=rwdlc&ss=b&srt=sco&se={DISTANT}"), &signed)
                .map_err(failed)?,
            ca: tls.map(|[ca, ..]| ca.to_owned()),
        };
        let pid = proc.pid();
        let ready = || {
            check_port(pid, port.number()).map_err(|error| io::Error::other(error.to_string()))?;
            admin.curl("PUT", &format!("/{CONTAINER}?restype=container"), &[], "")
        };
        poll_ready((START_WITHIN, LOOK_EVERY), || dir.read("log"), || proc.try_wait().ok()?, ready)?;
        Ok(AzuriteServer { proc, node, account_key, admin, _dir: dir, port })
    }

    /// Its address.
    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// The URL of the account's blob service.
    pub fn endpoint(&self) -> String {
        self.admin.endpoint.clone()
    }

    /// Its process.
    pub fn proc(&self) -> &Proc {
        &self.proc
    }

    /// Sends a request with all rights, and returns the response's body. `path` follows the endpoint.
    ///
    /// # Panics
    /// If it fails.
    pub fn request(&self, method: &str, path: &str, headers: &[&str], body: &str) -> String {
        self.admin
            .curl(method, path, headers, body)
            .unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    /// Overwrites a blob in [`CONTAINER`].
    pub fn put(&self, blob: &str, body: &str) {
        self.request("PUT", &format!("/{CONTAINER}/{blob}"), &["x-ms-blob-type: BlockBlob"], body);
    }

    /// A shared access signature for one container, with `permissions` such as `rwdl`.
    ///
    /// # Panics
    /// If Node.js fails.
    pub fn sas(&self, container: &str, permissions: &str) -> String {
        let signed = format!(
            "{permissions}\n\n{DISTANT}\n/blob/{ACCOUNT}/{container}\n\n\n\n{SIGNED_VERSION}\nc\n\n\n\n\n\n"
        );
        sas(&self.node, self.account_key, &format!("sp={permissions}&sr=c&se={DISTANT}"), &signed)
            .expect("a signature")
    }
}

/// The store URL of `prefix` in [`CONTAINER`], with the key, at a server or proxy without TLS.
pub fn url(addr: SocketAddr, prefix: &str) -> String {
    let key = utf8_percent_encode(KEY, NON_ALPHANUMERIC);
    format!("az://{ACCOUNT}:{key}@{CONTAINER}/{prefix}?endpoint=http://{addr}/{ACCOUNT}&skew=0")
}

#[derive(Debug)]
struct Admin {
    endpoint: String,
    sas: String,
    ca: Option<PathBuf>,
}

impl Admin {
    fn curl(&self, method: &str, path: &str, headers: &[&str], body: &str) -> io::Result<String> {
        let mut curl = Command::new("curl");
        curl.args(["-q", "-sS", "--fail-with-body", "--noproxy", "*", "--max-time", "60", "-X", method]);
        curl.args(headers.iter().flat_map(|header| ["-H", header]));
        if !body.is_empty() {
            curl.args(["-H", "Content-Type: application/octet-stream", "--data-raw", body]);
        }
        if let Some(ca) = &self.ca {
            curl.arg("--cacert").arg(ca);
        }
        let separator = if path.contains('?') { '&' } else { '?' };
        printed(curl.arg(format!("{}{path}{separator}{}", self.endpoint, self.sas)))
    }
}

/// `query` with the signature of `signed`. Node.js computes it, so that the testkit needs no cryptography.
fn sas(node: &Path, key: &str, query: &str, signed: &str) -> io::Result<String> {
    const SCRIPT: &str = "encodeURIComponent(require('crypto').createHmac('sha256', Buffer.from(process.argv[1], 'base64'))\
                          .update(process.argv[2]).digest('base64'))";
    let signature = printed(Command::new(node).args(["--print", SCRIPT, key, signed]))?;
    Ok(format!("sv={SIGNED_VERSION}&{query}&sig={}", signature.trim_end()))
}

fn printed(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    match output.status.success() {
        true => Ok(text),
        false => Err(io::Error::other(format!("{}{text}", String::from_utf8_lossy(&output.stderr)))),
    }
}

fn failed(source: io::Error) -> StartError {
    StartError::Program { program: "azurite".into(), source }
}
