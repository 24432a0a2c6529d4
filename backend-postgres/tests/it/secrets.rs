//! A hostile server is sent the password in clear text, and says it again wherever it can: no error shows it.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::{BackendError, Watchdog};
use leasehold_postgres::{Host, Pooler, PostgresBackend, PostgresConfig, Secret, SslMode};
use leasehold_testkit::postgres::PostgresOptions;

use crate::support::*;

const PASSWORD: &str = "s3ntinel-p\u{e4}ss word";

/// Of logins, rights, missing tables, overload, and none at all.
const CODES: [&str; 11] =
    ["28P01", "28000", "3D000", "42704", "08P01", "42501", "42P01", "53300", "57P03", "XX000", PASSWORD];

/// When it says it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum At {
    Login,
    FirstStatement,
}

/// One message of the protocol: its kind, its length, its body.
fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len() + 4).expect("short");
    [&[kind][..], &length.to_be_bytes(), body].concat()
}

/// The body of the next message; none when the client has gone.
fn read(stream: &mut TcpStream, has_kind: bool) -> Option<Vec<u8>> {
    let mut head = [0; 5];
    let head = &mut head[usize::from(!has_kind)..];
    stream.read_exact(head).ok()?;
    let length = u32::from_be_bytes(head[usize::from(has_kind)..].try_into().expect("four bytes"));
    let mut body = vec![0; length as usize - 4];
    stream.read_exact(&mut body).ok()?;
    Some(body)
}

/// An error with the password in every field that is text.
fn echo(severity: &str, code: &str, password: &str) -> Vec<u8> {
    let mut body = Vec::new();
    for (field, text) in [('S', severity), ('V', severity), ('C', code)] {
        body.extend([&[field as u8][..], text.as_bytes(), &[0]].concat());
    }
    for field in "MDHPWstcdnFLR".chars() {
        let text = if "PL".contains(field) { "1" } else { password };
        body.extend([&[field as u8][..], text.as_bytes(), &[0]].concat());
    }
    body.push(0);
    message(b'E', &body)
}

/// Serves one client; returns whether it said the password.
fn serve(mut stream: TcpStream, at: At, code: &str) -> bool {
    let told = (|| {
        read(&mut stream, false)?;
        stream.write_all(&message(b'R', &3_u32.to_be_bytes())).ok()?;
        let password = read(&mut stream, true)?;
        let password = String::from_utf8(password[..password.len() - 1].to_vec()).expect("UTF-8");
        assert_eq!(password, PASSWORD, "the danger was there");
        if at == At::Login {
            stream.write_all(&echo("FATAL", code, &password)).ok()?;
            return Some(());
        }
        stream.write_all(&[message(b'R', &0_u32.to_be_bytes()), message(b'Z', b"I")].concat()).ok()?;
        read(&mut stream, true)?;
        stream.write_all(&[echo("ERROR", code, &password), message(b'Z', b"I")].concat()).ok()?;
        // Until the client goes.
        while read(&mut stream, true).is_some() {}
        Some(())
    })();
    told.is_some()
}

fn shows(error: &BackendError) -> bool {
    let mut text = format!("{error} {error:?} {}", error.message());
    let mut source = std::error::Error::source(error);
    while let Some(error) = source {
        text += &format!(" {error} {error:?}");
        source = error.source();
    }
    // Its beginning gives enough away.
    text.contains("s3ntinel")
}

#[tokio::test(flavor = "multi_thread")]
async fn no_error_repeats_the_password() {
    let watchdog = Watchdog::start().expect("a watchdog");
    for at in [At::Login, At::FirstStatement] {
        for code in CODES {
            for pooler in [Pooler::None, Pooler::Transaction] {
                let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
                let port = listener.local_addr().expect("bound").port();
                let (tell, told) = std::sync::mpsc::channel();
                // A client opens two connections side by side.
                std::thread::spawn(move || {
                    for stream in listener.incoming().flatten().take(2) {
                        let tell = tell.clone();
                        std::thread::spawn(move || tell.send(serve(stream, at, code)));
                    }
                });
                let host = Host::Tcp { host: "127.0.0.1".to_owned(), port };
                let mut config = PostgresConfig::new(host, "d", "u");
                (config.password, config.ssl_mode) = (Some(Secret::new(PASSWORD)), Some(SslMode::Disable));
                config.pooler = pooler;
                let error =
                    PostgresBackend::connect(config, watchdog.context()).await.expect_err("it is hostile");
                assert!(!shows(&error), "{at:?}, {code}: {error} {error:?}");
                let said = std::iter::from_fn(|| told.recv_timeout(SOON).ok()).any(|said| said);
                assert!(said, "{at:?}, {code}: it never said it");
            }
        }
    }
}

/// Every call of a backend that was connected to an honest server, and meets the hostile one when it connects again.
#[tokio::test(flavor = "multi_thread")]
async fn no_error_of_any_call_repeats_the_password() {
    let fixture = Fixture::with(PostgresOptions::new(), |config| {
        (config.password, config.ssl_mode) = (Some(Secret::new(PASSWORD)), Some(SslMode::Disable));
        config.op_timeout = Duration::from_millis(300);
    })
    .await;
    let claim = request("n", TTL).claim();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    fixture.proxy.retarget(listener.local_addr().expect("bound"));
    let told = Arc::new(AtomicUsize::new(0));
    std::thread::spawn({
        let told = Arc::clone(&told);
        move || {
            // Each in turn, and both places with each.
            for (n, stream) in listener.incoming().enumerate() {
                let Ok(stream) = stream else { return };
                let told = Arc::clone(&told);
                std::thread::spawn(move || {
                    let at = if n % 2 == 0 { At::Login } else { At::FirstStatement };
                    let said = serve(stream, at, CODES[n / 2 % CODES.len()]);
                    told.fetch_add(usize::from(said), Ordering::Relaxed);
                });
            }
        }
    });
    fixture.proxy.reset();
    // Side by side: between two tries to connect lies a pause of up to a second, in which most calls give up.
    let rounds = (0..CODES.len()).map(|_| errors_of_every_call(&fixture.backend, &claim));
    let rounds = futures_util::future::join_all(rounds).await;
    for error in rounds.iter().flatten() {
        assert!(!shows(error), "{error} {error:?}");
    }
    let (errors, told) = (rounds.iter().flatten().count(), told.load(Ordering::Relaxed));
    println!("{errors} errors, after the password was said {told} times");
    assert!(
        errors > 100 && told >= CODES.len() / 2,
        "{errors} errors, and the password was said {told} times"
    );
}
