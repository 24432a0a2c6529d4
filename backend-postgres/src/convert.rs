//! The downgrade of a writer's grant to a reader's.

use leasehold_core::{
    AcquireRequest, BackendError, Claim, Convert, ErrorKind, Grant, LeaseBackend as _, OwnerId, RenewAnswer,
    Renewal, Token, async_trait,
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
        let owner = OwnerId::random();
        let query = || {
            let query = store.statements.convert.query().bind(name.as_str().to_owned());
            let query = query.bind(from.owner.as_bytes().to_vec()).bind(owner.as_bytes().to_vec());
            let query = query.bind(micros(to.store_ttl)).bind(to.holder_info.to_json());
            query.bind(store.channel.clone()).bind(to.owner.as_bytes().to_vec())
        };
        let call = store.lease_call(OP, to.store_ttl);
        let rows = store.run(call, Does::Write, Purpose::Calls, query).await;
        let Some(row) = rows.map_err(|e| e.with_name(name))?.pop() else {
            // A corrupt row is an error, as it is for an acquire.
            let row = store.look_all(OP, std::slice::from_ref(name)).await?.pop().and_then(|look| look.row);
            let Some(row) = row.filter(|row| row.has_reader(to.owner)) else {
                return Ok(None);
            };
            // A repeated call.
            let answer = store.renew_all(&[Renewal::new(to.claim(), to.store_ttl, to.sent_at)]).await.pop();
            let Some(RenewAnswer::Renewed { anchor, .. }) = answer.transpose()? else { return Ok(None) };
            let mut grant = Grant::of(to, row.token);
            grant.anchor = anchor;
            return Ok(Some(grant));
        };
        let token = Token::try_from(get::<i64>(OP, &row, "token")?).map_err(|_| strange(OP, Does::Write))?;
        store.holds_for(to.store_ttl);
        Ok(Some(Grant::of(to, token)))
    }
}
