//! The PostgreSQL servers of the testkit are what they say.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use leasehold_testkit::postgres::{PostgresOptions, PostgresServer, StartError};
use leasehold_testkit::{Process, listens};

#[test]
fn a_server_is_ours_and_keeps_its_data_over_a_kill() {
    let server = PostgresServer::plain().expect("apt-get install postgresql");
    let pid = server.pid().expect("it runs");
    assert!(listens(pid, server.port()));
    server.sql("CREATE TABLE kept (n int); INSERT INTO kept VALUES (7)");
    server.restart().expect("it starts again");
    assert_ne!(server.pid(), Some(pid));
    assert_eq!(server.sql("SELECT n FROM kept"), "7");
    assert!(server.try_sql("SELECT nonsense").is_err());
    server.stop();
    assert_eq!(server.pid(), None);
    assert!(TcpStream::connect(server.addr()).is_err());
}

#[test]
fn a_frozen_server_answers_nobody_and_goes_on() {
    let server = PostgresServer::plain().expect("apt-get install postgresql");
    server.freeze();
    let mut stream = TcpStream::connect(server.addr()).expect("the kernel accepts for it");
    stream.set_read_timeout(Some(Duration::from_millis(300))).expect("a timeout");
    // A request for TLS, which every server answers with one byte.
    stream.write_all(&[0, 0, 0, 8, 4, 210, 22, 47]).expect("sent");
    let mut answer = [0];
    assert!(std::io::Read::read(&mut stream, &mut answer).is_err(), "it answered while it was frozen");
    server.thaw();
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    assert_eq!(std::io::Read::read(&mut stream, &mut answer).expect("it goes on"), 1);
    assert_eq!(&answer, b"N");
}

#[test]
fn a_dropped_server_leaves_nobody() {
    let server = PostgresServer::plain().expect("apt-get install postgresql");
    let children = leasehold_testkit::children_of(server.pid().expect("it runs"));
    assert!(!children.is_empty());
    drop(server);
    for child in children {
        let gone = || {
            Process::open_same(&child).is_err()
                || leasehold_testkit::stat_of(child.pid).is_none_or(|stat| stat.state == 'Z')
        };
        leasehold_testkit::eventually(Duration::from_secs(10), "children end", || gone().then_some(()));
    }
}

#[test]
fn what_it_refuses_is_told_with_its_own_words() {
    let error = PostgresOptions::new().set("shared_buffers", "nonsense").start().expect_err("refused");
    assert!(matches!(&error, StartError::Ended { log, .. } if log.contains("shared_buffers")), "{error}");
}

#[test]
fn sessions_are_ended_by_what_they_are() {
    let server = PostgresServer::plain().expect("apt-get install postgresql");
    assert_eq!(server.terminate("application_name = 'nobody'"), 0);
}

#[test]
fn a_standby_follows_and_takes_over() {
    let primary = PostgresServer::plain().expect("apt-get install postgresql");
    primary.sql("CREATE TABLE kept (n int); INSERT INTO kept VALUES (7)");
    let standby = PostgresOptions::new().standby_of(&primary).start().expect("a standby");
    primary.sql("INSERT INTO kept VALUES (8)");
    leasehold_testkit::eventually(Duration::from_secs(30), "it follows", || {
        (standby.sql("SELECT count(*) FROM kept") == "2").then_some(())
    });
    assert!(standby.try_sql("INSERT INTO kept VALUES (9)").is_err(), "a standby takes no writes");
    primary.kill();
    standby.promote();
    standby.sql("INSERT INTO kept VALUES (9)");
}
