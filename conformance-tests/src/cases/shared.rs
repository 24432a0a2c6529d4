//! Shared locks. A store without a shared mode must refuse them before any write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::TryStreamExt;
use leasehold_core::{Declared, Error, ErrorKind, LeaseBackend, LeaseName, Released};

use super::convert::excuse_conversion;
use super::join::{Position, join_lock, waiter};
use super::lock::{joined, lock};
use super::wait::still_waiting;
use super::{SOON, becomes_free};
use crate::case::check;
use crate::failure::{answered, check_if_answered};
use crate::history::Action;
use crate::{Bench, Failed, Fate, Node, Op};

pub(super) async fn is_supported(bench: &Bench, node: &Node) -> Result<bool, Failed> {
    if node.profile().shared == Declared::Yes {
        return Ok(true);
    }
    let refused = lock(node, &bench.name()).shared().acquire().await;
    check!(
        matches!(&refused, Err(Error::Backend(e)) if e.kind() == ErrorKind::Unsupported),
        "expected `Unsupported` for a shared lock, got {refused:?}"
    );
    check!(node.store.calls() == 0, "an unsupported request reached the store");
    Ok(false)
}

/// Readers share a name, no writer gets it until the last reader has left, and tokens order readers and writers.
pub(crate) async fn readers_and_writers_exclude_each_other(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    let (writer, name) = (bench.node().await?, bench.name());
    let reader = |node: &Node| node.client.lock(&name).ttl(node.ttl()).shared();
    let before = writer.grant(&name, writer.long_ttl()).await?;
    let refused = answered(reader(&a).try_acquire().await)?;
    check!(
        matches!(refused, Err(Error::Held { .. })),
        "expected `Held` for a reader while a writer holds the name, got {refused:?}"
    );
    writer.release(&before.claim()).await?;

    // Readers share a name whatever their TTLs.
    let (first, second) = (reader(&a).try_acquire().await?, reader(&b).ttl(b.ttl() * 8).try_acquire().await?);
    first.check()?;
    let token = second.token();
    check!(
        before.token < first.token() && first.token() <= token,
        "expected ordered reader tokens above the writer's {}, got {first:?} and {second:?}",
        before.token
    );
    first.complete().await?;
    for pause in [Duration::ZERO, b.ttl() * 5 / 4] {
        bench.pass(pause).await;
        let granted = writer.is_free(&name).await?;
        second.check()?;
        check!(
            granted.is_none(),
            "expected a refusal while a reader holds the name, but a writer was granted it"
        );
    }
    second.complete().await?;
    let after = writer.is_free(&name).await?;
    check_if_answered(
        &bench,
        Action::Release,
        after > Some(token),
        &format!("expected the next writer to get a token above the readers' {token}, got {after:?}"),
    )?;
    Ok(())
}

/// A reader that was forced out works until its next renewal. No writer enters meanwhile, whether the other reader releases or
/// is forced out too.
pub(crate) async fn no_writer_runs_beside_a_forced_reader(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    for is_other_forced in [false, true] {
        let name = bench.name();
        let forced = a.client.lock(&name).ttl(a.long_ttl()).shared().try_acquire().await?;
        let holders = b.client.holders(&name).await?.holders;
        let other = lock(&b, &name).shared().try_acquire().await?;
        let (released, kept) = b.client.force_release(&holders, "an operator", "stuck").await?;
        check!(
            matches!(released, Released::Released) && !kept.is_zero(),
            "expected the reader to be released and its name kept, got {released:?} and {kept:?}"
        );
        if is_other_forced {
            let rest = b.client.holders(&name).await?.holders;
            b.client.force_out(&rest, "an operator", "stopped", Duration::ZERO).await?;
        } else {
            other.complete().await?;
        }
        let granted = b.is_free(&name).await?;
        check!(
            granted.is_none() || forced.check().is_err(),
            "expected a refusal while the forced reader's lease is valid, but a writer was granted the name"
        );
    }
    Ok(())
}

/// A delayed release by the last reader does not end the lock of a reader that arrived meanwhile.
pub(crate) async fn delayed_release_ends_no_new_reader(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    let name = bench.name();
    let first = lock(&a, &name).shared().try_acquire().await?;
    a.store.set(Op::Release, Fate::HoldRequest);
    let leaving = tokio::spawn(first.release_grant());
    bench.until_true("the delayed release is sent", SOON, || a.store.count(Op::Release) == 1).await?;
    let second = bench.flowing(lock(&b, &name).shared().try_acquire()).await?;
    a.store.set(Op::Release, Fate::Pass);
    a.store.open();
    joined(&bench, "the first reader has left", leaving).await??;
    a.refused(&name, a.ttl()).await?;
    Ok(second.complete().await?)
}

/// Readers that are refused behind a waiting writer get the lock only after that writer.
pub(crate) async fn waiting_writer_stops_new_readers(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    let name = bench.name();
    let reader = lock(&a, &name).shared();
    let first = reader.try_acquire().await?;
    // A refusal alone does not show that it has joined: on ZooKeeper, its first attempt stops readers while it lasts.
    let writing = waiter(&bench, &b, &name, b.settings().ttl(b.long_ttl())).await?;
    let is_refused = async || match bench.flowing(reader.try_run(async |_| ())).await {
        Err(Error::Held { .. }) => Ok(Some(())),
        other => other.map(|()| None).map_err(Failed::from),
    };
    bench.until("new readers are refused", SOON, is_refused).await?;
    if bench.is_built_in() {
        let names_writer = async || match bench.flowing(reader.try_run(async |_| ())).await {
            Err(held @ Error::Held { .. }) => Ok(held.to_string().contains("a waiting writer").then_some(())),
            other => other.map(|()| None).map_err(Failed::from),
        };
        bench.until("a refusal names the waiting writer", SOON, names_writer).await?;
    }

    // A reader whose first attempt is still in flight may take the name once it is free, before a polling writer
    // does. Only a reader that has been refused is behind the writer.
    let were_refused = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let started = were_refused.clone().map(|was_refused| {
        let reader = reader.clone();
        tokio::spawn(
            async move { reader.acquire_observed(|_| was_refused.store(true, Ordering::Relaxed)).await },
        )
    });
    let has_ended = || started.iter().any(|reader| reader.is_finished());
    let are_refused = || were_refused.iter().all(|it| it.load(Ordering::Relaxed)) || has_ended();
    bench.until_true("both later readers are refused", SOON, are_refused).await?;
    // Time to reach the store's queue, if it has one. The verdict does not depend on it.
    bench.pass(SOON / 10).await;
    first.complete().await?;
    bench.until_true("the writer is granted", SOON * 2, || writing.is_finished() || has_ended()).await?;
    let mut later = Vec::new();
    for reader in started {
        later.push(still_waiting(reader, "as a reader behind a writer").await?);
    }
    let writer = writing.await??;
    writer.release_grant().await?;
    let mut readers = Vec::new();
    for reader in later {
        readers.push(joined(&bench, "the later readers are granted", reader).await??);
    }
    for reader in readers {
        reader.complete().await?;
    }
    // If an attempt has timed out, its clean-up runs now.
    if !a.client.pending_writes().is_empty() {
        becomes_free(&bench, &b, &name, SOON).await?;
    }
    check_if_answered(
        &bench,
        Action::Release,
        b.is_free(&name).await?.is_some(),
        "expected a free name after the last reader, but it is taken",
    )?;
    Ok(())
}

/// A writer that queued before readers got the name is not overtaken by a later reader.
pub(crate) async fn queued_writer_is_not_overtaken(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    let (c, name) = (bench.node().await?, bench.name());
    let before = lock(&a, &name).try_acquire().await?;
    // Readers can respect a queue only if the store shows it.
    if a.store_inspect(&name).await?.waiting.is_none() {
        return Ok(before.complete().await?);
    }
    let reading = join_lock(&bench, Position::Nth(&b, &name, 1), lock(&b, &name).shared()).await?;
    let writing = join_lock(&bench, Position::Nth(&c, &name, 2), lock(&c, &name)).await?;
    before.complete().await?;
    let reader = joined(&bench, "the first waiter reads", reading).await??;
    let later = answered(bench.flowing(lock(&a, &name).shared().try_acquire()).await)?;
    check!(
        matches!(later, Err(Error::Held { .. })),
        "expected `Held` for a reader behind a writer, got {later:?}"
    );
    reader.complete().await?;
    Ok(joined(&bench, "the writer is granted", writing).await??.complete().await?)
}

/// A downgraded writer keeps the name and its token, admits readers, and lets no writer in until they have left.
pub(crate) async fn downgrade_admits_readers_and_no_writer(bench: Bench) -> Result<(), Failed> {
    excuse_conversion(&bench);
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    let name = bench.name();
    let mut lease = lock(&a, &name).try_acquire().await?;
    let token = lease.token();
    lease.downgrade().await?;
    check!(
        lease.is_shared() && lease.token() == token,
        "expected a read lock with token {token}, got {lease:?}"
    );
    let reader = answered(bench.flowing(lock(&b, &name).shared().try_acquire()).await)?;
    let reader =
        reader.map_err(|e| Failed::new(format!("expected a reader to join the downgraded one, got {e}")))?;
    lease.release_grant().await?;
    b.refused(&name, b.ttl()).await?;
    reader.release_grant().await?;

    let mut lease = lock(&a, &name).try_acquire().await?;
    let writing = join_lock(&bench, Position::Any, lock(&b, &name)).await?;
    lease.downgrade().await?;
    bench.pass(SOON / 4).await;
    let writing = still_waiting(writing, "beside a downgraded writer").await?;
    let token = lease.token();
    lease.complete().await?;
    let next = joined(&bench, "the waiting writer is granted", writing).await??;
    check!(next.token() > token, "expected a token above {token} for the next writer, got {next:?}");
    Ok(next.complete().await?)
}

/// Garbage collection removes the notes that readers have left, and none that current readers rely on.
pub(crate) async fn collection_keeps_the_notes_of_readers(bench: Bench) -> Result<(), Failed> {
    bench.isolate().await?;
    // A forgotten mark accepts a lower token.
    bench.excuse(crate::checker::Property::H3);
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    let name = bench.name();
    let reader = lock(&a, &name).shared().try_acquire().await?;
    let holders = b.client.holders(&name).await?.holders;
    b.client.revocation(holders, b.long_ttl(), "an operator", "a note").notify().await?;
    let movable = b.store.facets().movable.ok_or_else(|| Failed::new("no movable facet"))?;
    let notes = async || {
        let mut all: Vec<LeaseName> = movable.fenced_names().try_collect().await?;
        all.retain(|it| it.is_reserved() && it.as_str().ends_with(name.as_str()));
        Ok::<_, Failed>(all)
    };
    let written = notes().await?;
    b.client.collect_garbage().await?;
    let kept = notes().await?;
    check!(
        !written.is_empty() && kept == written,
        "expected the notes {written:?} of a current reader to stay, got {kept:?}"
    );
    reader.release_grant().await?;
    b.client.collect_garbage().await?;
    let left = notes().await?;
    // A store need not be able or allowed to forget.
    let admin = b.store.facets().admin.ok_or_else(|| Failed::new("no admin facet"))?;
    let values = b.store.facets().fenced.ok_or_else(|| Failed::new("no fenced facet"))?;
    for record in left {
        let mark = leasehold_core::backend::high_water_mark(values, &record).await?;
        let was_possible = matches!(admin.forget_fenced(&record, mark).await, Ok(true));
        check!(!was_possible, "expected {record} to be collected after the last reader, but it has stayed");
    }
    Ok(lock(&a, &name).shared().try_run(async |_| ()).await?)
}
