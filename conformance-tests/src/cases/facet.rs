//! The small facets: membership of a quorum, the audit log, and the checks of `doctor`.

use leasehold_core::backend::Member;
use leasehold_core::{LeaseBackend, Released, Token};

use super::movable::first_of;
use crate::case::{check, check_until};
use crate::{Bench, Failed, Node};

fn member(node: &Node) -> Result<&dyn Member, Failed> {
    node.store.facets().member.ok_or_else(|| Failed::new("no member facet"))
}

/// A quorum member's highest token covers every grant, whether it is held, released or expired.
pub(crate) async fn highest_token_covers_every_grant(bench: Bench) -> Result<(), Failed> {
    if bench.can_isolate() {
        // Elsewhere the tokens of other cases can hide a missing one.
        bench.isolate().await?;
    }
    let (a, b) = bench.pair().await?;
    let covers = async |token: Token, what: String| {
        let highest = member(&b)?.highest_token().await?;
        check!(
            highest >= Some(token),
            "expected a highest token of at least {token}, of {what}, but got {highest:?}"
        );
        Ok(())
    };
    let grant = a.grant(&bench.name(), a.long_ttl()).await?;
    covers(grant.token, format!("the held name {}", grant.name)).await?;
    a.release(&grant.claim()).await?;
    covers(grant.token, format!("the released name {}", grant.name)).await?;
    let grant = a.grant(&bench.name(), a.ttl()).await?;
    let is_over = async || Ok(b.store_inspect(&grant.name).await?.holders.is_empty().then_some(()));
    bench.until(&format!("{} expires", grant.name), grant.ttl * 2, is_over).await?;
    covers(grant.token, format!("the expired name {}", grant.name)).await
}

/// A quorum member raises its floor only while the given grant is held, and needs no admission on a first start.
pub(crate) async fn floor_rises_only_while_the_grant_is_held(bench: Bench) -> Result<(), Failed> {
    bench.isolate().await?;
    let (a, b) = bench.pair().await?;
    let restart = member(&b)?.restart().await?;
    check!(
        restart.is_none(),
        "expected a new namespace to admit the running server, but it reports {restart:?}"
    );
    let (ended, held) =
        (a.grant(&bench.name(), a.long_ttl()).await?, a.grant(&bench.name(), a.long_ttl()).await?);
    a.release(&ended.claim()).await?;
    let floor = first_of(held.token.epoch() + 1)?;
    let misses = [
        (held.name.clone(), Token::new(held.token.get() + 1)?, "is held with another token"),
        (bench.name(), held.token, "was never granted"),
    ];
    for (name, token, why) in misses {
        let is_raised = member(&b)?.raise_floor_while(&name, token, floor).await?;
        check!(
            !is_raised,
            "expected `raise_floor_while` to return false, because {name} {why}, but it returned true"
        );
    }
    let token = a.grant(&bench.name(), a.ttl()).await?.token;
    check!(
        token < floor,
        "expected a refused `raise_floor_while` to change nothing, but the next token is {token}"
    );
    let is_raised = member(&b)?.raise_floor_while(&held.name, held.token, floor).await?;
    let end = held.anchor + held.ttl;
    check_until!(
        bench,
        end,
        is_raised,
        "expected `raise_floor_while` to succeed for the held name {}",
        held.name
    );
    let highest = member(&a)?.highest_token().await?;
    check!(
        highest >= Some(floor),
        "expected a highest token of at least the floor {floor}, but got {highest:?}"
    );
    let token = a.grant(&ended.name, a.ttl()).await?.token;
    check!(
        token > floor,
        "expected a token of {} above the raised floor {floor}, but got {token}",
        ended.name
    );
    Ok(())
}

/// The audit log returns the records of the names with a prefix, unchanged and in arrival order.
pub(crate) async fn records_return_in_order_by_prefix(bench: Bench) -> Result<(), Failed> {
    // An append can push out the oldest record of a real log.
    bench.isolate().await?;
    let (a, b) = bench.pair().await?;
    let [ours, theirs] =
        [&a, &b].map(|node| node.store.facets().audit.ok_or_else(|| Failed::new("no audit facet")));
    let logs = [ours?, theirs?];
    let before = logs[0].records("").await?;
    check!(before.is_empty(), "expected no audit records in a new namespace, but got {before:?}");
    let base = bench.name();
    // `_` and `%` are wildcards in SQL, and many collations ignore case.
    let tails = ["/a_%/2", "/ab%/1", "/a_%/1", "/A_%/1", "/a_%/2"];
    let mut written = Vec::new();
    for (n, tail) in tails.into_iter().enumerate() {
        let (log, record) =
            (logs[n % 2], format!("{{\"n\":{},\"text\":\"it's \\\"ü\\\"\"}}", tails.len() - n));
        // Repeated on purpose: it must keep what is there.
        log.create().await?;
        log.append(&format!("{base}{tail}").parse()?, &record).await?;
        written.push((tail, record));
    }
    for start in ["/", "/a_%", "/a_%/2", "/none"] {
        let prefix = format!("{base}{start}");
        let expected: Vec<_> =
            written.iter().filter(|(tail, _)| tail.starts_with(start)).map(|(_, r)| r.clone()).collect();
        let found = logs[1].records(&prefix).await?;
        check!(
            found == expected,
            "expected the audit records {expected:?} under {prefix}, but got {found:?}"
        );
    }
    Ok(())
}

/// Examining a store's configuration succeeds and ends no grant.
pub(crate) async fn examination_ends_no_grant(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let grant = a.grant(&bench.name(), a.long_ttl()).await?;
    let examine = b.store.facets().examine.ok_or_else(|| Failed::new("no examine facet"))?;
    examine.examine().await?;
    let released = a.release(&grant.claim()).await?;
    check_until!(
        bench,
        grant.anchor + grant.ttl,
        matches!(released, Released::Released),
        "expected {} to be held after an examination, but its release returned {released:?}",
        grant.name
    );
    Ok(())
}
