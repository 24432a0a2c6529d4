//! Whole migrations between the store and a memory store, under clients that keep working.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    Attempt, BackendContext, Declared, Error, ErrorKind, Fenced, FencedValue, Lease, LeaseBackend, LeaseName,
    MemoryBackend, Token, TokenSource,
};
use leasehold_migrate::{Goal, MigratingBackend, Migration, MigrationError, Moved, Property};

use crate::case::{check, in_time};
use crate::failure::answered;
use crate::{Bench, Failed, Node};

const KEY: &str = "state";
/// The TTL of the lease that is held throughout, in TTLs of the suite: a renewal may take a busy machine a while.
const HELD_TTLS: u32 = 4;
/// The migration waits for at most this many of those TTLs. Clients follow each phase with their next renewal.
const DONE_WITHIN_TTLS: u32 = 4;

/// A live migration out of the store keeps its holders, readers, detached leases, tokens and fenced values, and leaves it sealed.
pub(crate) async fn clients_move_out_of_the_store(bench: Bench) -> Result<(), Failed> {
    migrate(&bench, true).await
}

/// A live migration into the store keeps its holders, readers, detached leases and fenced values, and continues above all earlier tokens.
pub(crate) async fn clients_move_into_the_store(bench: Bench) -> Result<(), Failed> {
    migrate(&bench, false).await
}

async fn migrate(bench: &Bench, is_source: bool) -> Result<(), Failed> {
    bench.isolate().await?;
    let plain = bench.node().await?;
    let first = plain.is_free(&bench.name()).await?;
    if let (Some(clock), Some(first), TokenSource::Value) = (bench.manual(), first, plain.profile().token) {
        // The store may take its tokens from the real clock, and a migration refuses stores whose clocks disagree.
        clock.set_unix_micros(first.native());
    }
    let memory = MemoryBackend::new(plain.context());
    let stores = async |context: &BackendContext| {
        let store = bench.store().connect(context.clone()).await?;
        let memory: Arc<dyn LeaseBackend> = Arc::new(memory.shared_with(context.clone()));
        Ok::<_, Failed>(if is_source { (store, memory) } else { (memory, store) })
    };
    let client = async |context: BackendContext| {
        let (source, target) = stores(&context).await?;
        Ok(Arc::new(MigratingBackend::new(source, target, context)?) as Arc<dyn LeaseBackend>)
    };
    let whole = async {
        let (holder, rival) = (bench.node_over(&client).await?, bench.node_over(&client).await?);
        let (source, target) = stores(&plain.context()).await?;
        let migration = Migration::new(Arc::clone(&source), Arc::clone(&target), plain.context())?;
        let mut fleet = Fleet::start(bench, &holder, &rival).await?;
        fleet.follow(&migration.accepting(Property::ALL)).await?;
        fleet.has_arrived(&*source, &*target).await
    };
    bench.flowing(whole).await
}

async fn read(node: &Node, name: &LeaseName) -> Result<Lease, Error> {
    node.client.lock(name).ttl(node.ttl() * HELD_TTLS).shared().try_acquire().await
}

/// Two clients: one holds a lease throughout, and both take turns with another name.
struct Fleet<'a> {
    bench: &'a Bench,
    holder: &'a Node,
    rival: &'a Node,
    lease: Lease,
    /// A read lock that is held throughout, if both stores have shared locks, and the token of the writer before it.
    reading: Option<(Lease, Token)>,
    /// A detached lease, if both stores can keep one.
    detached: Option<(LeaseName, Token)>,
    busy: LeaseName,
    first: Token,
    last: Token,
}

impl<'a> Fleet<'a> {
    async fn start(bench: &'a Bench, holder: &'a Node, rival: &'a Node) -> Result<Self, Failed> {
        let lease = holder.lease(&bench.name(), &holder.settings().ttl(holder.ttl() * HELD_TTLS)).await?;
        let grant = rival.grant(&bench.name(), rival.ttl() * HELD_TTLS).await?;
        // This value has no holder when it moves.
        rival.fenced()?.put(&grant.name, KEY, b"idle", grant.token).await?;
        rival.release(&grant.claim()).await?;
        holder.fenced()?.put(lease.name(), KEY, b"held", lease.token()).await?;
        let mut reading = None;
        if holder.profile().shared == Declared::Yes {
            let writer = rival.grant(&bench.name(), rival.ttl() * HELD_TTLS).await?;
            rival.release(&writer.claim()).await?;
            reading = Some((read(holder, &writer.name).await?, writer.token));
        }
        let duration = holder.long_ttl().max(bench.patient(holder.ttl() * HELD_TTLS * DONE_WITHIN_TTLS) * 2);
        let mut detached = None;
        if holder.profile().keeps_detached_leases() && duration < holder.profile().ttl_max {
            let name = bench.name();
            let token = holder.client.lock(&name).acquire_detached(duration).await?;
            detached = Some((name, token));
        }
        Ok(Fleet {
            bench,
            holder,
            rival,
            lease,
            reading,
            detached,
            busy: grant.name,
            first: grant.token,
            last: grant.token,
        })
    }

    /// Finishes the migration, and works after every step.
    async fn follow(&mut self, migration: &Migration) -> Result<(), Failed> {
        let (bench, ttl) = (self.bench, self.holder.ttl());
        let within = bench.patient(ttl * HELD_TTLS * DONE_WITHIN_TTLS);
        let mut waited = Duration::ZERO;
        loop {
            bench.go_on()?;
            let moved = match migration.step(Goal::Finish { over_strangers: false }).await {
                Ok(moved) => moved,
                Err(MigrationError::Store(error)) => return Err(error.into()),
                Err(error) => {
                    return Err(Failed::new(format!("expected the migration to go on, but: {error}")));
                }
            };
            self.work(&format!("after the step {moved:?}")).await?;
            in_time!(
                waited < within,
                "expected the migration to wait at most {within:?}, but it is at {moved:?}"
            );
            match moved {
                Moved::Done => return Ok(()),
                Moved::Waiting(_) => {
                    bench.pass(ttl / 4).await;
                    waited += ttl / 4;
                }
                _ => {}
            }
        }
    }

    /// Another reader can join the one that holds throughout, and no writer can.
    async fn share(&self, when: &str) -> Result<(), Failed> {
        let Some((reading, written)) = &self.reading else { return Ok(()) };
        let name = reading.name();
        let second = answered(read(self.rival, name).await)?;
        reading.check()?;
        check!(
            second.as_ref().is_ok_and(|second| second.token() > *written),
            "expected a second reader of {name} with a token above {written} {when}, but got {second:?}"
        );
        second?.release_grant().await?;
        let granted = self.rival.is_free(name).await?;
        reading.check()?;
        check!(
            granted.is_none(),
            "expected {name} to stay with its reader {when}, but a writer was granted it"
        );
        Ok(())
    }

    async fn work(&mut self, when: &str) -> Result<(), Failed> {
        self.share(when).await?;
        if let Some((name, token)) = &self.detached {
            let granted = self.rival.is_free(name).await?;
            check!(
                granted.is_none(),
                "expected the detached lease {name} to last {when}, but a rival was granted it"
            );
            self.rival.client.check_detached(name.as_str(), *token).await?;
        }
        let held = self.lease.name();
        let granted = self.rival.is_free(held).await?;
        self.lease.check()?;
        check!(
            granted.is_none(),
            "expected {held} to stay with its holder {when}, but a rival was granted it"
        );
        for node in [self.rival, self.holder] {
            let (busy, last) = (&self.busy, self.last);
            let acquire = async || {
                let request = node.request(busy, node.ttl() * HELD_TTLS);
                let Attempt::Granted(grant) = node.attempt(&request).await? else { return Ok(None) };
                node.release(&grant.claim()).await?;
                Ok(Some(grant.token))
            };
            let what = format!("the free name {busy} is granted {when}");
            let token = self.bench.until(&what, node.ttl() * 2, acquire).await?.0;
            check!(token > last, "expected a token of {busy} above {last} {when}, but got {token}");
            self.last = token;
        }
        Ok(())
    }

    async fn has_arrived(self, source: &dyn LeaseBackend, target: &dyn LeaseBackend) -> Result<(), Failed> {
        let (held, busy) = (self.lease.name().clone(), &self.busy);
        let (first, last) = (self.first, self.last);
        check!(
            last.epoch() > first.epoch(),
            "expected the target to grant {busy} in a later epoch than the source's token {first}, but got {last}"
        );
        let serving = self.rival.store.facets().serving.ok_or_else(|| Failed::new("no store is serving"))?;
        for (store, which) in [(target, "the target"), (serving, "the serving store")] {
            let is_held = store.inspect(&held).await?.holder().is_some();
            self.lease.check()?;
            check!(
                is_held,
                "expected {which} to show the holder of {held} after the migration, but it shows none"
            );
        }
        let values = target.facets().fenced.ok_or_else(|| Failed::new("no fenced values"))?;
        for (name, value, token) in [(&held, b"held", self.lease.token()), (busy, b"idle", first)] {
            let found = values.get(name, KEY).await?;
            let is_there = matches!(&found, Some(FencedValue { value: found, .. }) if found == value);
            check!(is_there, "expected the fenced value of {name} in the target, but found {found:?}");
            let older = values.advance(name, Token::new(token.get() - 1)?).await?;
            check!(
                older != Fenced::Accepted,
                "expected the target to refuse a token of {name} below the moved mark {token}, but it accepted one"
            );
        }
        let written = self.holder.fenced()?.put(&held, KEY, b"moved", self.lease.token()).await?;
        self.lease.check()?;
        check!(
            written == Fenced::Accepted,
            "expected the holder of {held} to write after the move, but got {written:?}"
        );
        self.lease.release_grant().await?;
        if let Some((reading, _)) = self.reading {
            reading.release_grant().await?;
        }
        if let Some((name, token)) = &self.detached {
            self.rival.client.release_detached(name.as_str(), *token).await?;
            for store in [source, target] {
                let seen = store.inspect(name).await?;
                check!(
                    seen.holders.is_empty(),
                    "expected {name} to be free after its release, but found {seen:?}"
                );
            }
        }
        match source.acquire(&self.rival.request(busy, self.rival.ttl())).await {
            Err(error) if error.kind() == ErrorKind::TokenRegression => Ok(()),
            Err(error) => Err(error.into()),
            Ok(got) => Err(Failed::new(format!(
                "expected the source to be sealed, but an acquire of {busy} got {got:?}"
            ))),
        }
    }
}
