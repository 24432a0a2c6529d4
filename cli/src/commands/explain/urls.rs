//! `leasehold explain urls`: the parameters of each store's URLs.
//!
//! Which exist is what the backends read; a test asks that each of them is explained here, and nothing else.

use leasehold::{Demand, Token, stores};

/// A parameter: its name, its values, its default, and what it is for.
struct Param {
    /// The store that reads it in a way of its own; empty for what is the same everywhere.
    store: &'static str,
    name: &'static str,
    values: &'static str,
    default: &'static str,
    purpose: &'static str,
}

const fn param(
    store: &'static str,
    name: &'static str,
    values: &'static str,
    default: &'static str,
    purpose: &'static str,
) -> Param {
    Param { store, name, values, default, purpose }
}

const TIME: &str = "`5s`, `250ms`, or milliseconds";
const FLAG: &str = "`0`, `1`";
const FILE: &str = "a PEM file";
const SKEW: &str =
    "how far apart the servers' clocks may be; if they differ by more, a lease can expire early";
const POOL_AND_RENEWALS: &str = "size of the connection pool; renewals have as many again";
const ONE_REQUEST: &str = "timeout of one request";

const PARAMS: &[Param] = &[
    param("", "connect_timeout", TIME, "`2s`", "timeout of one connection attempt"),
    param("", "op_timeout", TIME, "`2s`", "timeout of one request"),
    param(
        "",
        "password_file",
        "a file",
        "",
        "file whose first line is the password; keeps it out of the URL",
    ),
    param("", "tls_ca", FILE, "the system's", "CA certificates that verify the server"),
    param("", "tls_cert", FILE, "", "this client's certificate"),
    param("", "tls_key", FILE, "", "its key"),
    param("", "tls_server_name", "a name", "the host", "the name expected in the server's certificate"),
    param(
        "",
        "tls_insecure",
        FLAG,
        "`0`",
        "trusts any certificate: an attacker on the network can read and change all traffic",
    ),
    param("", "namespace", "1 to 64 bytes", "`default`", "leases in different namespaces are independent"),
    param("", "schema", "`auto`, `refuse`", "`auto`", "whether missing tables are created, or are an error"),
    param("SQLite", "busy_timeout", TIME, "`4s`", "how long a request waits for other writers"),
    param(
        "SQLite",
        "allow_network_fs",
        FLAG,
        "`0`",
        "opens a file whose locks may not work; no guarantee holds",
    ),
    param(
        "SQLite",
        "synchronous",
        "`full`",
        "`full`",
        "the only supported value: a grant is on disk before it is acknowledged",
    ),
    param(
        "Redis",
        "protocol",
        "`resp2`, `resp3`",
        "automatic",
        "protocol version; by default, renewals and waiters share one RESP3 connection",
    ),
    param(
        "Redis",
        "allow_eviction",
        FLAG,
        "`0`",
        "accepts a server that may evict leases when its memory is full",
    ),
    param(
        "Redis",
        "wait_replicas",
        "a number",
        "`0`",
        "how many replicas must confirm a grant or renewal before it is acknowledged",
    ),
    param("Redis", "db", "a number", "`0`", "the database, where the path does not name it"),
    param("Redis", "sentinel_user", "a name", "their default user", "the user of the Sentinels"),
    param("Redis", "sentinel_password", "a password", "the server's login", "the password of the Sentinels"),
    param(
        "Redis",
        "sentinel_password_file",
        "a file",
        "",
        "file whose first line is the password of the Sentinels",
    ),
    param(
        "PostgreSQL",
        "namespace",
        "1 to 48 of `a` to `z`, `0` to `9`, `_`",
        "`leasehold`",
        "the schema of the tables; leases in different schemas are independent",
    ),
    param(
        "PostgreSQL",
        "mode",
        "`rows`, `advisory`",
        "`rows`",
        "how a lease is stored: as a row, or as a session lock plus a row",
    ),
    param(
        "PostgreSQL",
        "pooler",
        "`none`, `session`, `transaction`",
        "`none`",
        "the mode of the connection pooler; in row mode, an undeclared pooler is treated as `transaction`",
    ),
    param(
        "PostgreSQL",
        "connections",
        "1 to 1000",
        "`8`; `64`",
        "size of the connection pool; with `mode=advisory`, the maximum number of leases held at once",
    ),
    param(
        "PostgreSQL",
        "connect_timeout",
        "`5s`, `250ms`, or seconds",
        "`4s`",
        "timeout of one connection attempt",
    ),
    param(
        "PostgreSQL",
        "target_session_attrs",
        "`read-write`, `primary`",
        "`read-write`",
        "the only supported value: among several hosts, the primary is used",
    ),
    param(
        "PostgreSQL",
        "sslmode",
        "`disable`, `prefer`, `require`, `verify-ca`, `verify-full`",
        "`verify-full`; `prefer` on this machine",
        "whether the connection is encrypted, and what is verified",
    ),
    param("PostgreSQL", "sslrootcert", FILE, "", "alias of `tls_ca`"),
    param("PostgreSQL", "sslcert", FILE, "", "alias of `tls_cert`"),
    param("PostgreSQL", "sslkey", FILE, "", "alias of `tls_key`"),
    param(
        "MySQL",
        "namespace",
        "1 to 48 of `a` to `z`, `0` to `9`, `_`",
        "`leasehold`",
        "the table is `NAMESPACE_records`; leases in different tables are independent",
    ),
    param("MySQL", "socket", "a path", "", "a Unix socket to use instead of the host"),
    param(
        "MySQL",
        "connections",
        "1 to 1000",
        "`10`",
        "size of the connection pool for calls; renewals can use as many again",
    ),
    param(
        "MySQL",
        "connect_timeout",
        "`5s`, `250ms`, seconds below 100, or milliseconds",
        "`2s`",
        "timeout of one connection attempt",
    ),
    param(
        "MySQL",
        "sslmode",
        "`disable`, `prefer`, `require`, `verify-full`",
        "`verify-full`; `prefer` on this machine",
        "whether the connection is encrypted, and whether the server is verified",
    ),
    param("MySQL", "tls_ca", FILE, "", "CA certificates that verify the server, besides the system's"),
    param("MySQL", "op_timeout", TIME, "`2s`", ONE_REQUEST),
    param(
        "ZooKeeper",
        "max_client_cnxns",
        "a number",
        "`60`",
        "the servers' `maxClientCnxns`; `0` for no limit",
    ),
    param("ZooKeeper", "tick", TIME, "`2s`", "the servers' `tickTime`"),
    param(
        "Kubernetes",
        "kubeconfig",
        "a file",
        "`KUBECONFIG`, `~/.kube/config`, or the pod's account",
        "the server and the credentials",
    ),
    param("Kubernetes", "context", "a name", "the current one", "the kubeconfig's context"),
    param("Kubernetes", "queue", FLAG, "`0`", "serves waiters in order; each then writes every two seconds"),
    param("Kubernetes", "skew", TIME, "`1s`", SKEW),
    param("Kubernetes", "connections", "1 to 1000", "`4`", POOL_AND_RENEWALS),
    param("Kubernetes", "op_timeout", TIME, "`5s`", ONE_REQUEST),
    param(
        "S3",
        "endpoint",
        "`https://HOST:PORT`, `http://HOST:PORT`",
        "`AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, or AWS",
        "the server",
    ),
    param(
        "S3",
        "region",
        "a name",
        "`AWS_REGION`, `AWS_DEFAULT_REGION`, or `us-east-1`",
        "the bucket's region",
    ),
    param("S3", "credentials", "`instance`, `container`, `web-identity`", "", "uses a role instead of keys"),
    param("S3", "skew", TIME, "`1s`", SKEW),
    param("S3", "poll_interval", TIME, "`500ms`", "the longest pause between two reads of a waiter"),
    param("S3", "connections", "1 to 1000", "`8`", POOL_AND_RENEWALS),
    param("S3", "op_timeout", TIME, "`5s`", ONE_REQUEST),
    param(
        "S3",
        "password_file",
        "a file",
        "",
        "file whose first line is the secret key; keeps it out of the URL",
    ),
    param("S3", "tls_ca", FILE, "`AWS_CA_BUNDLE`, or the system's", "CA certificates that verify the server"),
    param(
        "S3",
        "sse",
        "`AES256`, `aws:kms`, `aws:kms:dsse`",
        "the bucket's",
        "the encryption that writes ask for",
    ),
    param("S3", "sse_kms_key", "an ID or ARN", "", "the KMS key for `sse`"),
    param("S3", "checksum", FLAG, "`0`", "adds a SHA-256 checksum header to writes"),
];

/// What is known of a parameter of a store: in its own way, or as everywhere.
fn explained(title: &str, name: &str) -> Option<&'static Param> {
    let of = |store: &str| PARAMS.iter().find(|param| param.store == store && param.name == name);
    of(title).or_else(|| of(""))
}

const HEADER: &str = "| parameter | values | default | description |\n|---|---|---|---|\n";

/// The URLs that combine stores.
const COMPOSITE: &str = "\
### Quorum

`quorum:`, or a store's scheme with `+quorum`, such as `redis+quorum:`, which also takes that store's parameters

| parameter | values | default | description |
|---|---|---|---|
| `node` | a percent-encoded URL |  | one node of a `quorum:` URL; repeat it for each node |
| `max_ttl` | `5s`, `250ms`, or milliseconds | `10m` | the longest TTL of any lease, and the length of a node's quarantine |
| `quorum_id` | the ID that `leasehold init` prints |  | pins the quorum's identity, so that the URL never creates a quorum |

### Migration

`migrate:`

| parameter | values | default | description |
|---|---|---|---|
| `id` | the ID that `leasehold migrate prepare` prints |  | identifies the prepared migration |
| `from` | a URL |  | the source store |
| `to` | a URL |  | the target store |
";

pub(super) fn markdown() -> String {
    let demands: Vec<String> = Demand::ALL.iter().map(|demand| format!("`{demand}`")).collect();
    let mut page = format!(
        "### Every store\n\n{HEADER}\
         | `demand` | {}; comma-separated |  | rejects the store if it lacks one of these properties |\n\
         | `min_epoch` | 0 to {} | `0` | no token is granted in an earlier epoch, even if the store loses its data |\n\n",
        demands.join(", "),
        Token::EPOCH_MAX
    );
    for store in stores() {
        let schemes: Vec<String> = store.schemes.iter().map(|scheme| format!("`{scheme}:`")).collect();
        page.push_str(&format!("### {}\n\n{}\n", store.title, schemes.join(", ")));
        if !store.params.is_empty() {
            page.push_str(&format!("\n{HEADER}"));
        }
        for name in store.params {
            let Some(Param { values, default, purpose, .. }) = explained(store.title, name) else { continue };
            page.push_str(&format!("| `{name}` | {values} | {default} | {purpose} |\n"));
        }
        page.push('\n');
    }
    page + COMPOSITE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_parameter_that_a_store_reads_is_explained() {
        for store in stores() {
            for name in store.params {
                assert!(explained(store.title, name).is_some(), "{}: {name}: explain it above", store.title);
            }
        }
    }

    #[tokio::test]
    async fn the_parameters_of_no_single_store_are_explained() {
        let (page, watchdog) = (markdown(), leasehold::Watchdog::start().expect("threads"));
        let has_row = |name: &str| page.contains(&format!("\n| `{name}` |"));
        for url in ["quorum:?unknown=1", "migrate:?unknown=1"] {
            let error = leasehold::connect(url, &watchdog).await.expect_err(url);
            let leasehold::ConnectError::UnknownParameter { known, .. } = error else { panic!("{error}") };
            assert!(!known.is_empty() && known.iter().all(|name| has_row(name)), "{known:?}");
        }
        assert!(has_row("demand") && has_row("min_epoch"));
        let minutes = leasehold::QuorumBackend::MAX_TTL.as_secs() / 60;
        assert!(page.contains(&format!("| `max_ttl` | {TIME} | `{minutes}m` |")));
    }

    /// With the default stores in the build.
    #[cfg(all(
        feature = "sqlite",
        feature = "redis",
        feature = "postgres",
        feature = "mysql",
        feature = "zk"
    ))]
    #[test]
    fn nothing_is_explained_that_no_store_reads() {
        let left_out = [("Kubernetes", !cfg!(feature = "kubernetes")), ("S3", !cfg!(feature = "s3"))];
        for Param { store, name, .. } in
            PARAMS.iter().filter(|param| !left_out.contains(&(param.store, true)))
        {
            let is_read = stores()
                .iter()
                .any(|facts| (store.is_empty() || *store == facts.title) && facts.params.contains(name));
            assert!(is_read, "{store} {name}");
        }
    }
}
