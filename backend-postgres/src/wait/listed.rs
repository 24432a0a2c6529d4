//! The first waiters of a queue, with their [notes](super::notes).

use leasehold_core::backend::ListWaiters;
use leasehold_core::{BackendError, LeaseName, Mode, WaiterView, async_trait};
use sqlx::postgres::PgRow;

use crate::backend::PostgresBackend;
use crate::conn::login::Purpose;
use crate::error::Does;
use crate::lease::record::get;
use crate::statements::Literal;

#[async_trait]
impl ListWaiters for PostgresBackend {
    async fn waiters(&self, name: &LeaseName) -> Result<Option<Vec<WaiterView>>, BackendError> {
        const OP: &str = "inspect";
        let store = &self.store;
        let (statement, call) = (&store.statements.waiters, store.new_call(OP));
        let query = || statement.query().bind(name.as_str().to_owned());
        let rows = match store.run_unprepared(call, Does::Read, statement, &[Literal::Name(name)]).await {
            Some(rows) => rows,
            None => store.run(call, Does::Read, Purpose::Calls, query).await,
        };
        let view = |row: &PgRow| {
            let mode = match get::<String>(OP, row, "mode")?.as_str() {
                "r" => Mode::Shared,
                "p" => Mode::Permit { of: 1 },
                _ => Mode::Exclusive,
            };
            Ok(WaiterView::from_note(mode, &get::<String>(OP, row, "note")?, &store.context))
        };
        rows.and_then(|rows| rows.iter().map(view).collect()).map(Some).map_err(|e| e.with_name(name))
    }
}
