//! Removing a mark and its values.

use std::time::Duration;

use leasehold_core::{Effect, Error, ErrorKind, Fenced, FencedStore, LeaseAdmin, LeaseClient};
use leasehold_postgres::{Fence, Mode, Namespace, PostgresBackend, rights_sql};
use sqlx::Connection as _;

use crate::support::*;

const LEFT: &str = "SELECT (SELECT count(*) FROM leasehold.fence), count(*) FROM leasehold.fence_values";

#[tokio::test]
async fn only_forgetting_needs_more_than_the_grants_of_earlier_releases() {
    let Fixture { server, watchdog, .. } = &Fixture::patient(Mode::Rows).await;
    server.sql(&format!("CREATE ROLE app LOGIN; {}", rights_sql(&Namespace::default(), "app")));
    server.sql("REVOKE DELETE ON leasehold.fence FROM app");
    let mut config = config(server.addr());
    be_patient(&mut config, Mode::Rows);
    config.user = "app".to_owned();
    let app = PostgresBackend::connect(config, watchdog.context()).await.expect("connect");
    let n = name("n");
    assert_eq!(app.advance(&n, token(5)).await.expect("allowed"), Fenced::Accepted);
    assert_eq!(app.purge(&n, token(6)).await.expect("allowed"), Fenced::Accepted);
    assert_eq!(app.put(&n, "key", b"value", token(7)).await.expect("allowed"), Fenced::Accepted);
    let error = app.forget_fenced(&n, token(7)).await.expect_err("no DELETE on the marks");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::PermissionDenied, Effect::None), "{error}");
    assert!(error.to_string().contains("DELETE on leasehold.fence"), "{error}");
    assert_eq!(server.sql(LEFT), "1|1");
    server.sql(&rights_sql(&Namespace::default(), "app"));
    assert!(app.forget_fenced(&n, token(7)).await.expect("allowed"));
    assert_eq!(server.sql(LEFT), "0|0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_was_waited_for_is_kept_or_forgotten_with_its_mark() {
    let fixture = Fixture::patient(Mode::Rows).await;
    let (backend, n, mut user) = (&fixture.backend, name("n"), fixture.user().await);
    for (written, left) in [(7, "0|0"), (8, "1|2")] {
        assert_eq!(backend.put(&n, "old", b"", token(7)).await.expect("answered"), Fenced::Accepted);
        let mut transaction = user.begin().await.expect("begun");
        Fence::default().put(&mut transaction, &n, "new", b"", token(written)).await.expect("accepted");
        let commit = async {
            until_blocked(&fixture.server, Duration::ZERO).await;
            transaction.commit().await.expect("committed");
        };
        let (is_forgotten, ()) = tokio::join!(backend.forget_fenced(&n, token(7)), commit);
        assert_eq!(
            (is_forgotten.expect("answered"), fixture.server.sql(LEFT).as_str()),
            (written == 7, left)
        );
    }
    fixture.server.sql("DELETE FROM leasehold.fence");
    assert!(!backend.forget_fenced(&n, token(8)).await.expect("answered"));
    assert_eq!(fixture.server.sql(LEFT), "0|2", "without a mark, nothing is removed");
}

#[tokio::test]
async fn the_printed_grants_allow_counting_taken_and_free_names() {
    let Fixture { server, watchdog, .. } = &Fixture::patient(Mode::Rows).await;
    server.sql(&format!("CREATE ROLE app LOGIN; {}", rights_sql(&Namespace::default(), "app")));
    for (mode, prefix) in [(Mode::Rows, "row"), (Mode::Advisory, "lock")] {
        let mut config = config(server.addr());
        be_patient(&mut config, mode);
        config.user = "app".to_owned();
        let app = PostgresBackend::connect(config, watchdog.context()).await.expect("connect");
        assert_eq!(app.count_names(5).await.expect("allowed"), Some(0), "{prefix}");
        let free = grant(&app, &format!("{prefix}-free"), TTL).await;
        release(&app, &free).await;
        grant(&app, &format!("{prefix}-taken"), TTL).await;
        assert_eq!(app.count_names(u64::MAX).await.expect("allowed"), Some(2), "{prefix}");
        assert_eq!(app.count_names(1).await.expect("allowed"), Some(1), "{prefix}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_stay_while_their_name_is_in_use_in_the_other_mode() -> Result<(), Error> {
    const MARKS: &str = "SELECT string_agg(name || highest, ' ' ORDER BY name) FROM leasehold.fence";
    let Fixture { server, watchdog, .. } = &Fixture::patient(Mode::Rows).await;
    server.sql(&format!("CREATE ROLE app LOGIN; {}", rights_sql(&Namespace::default(), "app")));
    let connect = async |mode| {
        let mut config = config(server.addr());
        be_patient(&mut config, mode);
        config.user = "app".to_owned();
        // Its note would be among the records that are counted.
        config.recovery_delay = false;
        PostgresBackend::connect(config, watchdog.context()).await.expect("connect")
    };
    for (used, collects) in [(Mode::Rows, Mode::Advisory), (Mode::Advisory, Mode::Rows)] {
        let backend = connect(used).await;
        let user = LeaseClient::new(backend.clone(), watchdog);
        let collector = LeaseClient::new(connect(collects).await, watchdog);
        let leases = [user.lock("doc").acquire().await?, user.lock("pool").limit(1).acquire().await?];
        // The list of a group of readers, the first write of a periodic job, and a value of the user's.
        for record in ["leasehold:readers/doc", "leasehold:once/doc", "doc"] {
            assert_eq!(backend.advance(&name(record), leases[0].token()).await?, Fenced::Accepted);
        }
        let marks = server.sql(MARKS);
        user.lock("a-idle").limit(1).run(async |_| ()).await?;
        user.lock("z-idle").limit(1).run(async |_| ()).await?;

        let removed = collector.collect_garbage().await?;
        assert_eq!((removed, server.sql(MARKS)), (2, marks), "in use in {used:?}");
        let forgotten = collector.forget_values(&name("doc")).await;
        assert!(matches!(forgotten, Err(Error::Held { .. })), "{forgotten:?}");
        let changed = collector.lock("pool").limit(2).try_acquire().await;
        assert!(matches!(changed, Err(Error::LimitMismatch { in_use: 1, .. })), "{changed:?}");

        for lease in leases {
            lease.complete().await?;
        }
        assert_eq!(collector.collect_garbage().await?, 3);
        assert!(collector.forget_values(&name("doc")).await?);
        assert_eq!(server.sql(LEFT), "0|0");
    }
    Ok(())
}
