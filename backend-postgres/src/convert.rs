//! The downgrade of a writer's grant to a joint one.

use leasehold_core::{
    AcquireRequest, BackendError, Claim, Convert, ErrorKind, Grant, LeaseBackend as _, Token, async_trait,
};

use crate::Mode;
use crate::backend::PostgresBackend;
use crate::conn::login::Purpose;
use crate::error::{Does, ERRORS, strange};
use crate::lease::record::{get, micros};

const OP: &str = "convert";

#[async_trait]
impl Convert for PostgresBackend {
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, BackendError> {
        let (store, name) = (&self.store, &to.name);
        if store.config.mode == Mode::Advisory {
            let message = "mode=advisory has no shared locks; nothing was changed. Use mode=rows";
            return Err(ERRORS.refused(OP, ErrorKind::Unsupported, message).with_name(name));
        }
        self.profile().refuse(to)?;
        store.overdue.forget(name, from.owner);
        let query = || {
            let query = store.statements.convert.query().bind(name.as_str().to_owned());
            let query = query.bind(from.owner.as_bytes().to_vec()).bind(to.owner.as_bytes().to_vec());
            query.bind(micros(to.store_ttl)).bind(to.holder_info.to_json()).bind(store.channel.clone())
        };
        let give_up = store.now() + store.config.op_timeout.min(to.store_ttl);
        let rows = store.run(OP, Does::Write, Purpose::Calls, give_up, query).await;
        let Some(row) = rows.map_err(|e| e.with_name(name))?.pop() else {
            // A corrupt row is an error, as it is for an acquire.
            return store.look_all(OP, std::slice::from_ref(name)).await.map(|_| None);
        };
        let token = Token::try_from(get::<i64>(OP, &row, "token")?).map_err(|_| strange(OP, Does::Write))?;
        store.holds_for(to.store_ttl);
        Ok(Some(Grant::of(to, token)))
    }
}
