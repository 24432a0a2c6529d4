//! Rows as released versions wrote them: they are read for ever, and a newer format is refused (`docs/operations/upgrading.md`).

use leasehold_core::{ErrorKind, LeaseBackend, Token};
use leasehold_postgres::PostgresBackend;

use crate::support::*;

/// Version 1 of the tables, with a lease that is held, a mark and a value.
const VERSION_1: &str = include_str!("../golden/version1.sql");

#[tokio::test]
async fn rows_are_read_as_ever_and_a_newer_format_is_refused() {
    let fixture = Fixture::new().await;
    let mut user = fixture.user().await;
    run(&mut user, VERSION_1).await;
    let token = Token::from_parts(3, 1_790_000_000_654_321).expect("legal");
    let seen = fixture.backend.inspect(&name("held/before")).await.expect("answered");
    let holder = seen.holder().expect("a holder");
    assert_eq!((holder.token, holder.info.label()), (token, "web-1"));
    let fenced = fixture.backend.facets().fenced.expect("fenced values");
    let value = fenced.get(&name("held/before"), "step").await.expect("answered").expect("a value");
    assert_eq!((value.value, value.token), (b"done".to_vec(), token));
    assert!(grant(&fixture.backend, "other", TTL).await.token > token, "the floor of the old tables counts");

    run(&mut user, "UPDATE leasehold.leases SET format = 2 WHERE name = 'held/before'").await;
    let refused = fixture.backend.inspect(&name("held/before")).await.expect_err("a newer row");
    assert_eq!(refused.kind(), ErrorKind::Corrupt, "{refused}");
    run(&mut user, "UPDATE leasehold.meta SET value = 2 WHERE key = 'schema'").await;
    let refused = PostgresBackend::connect(config(fixture.server.addr()), fixture.watchdog.context()).await;
    let refused = refused.expect_err("newer tables");
    assert_eq!(refused.kind(), ErrorKind::ConfigInvalid, "{refused}");
}
