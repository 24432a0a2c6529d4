//! Tests of the Windows-specific code, through the public API.

#![cfg(all(test, windows))]

use std::fs;
use std::time::Duration;

use leasehold::history::{self, History};
use leasehold::{FencedFile, FencedFileError, LeaseName, Stale, StoreUrl, Token};

fn name() -> LeaseName {
    "job".parse().expect("a name")
}

fn token(number: u64) -> Token {
    Token::new(number).expect("a token")
}

async fn refusal(url: &str) -> String {
    leasehold::client(url).await.expect_err(url).to_string()
}

#[test]
fn a_url_names_a_drive() {
    for (url, path) in [
        ("sqlite:///C:/data/x.db", "C:/data/x.db"),
        ("sqlite:C:/data/x.db", "C:/data/x.db"),
        ("sqlite:///data/x.db", "/data/x.db"),
    ] {
        let parsed: StoreUrl = url.parse().expect(url);
        assert_eq!(parsed.file_path().expect(url).to_str(), Some(path));
    }
}

#[tokio::test]
async fn unsupported_connections_are_refused_with_the_reason() {
    // A refusal comes before any connection, so this listener never has to answer.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("bound");
    for (url, reason) in [
        ("redis+unix:///absent/redis.sock".to_owned(), "Unix sockets are not supported on Windows"),
        ("postgres://app@%2Fabsent/db".to_owned(), "Unix sockets are not supported on Windows"),
        (
            format!("postgres://app@{addr}/db?sslmode=verify-full&tls_server_name=db"),
            "not supported for PostgreSQL on Windows",
        ),
        (format!("zks://{addr}/leases"), "supported only on Linux"),
    ] {
        let message = refusal(&url).await;
        assert!(message.contains(reason), "{url}: {message}");
    }
}

#[tokio::test]
async fn a_sqlite_file_is_created_excludes_a_second_client_and_may_have_one_name_only() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("new").join("leases.db");
    let url = format!("sqlite:///{}", path.display()).replace('\\', "/");
    let first = leasehold::client(&url).await.expect("created");
    let second = leasehold::client(&url).await.expect("opened");
    let lease = first.lock("job").acquire().await.expect("free");
    assert!(second.lock("job").wait(Duration::ZERO).acquire().await.is_err());
    lease.release().await.expect("released");
    second.lock("job").acquire().await.expect("free again").release().await.expect("released");

    fs::hard_link(&path, directory.path().join("alias.db")).expect("a link");
    let message = refusal(&url).await;
    assert!(message.contains("hard links"), "{message}");
}

#[test]
fn a_fenced_file_is_replaced_and_refuses_a_stale_token() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("report");
    let file = FencedFile::new(&path);
    file.replace(&name(), token(7), &b"seven"[..]).expect("the first");
    file.replace(&name(), token(9), &b"nine"[..]).expect("a later one");
    let stale = file.replace(&name(), token(8), &b"eight"[..]);
    assert!(matches!(stale, Err(FencedFileError::Stale(_))), "{stale:?}");
    assert_eq!(fs::read(&path).expect("the file"), b"nine");
}

#[test]
fn a_full_audit_log_is_rotated() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("audit");
    let log = History::open(&path).expect("created");
    let stale = Stale { presented: token(1), highest: token(2) };
    log.refused(&name(), &stale, "before");
    fs::File::options().write(true).open(&path).and_then(|f| f.set_len(History::BYTES_MAX)).expect("filled");
    log.refused(&name(), &stale, "after");
    assert_eq!(log.missed(), 0);
    assert!(path.with_extension("1").exists());
    assert_eq!(history::read(&path).expect("both files").0.len(), 2);
}
