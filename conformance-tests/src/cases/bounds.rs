//! Everything is bounded, and nothing secret is shown (I10, I12).

use std::fmt::Debug;

use futures_util::future::try_join_all;
use leasehold_core::{
    BootTime, Claim, Effect, ErrorKind, FENCED_KEY_BYTES_MAX, FENCED_VALUE_BYTES_MAX, HolderInfo, Lease,
    OwnerId, Token,
};

use super::deadline;
use super::mutex::{check_remaining, shown_holder};
use crate::case::{check, in_time, take};
use crate::failure::answered;
use crate::{Bench, Failed, Op};

/// I10: an uncontended lease costs one acquire, one release, and one renewal per interval.
pub(crate) async fn lease_costs_few_store_calls(bench: Bench) -> Result<(), Failed> {
    const TTLS: u32 = 4;
    let a = bench.node().await?;
    // After a slow reply, the default interval shrinks to as little as a tenth of the TTL.
    let lease = a.lease(&bench.name(), &a.settings().renew_every(a.ttl() / 3)).await?;
    bench.pass(a.ttl() * TTLS).await;
    lease.release_grant().await?;
    bench.settle().await;
    let calls = [Op::Acquire, Op::Release].map(|op| a.store.count(op));
    check!(calls == [1, 1], "expected one acquire and one release, got {calls:?}");
    // Three a ttl, each up to a tenth early, and one more for each of the ends.
    let renewals = a.store.count(Op::Renew) as u32;
    check!(renewals <= TTLS * 4 + 2, "expected about three renewals per TTL, got {renewals} in {TTLS} TTLs");
    Ok(())
}

/// Renewals that are due together are sent in batches of at most the profile's `batch_max`.
pub(crate) async fn watchdog_keeps_to_the_batch_size(bench: Bench) -> Result<(), Failed> {
    const LEASES: usize = 8;
    const BATCH_MAX: usize = 3;
    let a = bench.node_with(|profile| profile.with_batch_max(BATCH_MAX)).await?;
    // Long enough for a store that renews one by one.
    let ttl = (a.ttl() * 3).min(a.long_ttl());
    let (settings, names) = (a.settings().ttl(ttl), [(); LEASES].map(|()| bench.name()));
    // Requested at the same time, they fall due together however slowly the store grants them.
    let leases = try_join_all(names.iter().map(|name| a.lease(name, &settings))).await?;
    let first = leases.iter().map(deadline).collect::<Result<Vec<_>, _>>()?;
    let is_renewed =
        |(lease, first): (&Lease, &BootTime)| lease.valid_until().is_none_or(|until| until > *first);
    bench.until_true("every lease is renewed", ttl, || leases.iter().zip(&first).all(is_renewed)).await?;
    let batches = a.store.batches();
    let fit = batches.iter().all(|size| *size <= BATCH_MAX);
    check!(fit, "expected at most {BATCH_MAX} renewals per call, got calls of {batches:?}");
    for lease in &leases {
        lease.check()?;
    }
    in_time!(
        batches.contains(&BATCH_MAX),
        "expected a full batch of {BATCH_MAX} renewals, got calls of {batches:?}"
    );
    Ok(())
}

/// The store returns a holder's label and metadata unchanged, up to the maximum size, and drops them with the grant.
pub(crate) async fn holder_info_round_trips(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let meta = [("job", "nightly \"{}\" 'x'; --"), ("\u{e9}", "\u{1F402}"), ("%s", "$(x) \\ </a>")];
    // The longest label that fits, by bisection: trying every length takes seconds.
    let lengths: Vec<usize> = (1..5_000).collect();
    let full = "y".repeat(lengths.partition_point(|&n| HolderInfo::new("y".repeat(n), [("k", "v")]).is_ok()));
    for info in [HolderInfo::new("web-1", meta)?, HolderInfo::new(full, [("k", "v")])?] {
        let name = bench.name();
        let mut request = a.request(&name, a.long_ttl());
        request.holder_info = info.clone();
        let grant = a.granted(&request).await?;
        let seen = b.store_inspect(&name).await?;
        let holder = take!(seen.holder(), Some(h) => h, "expected a holder to be shown, got");
        check!(holder.info == info, "expected `inspect` to show {info:?}, got {:?}", holder.info);
        let refusal = b.refused(&name, b.ttl()).await?;
        check!(
            refusal.holder.is_some_and(|h| h.info == info),
            "expected the refusal to show {info:?}, but it does not"
        );
        // It goes with its grant.
        a.release(&grant.claim()).await?;
        b.grant(&name, b.long_ttl()).await?;
        let seen = b.store_inspect(&name).await?;
        check!(
            seen.holder().is_some_and(|h| h.info.is_empty()),
            "expected the next holder without metadata, got {seen:?}"
        );
    }
    check!(
        HolderInfo::new("x".repeat(5_000), [("k", "v")]).is_err(),
        "expected a label of 5,000 bytes to be rejected, but it was accepted"
    );
    Ok(())
}

/// `inspect` shows the holder's token, fingerprint and remaining time, and shows no holder for a free name.
pub(crate) async fn look_shows_holder_and_time(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let free = b.store_inspect(&name).await?;
    check!(
        free.holders.is_empty() && free.free_in.is_none(),
        "expected no holder and no `free_in` for a free name, got {free:?}"
    );
    let grant = a.grant(&name, a.long_ttl()).await?;
    for _ in 0..3 {
        let seen = b.store_inspect(&name).await?;
        let holder = shown_holder(seen.holder(), &grant)?;
        check_remaining(holder.remaining, &grant)?;
        check_remaining(seen.free_in, &grant)?;
    }
    a.release(&grant.claim()).await?;
    let after = b.store_inspect(&name).await?;
    check!(
        after.holders.is_empty() && after.free_in.is_none(),
        "expected no holder and no `free_in` after the release, got {after:?}"
    );
    check!(
        after.token_floor.is_none_or(|floor| floor >= grant.token),
        "expected a token floor of at least the released token, got {:?}",
        after.token_floor
    );
    Ok(())
}

/// I12: no `Debug` or `Display` output contains an owner ID, because whoever knows it can release the lease.
pub(crate) async fn owner_id_is_never_shown(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let request = a.request(&name, a.long_ttl());
    let owner: OwnerId = request.owner;
    let grant = a.granted(&request).await?;
    let refusal = b.refused(&name, b.ttl()).await?;
    let look = b.store_inspect(&name).await?;
    let stranger = Claim::new(name.clone(), OwnerId::random(), None);
    let release = b.release(&stranger).await?;
    let lost = b.renew(&stranger, b.ttl()).await?;
    let printed: [&dyn Debug; 9] =
        [&request, &grant, &refusal, &look, &release, &lost, &a.store, &owner, &grant.claim()];
    let mut texts: Vec<String> = printed.iter().map(|value| format!("{value:?}{value:#?}")).collect();
    texts.push(format!("{owner}"));
    let lease = b.lease(&bench.name(), &b.settings()).await?;
    texts.push(format!("{lease:?} {:?}", b.client));
    if let Some(admin) = a.store_admin() {
        let page = leasehold_core::Page::first();
        texts.push(format!("{:?} {admin:?}", admin.list(name.as_str(), &page).await?));
    }
    // Only the real IDs count: a namespace or a digest may have 32 hexadecimal digits too.
    let mut owners: Vec<OwnerId> = bench.recorder().claims().iter().map(|claim| claim.owner).collect();
    check!(owners.iter().any(|other| *other != owner), "the suite did not record the lease's owner ID");
    owners.extend([owner, stranger.owner]);
    for text in &texts {
        let lower = text.to_lowercase();
        let is_shown = owners.iter().any(|owner| lower.contains(&owner.to_hex()));
        check!(!is_shown, "expected no owner ID in `Debug` or `Display` output, but this has one: {text}");
    }
    Ok(())
}

/// A fenced key or value of the maximum size is stored, and a larger one is rejected before anything is written.
pub(crate) async fn fenced_values_have_bounds(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let name = bench.name();
    let token = Token::new(7_000)?;
    let (key, value) = ("k".repeat(FENCED_KEY_BYTES_MAX), vec![7u8; FENCED_VALUE_BYTES_MAX]);
    let fenced = a.fenced()?;
    check!(
        fenced.put(&name, &key, &value, token).await? == leasehold_core::Fenced::Accepted,
        "expected a write of the maximum size to be accepted, but it was stale"
    );
    let read =
        take!(fenced.get(&name, &key).await?, Some(v) => v, "expected the value that was written, got");
    check!(
        read.value == value,
        "expected the value that was written, got another of {} bytes",
        read.value.len()
    );
    let (key_long, value_long) = (format!("{key}k"), vec![7u8; FENCED_VALUE_BYTES_MAX + 1]);
    for (key, value) in [("", &b"v"[..]), (&key_long, b"v"), ("k", &value_long)] {
        let error = take!(answered(fenced.put(&name, key, value, token).await)?, Err(e) => e, "expected an error for an empty or oversized key or value, got");
        check!(
            error.kind() == ErrorKind::ConfigInvalid,
            "expected `ConfigInvalid` for an empty or oversized key or value, got {error:?}"
        );
        check!(
            error.effect() == Effect::None,
            "expected `Effect::None` for a rejected request, got {error:?}"
        );
    }
    check!(
        fenced.list(&name, "").await?.len() == 1,
        "expected one key, but a rejected write changed the keys"
    );
    Ok(())
}
