//! Shared grants: their token, and how an operator sees and ends them.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{
    AcquireRequest, Admission, Attempt, Convert, ForceRelease, HolderInfo, LeaseAdmin, LeaseBackend,
    LostCause, Mode, Released, RenewAnswer, Settings, Token,
};
use leasehold_testkit::proxy::{Action, When};
use leasehold_testkit::zk::ZkOptions;

use crate::support::*;

fn shared() -> AcquireRequest {
    let mut request = request("n", TTL);
    request.mode = Mode::Shared;
    request
}

/// A reader that has joined the queue behind a writer, and does not ask again by itself.
async fn queued(backend: &dyn LeaseBackend) -> AcquireRequest {
    let mut request = shared();
    request.admission = Admission::Queue;
    assert!(matches!(attempt(backend, &request).await, Attempt::Held(_)));
    request
}

/// For tests that hold a request back.
async fn patient() -> Fixture {
    Fixture::with(ZkOptions::new(), |config| config.op_timeout = Duration::from_secs(20)).await
}

async fn shown_tokens(backend: &dyn LeaseBackend) -> Vec<Token> {
    backend.inspect(&name("n")).await.expect("an answer").holders.iter().map(|it| it.token).collect()
}

async fn force(backend: &dyn LeaseAdmin, token: Token, only: Option<&AcquireRequest>, keep_for: Duration) {
    let mut forced = ForceRelease::new(name("n"), token, "operator", "test", Duration::ZERO, now());
    (forced.fingerprint, forced.keep_for) = (only.map(|it| it.owner.fingerprint()), keep_for);
    assert!(matches!(backend.force_release(&forced).await, Ok(Released::Released)));
}

/// The nodes of the queue, in order.
async fn nodes(operator: &Operator) -> Vec<String> {
    let mut nodes = operator.children(&dir("n")).await;
    nodes.retain(|node| node.contains('-'));
    nodes.sort_by_key(|node| node.rsplit('-').next().map(str::to_owned));
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_of_readers_has_one_token_between_those_of_the_writers() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let before = grant(backend, "n", TTL).await;
    // More than one transaction settles.
    let mut slow = Vec::new();
    for _ in 0..140 {
        slow.push(queued(backend).await);
    }
    release(backend, &before).await;
    let mut last = granted(backend, &shared()).await;
    let token = last.token;
    // In an order in which each finds that the reader with the token is ahead of it, behind it or gone.
    for request in
        slow.iter().step_by(2).chain(slow.iter().skip(1).step_by(2)).cloned().chain([shared(), shared()])
    {
        let next = granted(backend, &request).await;
        assert_eq!(next.token, token);
        release(backend, &std::mem::replace(&mut last, next)).await;
    }
    release(backend, &last).await;
    assert!(before.token < token && token < grant(backend, "n", TTL).await.token);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_another_has_settled_is_granted_by_one_read() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let writer = grant(backend, "n", TTL).await;
    let (first, second) = (queued(backend).await, queued(backend).await);
    release(backend, &writer).await;
    let token = granted(backend, &first).await.token;
    let (calls, _) = backend.counters();
    assert_eq!(granted(backend, &second).await.token, token);
    assert_eq!(backend.counters().0 - calls, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn racing_readers_are_never_refused_and_overlap_with_one_token() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    // The latest token, and how many hold it.
    let group = Mutex::new((Token::FIRST, 0));
    let read = async |backend: &dyn LeaseBackend| {
        for _ in 0..60 {
            let held = granted(backend, &shared()).await;
            {
                let mut group = group.lock().unwrap();
                assert!(
                    held.token == group.0 || (group.1 == 0 && held.token > group.0),
                    "{held:?} {group:?}"
                );
                *group = (held.token, group.1 + 1);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
            group.lock().unwrap().1 -= 1;
            release(backend, &held).await;
        }
    };
    join_all([&fixture.backend, &rival.backend].repeat(2).into_iter().map(|backend| read(backend))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_unknown_mark_keeps_readers_out() {
    let fixture = Fixture::new().await;
    let (backend, operator) = (&fixture.backend, fixture.operator().await);
    grant(backend, "n", TTL).await;
    let path = format!("{}/{}", dir("n"), operator.children(&dir("n")).await[0]);
    let record = "leasehold-zk lease 1\n0\n0\n30000\n0\n7\n{\"meta\":{\"leasehold.shared\":\"1\"}}\n";
    operator.put(&path, record).await;
    assert!(matches!(attempt(backend, &shared()).await, Attempt::Held(_)));
    assert_eq!(shown_tokens(backend).await, [token(7)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_are_shown_and_released_by_force_singly_or_together() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let mut readers = Vec::new();
    for _ in 0..3 {
        readers.push(granted(backend, &shared()).await);
    }
    assert!(refusal(backend, "n", TTL).await.holder.is_some_and(|it| it.is_shared && it.info.is_empty()));
    let shown = async || {
        let seen = backend.inspect(&name("n")).await.expect("an answer");
        assert!(seen.holders.iter().all(|it| it.is_shared && it.info.is_empty()), "{seen:?}");
        assert_eq!(seen.waiting, Some(0));
        seen.holders.into_iter().map(|holder| holder.fingerprint).collect::<Vec<_>>()
    };
    let mut forced = ForceRelease::new(name("n"), readers[0].token, "operator", "test", TTL, now());
    forced.fingerprint = Some(readers[1].owner.fingerprint());
    assert!(matches!(backend.force_release(&forced).await, Ok(Released::Released)));
    assert_eq!(shown().await, [readers[0].owner.fingerprint(), readers[2].owner.fingerprint()]);
    assert!(matches!(renew(backend, &readers[1]).await, RenewAnswer::Lost(LostCause::Revoked { .. })));
    assert!(matches!(renew(backend, &readers[0]).await, RenewAnswer::Renewed { .. }));
    forced.fingerprint = None;
    assert!(matches!(backend.force_release(&forced).await, Ok(Released::Released)));
    assert!(shown().await.is_empty());
    assert!(matches!(renew(backend, &readers[0]).await, RenewAnswer::Lost(LostCause::Revoked { .. })));
    assert!(matches!(release(backend, &readers[2]).await, Released::AlreadyReleased));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_request_without_a_fingerprint_frees_a_kept_name() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let reader = granted(backend, &shared()).await;
    force(backend, reader.token, None, TTL).await;
    let mut late = ForceRelease::new(name("n"), reader.token, "operator", "test", Duration::ZERO, now());
    late.fingerprint = Some(reader.owner.fingerprint());
    assert!(matches!(backend.force_release(&late).await, Ok(Released::AlreadyReleased)));
    assert!(refusal(backend, "n", TTL).await.holder.is_none());
    force(backend, reader.token, None, Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_forced_reader_does_not_shorten_the_time_that_is_kept_for_the_first() {
    let fixture = patient().await;
    let (backend, requests) = (&fixture.backend, [shared(), shared(), shared()]);
    let token = granted(backend, &requests[0]).await.token;
    for request in &requests[1..] {
        granted(backend, request).await;
    }
    let operator = fixture.rival().await;
    force(&operator.backend, token, Some(&requests[0]), TTL).await;
    force(&operator.backend, token, Some(&requests[1]), Duration::from_millis(1)).await;
    force(&operator.backend, token, Some(&requests[2]), Duration::ZERO).await;
    operator.backend.close().await;
    let seen = refusal(backend, "n", TTL).await;
    assert!(seen.holder.is_none() && seen.remaining > Some(TTL / 2), "{seen:?}");
    // Release 0.1.6 waits for a node of this name.
    assert!(fixture.operator().await.children(&dir("n")).await.contains(&"kept".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_with_a_new_token_is_shown_on_the_kept_name_that_it_joins() {
    let fixture = patient().await;
    let (backend, forced) = (&fixture.backend, shared());
    let token = granted(backend, &forced).await.token;
    granted(backend, &shared()).await;
    force(backend, token, Some(&forced), TTL).await;
    assert!(refusal(backend, "n", TTL).await.holder.is_some_and(|it| it.is_shared));
    backend.raise_epoch().await.expect("raised");
    let later = granted(backend, &shared()).await;
    assert!(later.token > token);
    assert_eq!(shown_tokens(backend).await, [token, later.token]);
}

#[tokio::test(flavor = "multi_thread")]
async fn forcing_all_readers_out_at_once_frees_the_name_that_is_kept_for_one() {
    let fixture = patient().await;
    let (backend, forced) = (&fixture.backend, shared());
    let token = granted(backend, &forced).await.token;
    granted(backend, &shared()).await;
    force(backend, token, Some(&forced), TTL).await;
    force(backend, token, None, Duration::ZERO).await;
    assert!(grant(backend, "n", TTL).await.token > token);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conversion_admits_the_waiting_reader_with_the_writers_token() {
    let fixture = Fixture::new().await;
    let (backend, rival) = (&fixture.backend, fixture.rival().await);
    let writer = grant(backend, "n", TTL).await;
    let request = queued(&rival.backend).await;
    let Attempt::Held(seen) = attempt(&rival.backend, &request).await else { panic!("the writer holds") };
    let mut waiter = rival.backend.waiter(&request).await.expect("a waiter");
    let converting = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        backend.convert(&writer.claim(), &shared()).await.expect("an answer").expect("a grant")
    };
    let ((), reader) = tokio::join!(waiter.wait(&seen), converting);
    assert_eq!(waiter.lag(), Some(Duration::ZERO), "it was notified");
    assert_eq!([reader.token, granted(&rival.backend, &request).await.token], [writer.token; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_with_a_readers_metadata_is_still_exclusive() {
    let fixture = Fixture::new().await;
    let copied = HolderInfo::new("writer", [("leasehold.shared", "1")]).expect("legal");
    let lock = fixture.client().lock("n");
    let _writer = lock.clone().settings(Settings::new().holder(copied)).try_acquire().await.unwrap();
    assert!(lock.shared().try_acquire().await.is_err_and(|error| error.is_held()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_never_takes_the_token_of_an_outdated_waiter() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    for outdated_wakes_first in [true, false] {
        let writer = grant(backend, "n", TTL).await;
        let outdated = queued(backend).await;
        let epoch = backend.raise_epoch().await.expect("raised");
        let current = queued(backend).await;
        release(backend, &writer).await;
        if outdated_wakes_first {
            assert!(try_attempt(backend, &outdated).await.is_err());
        }
        let (first, second) = (granted(backend, &current).await, granted(backend, &shared()).await);
        assert_eq!((first.token.epoch(), second.token), (epoch, first.token));
        assert!(shown_tokens(backend).await.ends_with(&[first.token; 2]));
        if !outdated_wakes_first {
            assert!(try_attempt(backend, &outdated).await.is_err());
        }
        release(backend, &first).await;
        release(backend, &second).await;
        let free = async || backend.inspect(&name("n")).await.unwrap().holders.is_empty().then_some(());
        until("the outdated node is deleted", TTL, free).await;
        let after = grant(backend, "n", TTL).await;
        assert!(after.token > first.token);
        release(backend, &after).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_keep_their_tokens_across_a_raised_epoch_and_later_ones_get_the_new_epoch() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let mut tokens = vec![granted(backend, &shared()).await.token];
    for _ in 0..2 {
        let epoch = backend.raise_epoch().await.expect("raised");
        let (first, second) = (granted(backend, &shared()).await, granted(backend, &shared()).await);
        assert_eq!((first.token.epoch(), second.token), (epoch, first.token));
        tokens.extend([first.token; 2]);
        assert_eq!(shown_tokens(backend).await, tokens);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_copy_does_not_revive_a_revoked_token() {
    let fixture = patient().await;
    let rival = fixture.rival().await;
    let (readers, late) = ([shared(), shared()], shared());
    let revoked = granted(&rival.backend, &readers[0]).await.token;
    granted(&rival.backend, &readers[1]).await;
    let copy = fixture.proxy.once(When::request().containing(r#""leasehold.shared":"s""#), Action::Hold);
    let forcing = async {
        tokio::time::timeout(TTL, copy.hit()).await.expect("the copy is sent");
        for reader in &readers {
            force(&rival.backend, revoked, Some(reader), Duration::ZERO).await;
        }
        copy.release();
    };
    let (late, ()) = tokio::join!(granted(&fixture.backend, &late), forcing);
    assert!(late.token > revoked);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kept_name_shows_and_releases_its_unsettled_holder() {
    let fixture = patient().await;
    let backend = &fixture.backend;
    let first = granted(backend, &shared()).await;
    // A reader that arrives after the floor was raised starts a token of its own, and writes nothing.
    backend.raise_epoch().await.expect("raised");
    let second = granted(backend, &shared()).await;
    force(backend, first.token, None, TTL).await;
    let mut writer = request("n", TTL);
    writer.admission = Admission::Queue;
    assert!(matches!(attempt(backend, &writer).await, Attempt::Held(_)));
    queued(backend).await;
    assert_eq!(shown_tokens(backend).await, [second.token]);
    force(backend, second.token, None, TTL).await;
    assert!(matches!(renew(backend, &second).await, RenewAnswer::Lost(_)));
    let seen = backend.inspect(&name("n")).await.expect("an answer");
    assert_eq!((seen.holders.len(), seen.waiting), (0, Some(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_waited_for_the_writer_does_not_hold_the_kept_name() {
    let fixture = patient().await;
    let backend = &fixture.backend;
    let writer = grant(backend, "n", TTL).await;
    let reader = queued(backend).await;
    force(backend, writer.token, None, TTL).await;
    assert!(shown_tokens(backend).await.is_empty());
    force(backend, writer.token, None, Duration::ZERO).await;
    assert!(granted(backend, &reader).await.token > writer.token);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_behind_a_writer_that_moves_is_not_shown_as_a_holder() {
    let fixture = patient().await;
    let (rival, operator) = (fixture.rival().await, fixture.operator().await);
    let holder = granted(&rival.backend, &shared()).await;
    let mut writer = request("n", TTL);
    writer.admission = Admission::Queue;
    assert!(matches!(attempt(&rival.backend, &writer).await, Attempt::Held(_)));
    queued(&rival.backend).await;
    let node = nodes(&operator).await.remove(1);
    let read = fixture.proxy.once(When::request().containing(&node), Action::Hold);
    let moving = async {
        tokio::time::timeout(TTL, read.hit()).await.expect("the writer's node is read");
        let old = format!("{}/{node}", dir("n"));
        let new = format!("{}/{}.{:016x}{}", dir("n"), &node[..16], 1, &node[33..]);
        let record = String::from_utf8(operator.0.get_data(&old).await.unwrap().0).unwrap();
        operator.put(&new, &record).await;
        operator.0.delete(&old, None).await.unwrap();
        read.release();
    };
    let (shown, ()) = tokio::join!(shown_tokens(&fixture.backend), moving);
    assert_eq!(shown, [holder.token]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_reader_joins_although_each_reader_that_it_sees_leaves_before_its_write() {
    let fixture = patient().await;
    let (distant, near, wanted) = (&fixture.backend, fixture.rival().await, shared());
    let mut held = [granted(&near.backend, &shared()).await, granted(&near.backend, &shared()).await];
    let token = held[0].token;
    let next_copy =
        || fixture.proxy.once(When::request().containing(r#""leasehold.shared":"s""#), Action::Hold);
    let mut copy = next_copy();
    let outrunning = async {
        for _ in 0..3 {
            copy.hit().await;
            for reader in &mut held {
                let next = granted(&near.backend, &shared()).await;
                release(&near.backend, &std::mem::replace(reader, next)).await;
            }
            std::mem::replace(&mut copy, next_copy()).release();
        }
    };
    let joined = tokio::select! {
        joined = granted(distant, &wanted) => joined,
        () = outrunning => panic!("the distant reader keeps losing"),
    };
    assert_eq!(joined.token, token);
    assert!(matches!(renew(distant, &joined).await, RenewAnswer::Renewed { .. }));
    assert!(matches!(release(distant, &joined).await, Released::Released));
}
