//! Shared locks. A store with neither a shared mode nor joint renewal must refuse them before any write.

use std::time::Duration;

use leasehold_core::{Declared, Error, ErrorKind, Wait};

use super::SOON;
use super::lock::{joined, lock};
use crate::case::check;
use crate::{Bench, Failed, Fate, Node, Op};

/// Whether each reader has a grant of its own. Otherwise overlapping readers renew one grant together.
fn is_native(node: &Node) -> bool {
    node.profile().shared == Declared::Yes
}

async fn is_supported(bench: &Bench, node: &Node) -> Result<bool, Failed> {
    if is_native(node) || node.profile().joint_renewal == Declared::Yes {
        return Ok(true);
    }
    let refused = lock(node, &bench.name()).shared().acquire().await;
    check!(matches!(&refused, Err(Error::Backend(e)) if e.kind() == ErrorKind::Unsupported), "{refused:?}");
    check!(node.store.calls() == 0, "an unsupported request reached the store");
    Ok(false)
}

/// The name stays taken until the last reader has left, also after the first one has. Tokens order readers and writers.
pub(crate) async fn readers_and_writers_exclude_each_other(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    let (writer, name) = (bench.node().await?, bench.name());
    let reader = |node: &Node| node.client.lock(&name).ttl(node.ttl()).shared();
    let before = writer.grant(&name, writer.long_ttl()).await?;
    let refused = reader(&a).try_acquire().await;
    check!(matches!(refused, Err(Error::Held { .. })), "a reader beside a writer: {refused:?}");
    writer.release(&before.claim()).await?;

    let (first, second) = (reader(&a).try_acquire().await?, reader(&b).try_acquire().await?);
    let token = second.token();
    check!(
        before.token < first.token() && first.token() <= token,
        "{first:?} and {second:?} after {}",
        before.token
    );
    if !is_native(&a) {
        check!(first.token() == token, "{first:?} and {second:?} are one group");
        let longer = reader(&a).ttl(a.ttl() * 4).try_acquire().await;
        check!(
            matches!(longer, Err(Error::Held { .. })),
            "a reader in a group with a shorter TTL: {longer:?}"
        );
    }
    first.complete().await?;
    for pause in [Duration::ZERO, b.ttl() * 5 / 4] {
        bench.pass(pause).await;
        let granted = writer.is_free(&name).await?;
        second.check()?;
        check!(granted.is_none(), "a writer beside a reader");
    }
    second.complete().await?;
    let after = writer.is_free(&name).await?;
    check!(after > Some(token), "after readers with token {token}, a writer got {after:?}");
    Ok(())
}

/// The last reader's release is delayed, as by a freeze. A reader that arrives meanwhile keeps its lock.
pub(crate) async fn delayed_release_ends_no_new_reader(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    let name = bench.name();
    let first = lock(&a, &name).shared().try_acquire().await?;
    let releases = if is_native(&a) {
        a.store.set(Op::Release, Fate::HoldRequest);
        1
    } else {
        // The first release is of the reader's slot, and the second of the name.
        a.store.set_times(Op::Release, Fate::Pass, 1);
        a.store.then(Op::Release, Fate::HoldRequest);
        2
    };
    let leaving = tokio::spawn(first.release());
    bench.until_true("the delayed release", SOON, || a.store.count(Op::Release) == releases).await?;
    let second = lock(&b, &name).shared().try_acquire().await?;
    a.store.set(Op::Release, Fate::Pass);
    a.store.open();
    joined(&bench, "the first reader has left", leaving).await??;
    a.refused(&name, a.ttl()).await?;
    Ok(second.complete().await?)
}

/// Readers that arrive after a waiting writer get the lock after it, and then together.
pub(crate) async fn waiting_writer_stops_new_readers(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    let name = bench.name();
    let reader = lock(&a, &name).shared();
    let first = reader.try_acquire().await?;
    let (client, of, settings) = (b.client.clone(), name.clone(), b.settings().ttl(b.long_ttl()));
    let writing = tokio::spawn(async move { client.acquire(&of, &settings, Wait::Forever).await });
    let is_refused = async || match reader.try_run(async |_| ()).await {
        Err(Error::Held { .. }) => Ok(Some(())),
        other => other.map(|()| None).map_err(Failed::from),
    };
    bench.until("new readers are refused", SOON, is_refused).await?;

    let later = [reader.clone(), reader].map(|reader| tokio::spawn(async move { reader.acquire().await }));
    bench.pass(SOON / 10).await;
    first.complete().await?;
    let writer = joined(&bench, "the writer", writing).await??;
    check!(!later.iter().any(|reader| reader.is_finished()), "a later reader came before the writer");
    writer.release().await?;
    let mut readers = Vec::new();
    for reader in later {
        readers.push(joined(&bench, "the later readers", reader).await??);
    }
    for reader in readers {
        reader.complete().await?;
    }
    check!(b.is_free(&name).await?.is_some(), "the name is still taken after the last reader");
    Ok(())
}
