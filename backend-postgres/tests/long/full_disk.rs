//! Leases in a table whose disk is really full.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use leasehold_core::{Attempt, Effect, ErrorKind, LeaseBackend, Released, RenewAnswer, Renewal};
use leasehold_postgres::Mode;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::{Proc, eventually, needs};

use crate::support::*;

/// Enough to fill several pages of the table.
const HELD: usize = 300;

/// A file system of 1 MiB for the server's user, and its path. It is mounted in the namespace of the returned process,
/// and so vanishes with it.
fn small_disk(server: &PostgresServer) -> (Proc, PathBuf) {
    let owner = server.socket_dir().metadata().expect("it exists");
    let (uid, gid, at) = (owner.uid(), owner.gid(), server.socket_dir().join("small"));
    let script = format!(
        "mkdir \"$0\" && mount -t tmpfs -o size=1m,mode=700,uid={uid} tmpfs \"$0\" && cd \"$0\" &&
         exec setpriv --reuid {uid} --regid {gid} --clear-groups --pdeathsig KILL sh -c ': > ready; exec sleep 600'"
    );
    let keeper = Proc::spawn_tied("unshare", |command| {
        command.args(["--mount", "sh", "-c", &script]).arg(&at);
    })
    .expect("unshare (util-linux) is installed");
    let path = PathBuf::from(format!("/proc/{}/cwd", keeper.pid()));
    eventually(SOON, "it is mounted", || path.join("ready").exists().then_some(()));
    (keeper, path)
}

/// A batch needs room for a second version of each row, and the table cannot grow. All leases are renewed nevertheless.
#[tokio::test]
async fn a_full_disk_costs_no_held_lease() {
    needs!(Root);
    let Fixture { backend, server, .. } = &Fixture::patient(Mode::Rows).await;
    let (_keeper, disk) = small_disk(server);
    server.sql(&format!("CREATE TABLESPACE small LOCATION '{}'", disk.display()));
    server.sql(
        "ALTER TABLE leasehold.leases SET TABLESPACE small;
         ALTER INDEX leasehold.leases_pkey SET TABLESPACE small",
    );
    let ttl = TTL * 10;
    let mut held = Vec::new();
    for n in 0..HELD {
        held.push(grant(backend, &format!("n{n}"), ttl).await);
    }
    let mut filler = File::create(disk.join("filler")).expect("created");
    std::io::copy(&mut std::io::repeat(1), &mut filler).expect_err("the disk fills up");
    let error = loop {
        match try_attempt(backend, &request(&format!("n{}", held.len()), ttl)).await {
            Ok(Attempt::Granted(grant)) if held.len() < 2 * HELD => held.push(grant),
            answer => break answer.expect_err("the last page fills up"),
        }
    };
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None), "{error}");
    assert!(error.message().contains("disk is full"), "{error}");

    for round in 0..5 {
        let batch: Vec<_> = held.iter().map(|grant| Renewal::new(grant.claim(), ttl, now())).collect();
        let before = backend.counters().statements;
        let answers = backend.renew(&batch).await;
        let statements = backend.counters().statements - before;
        println!("round {round}: {statements} statements for {} leases", batch.len());
        assert_eq!(answers.len(), batch.len());
        for answer in answers {
            assert!(matches!(answer, Ok(RenewAnswer::Renewed { .. })), "round {round}: {answer:?}");
        }
        assert!(statements > 1, "the danger is a batch that does not fit");
        assert!(statements < HELD as u64 / 4, "far fewer statements than leases: {statements}");
    }

    // Answers keep their order when a batch is split.
    assert!(matches!(release(backend, &held[5]).await, Released::Released));
    let batch: Vec<_> = held.iter().map(|grant| Renewal::new(grant.claim(), ttl, now())).collect();
    for (n, answer) in backend.renew(&batch).await.into_iter().enumerate() {
        assert_eq!(matches!(answer.expect("answered"), RenewAnswer::Lost(_)), n == 5, "lease {n}");
    }
}
