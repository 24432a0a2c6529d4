//! The tables that each release created: a client upgrades them if it may, and otherwise names `leasehold init`.

use futures_util::future::join_all;
use leasehold_core::{
    AuditLog, BackendContext, BackendError, ErrorKind, FencedStore, LeaseBackend, OwnerId, RenewAnswer,
    Token, Watchdog,
};
use leasehold_postgres::{Mode, Namespace, Pooler, PostgresBackend, PostgresConfig, SchemaMode, schema_sql};
use leasehold_testkit::postgres::PostgresServer;

use crate::support::*;

/// Each layout is the one before it, and this script.
const LAYOUTS: [&str; 2] =
    [include_str!("../golden/tables-0.1.1.sql"), include_str!("../golden/tables-0.1.2.sql")];
const COLUMNS: &str = "SELECT table_name, column_name, udt_name, is_nullable, column_default, collation_name
                         FROM information_schema.columns WHERE table_schema = 'leasehold' ORDER BY 1, 2";

/// Replaces the schema with the layout at `index`, which holds a lease, a mark, a value and an audit record.
fn install(server: &PostgresServer, index: usize) {
    server.sql("DROP SCHEMA IF EXISTS leasehold CASCADE; DROP ROLE IF EXISTS app; CREATE ROLE app LOGIN");
    server.sql(&LAYOUTS[..=index].concat());
    server.sql(include_str!("../golden/version1.sql"));
    server.sql("INSERT INTO leasehold.history (name, record) VALUES ('held/before', '{}')");
}

async fn connect(
    server: &PostgresServer,
    context: BackendContext,
    change: impl FnOnce(&mut PostgresConfig),
) -> Result<PostgresBackend, BackendError> {
    let mut config = config(server.addr());
    be_patient(&mut config, Mode::Rows);
    change(&mut config);
    PostgresBackend::connect(config, context).await
}

async fn assert_whole(backend: &PostgresBackend) {
    let (held, token) = (name("held/before"), Token::from_parts(3, 1_790_000_000_654_321).expect("legal"));
    let holder = refusal(backend, held.as_str(), TTL).await.holder.expect("a holder");
    assert_eq!((holder.token, holder.info.label()), (token, "web-1"));
    let value = backend.get(&held, "step").await.expect("answered").expect("a value");
    assert_eq!((value.value, value.token), (b"done".to_vec(), token));
    assert_eq!(backend.records("").await.expect("answered"), ["{}"]);

    let _waiter = backend.waiter(&request(held.as_str(), TTL)).await.expect("queued");
    assert_eq!(backend.inspect(&held).await.expect("answered").waiting, Some(1));
    let mut old = grant(backend, "other", TTL).await;
    assert!(old.token > token, "the floor counts");
    (old.name, old.owner) = (held, OwnerId::from_bytes(std::array::from_fn(|at| at as u8)));
    assert!(matches!(renew(backend, &old).await, RenewAnswer::Renewed { .. }), "its owner keeps the lease");
}

#[tokio::test(flavor = "multi_thread")]
async fn many_clients_at_once_open_every_layout_with_its_data() {
    let Fixture { server, watchdog, .. } = &Fixture::patient(Mode::Rows).await;
    let current = server.sql(COLUMNS);
    let kinds =
        [(Mode::Rows, Pooler::None), (Mode::Advisory, Pooler::None), (Mode::Rows, Pooler::Transaction)];
    for index in 0..LAYOUTS.len() {
        install(server, index);
        assert_eq!(server.sql(COLUMNS) == current, index > 0);
        let clients = kinds.into_iter().cycle().take(12).map(|kind| {
            connect(server, watchdog.context(), move |config| (config.mode, config.pooler) = kind)
        });
        let clients: Vec<_> = join_all(clients).await.into_iter().map(|it| it.expect("connected")).collect();
        assert_eq!(server.sql(COLUMNS), current);
        assert_whole(&clients[0]).await;
        join_all(clients.iter().map(PostgresBackend::close)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_may_not_upgrade_names_init_and_changes_nothing() {
    let (server, watchdog) =
        (PostgresServer::plain().expect("a server"), Watchdog::start().expect("threads"));
    install(&server, 0);
    let before = server.sql(COLUMNS);
    let clients = [
        ("app", SchemaMode::Auto, ErrorKind::PermissionDenied),
        ("postgres", SchemaMode::Refuse, ErrorKind::ConfigInvalid),
    ];
    let open = async |context, user: &str, schema| {
        connect(&server, context, |config| (config.user, config.schema) = (user.to_owned(), schema)).await
    };
    for (user, schema, kind) in clients {
        for context in [watchdog.context(), watchdog.context().for_reading()] {
            let error = open(context, user, schema).await.expect_err("old tables");
            assert!(
                error.kind() == kind && error.message().contains("`leasehold init` as their owner"),
                "{error}"
            );
        }
    }
    assert_eq!(server.sql(COLUMNS), before);

    server.sql(&schema_sql(&Namespace::default()));
    assert_whole(&open(watchdog.context(), "app", SchemaMode::Refuse).await.expect("upgraded")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tables_owner_upgrades_them_also_to_read() {
    let (server, watchdog) =
        (PostgresServer::plain().expect("a server"), Watchdog::start().expect("threads"));
    install(&server, 0);
    server.sql("ALTER TABLE leasehold.leases OWNER TO app; ALTER TABLE leasehold.locks OWNER TO app");
    let reader = connect(&server, watchdog.context().for_reading(), |config| config.user = "app".to_owned());
    let seen = reader.await.expect("upgraded").inspect(&name("held/before")).await.expect("answered");
    assert_eq!((seen.holders.len(), seen.waiting), (1, Some(0)));
}
