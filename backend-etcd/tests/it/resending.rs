//! A write is applied, its reply is late, and the client sends it again.

use leasehold_core::{
    Effect, ForceRelease, LeaseAdmin, LeaseBackend, LostCause, Mode, ReleaseRequest, Released, RenewAnswer,
};
use leasehold_testkit::etcd::EtcdOptions;
use leasehold_testkit::proxy::{Action, Proxy, Rule, When};

use crate::support::*;

/// Withholds the reply to the next write that compares the present value of `key`.
fn withhold_reply(fixture: &Fixture, key: &str) -> Rule {
    let value = fixture.server.must(["get", "--print-value-only", key]);
    fixture.proxy.once(When::reply_to_request().containing(value.trim()), Action::Hold)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_release_is_no_loss_and_hides_none() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let late = withhold_reply(&fixture, &key("n"));
    let released = release(&fixture.backend, &held).await;
    assert!(matches!(released, Released::Released) && late.hits() == 1, "{released:?}");

    let held = grant(&fixture.backend, "n", TTL).await;
    let late = withhold_reply(&fixture, &key("n"));
    let force = ForceRelease::new(name("n"), held.token, "ops", "stuck", std::time::Duration::ZERO, now());
    fixture.rival().await.force_release(&force).await.expect("forced");
    let released = release(&fixture.backend, &held).await;
    assert!(matches!(released, Released::AlreadyReleased) && late.hits() == 1, "{released:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_forced_release_reports_that_it_ended_the_grant() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    // The note compares the same value, so the rule matches the protobuf of a delete of the key.
    let delete = When::reply_to_request().containing("\x1a\x13\x0a\x11leasehold/lease/n");
    let late = fixture.proxy.once(delete, Action::Hold);
    let force = ForceRelease::new(name("n"), held.token, "ops", "stuck", std::time::Duration::ZERO, now());
    let released = fixture.backend.force_release(&force).await.expect("forced");
    assert!(matches!(released, Released::Released) && late.hits() == 1, "{released:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resent_release_that_does_not_find_its_kept_record_has_an_unknown_effect() {
    let fixture = Fixture::with(EtcdOptions::new(), |config| config.op_timeout = TTL).await;
    for is_forced in [false, true] {
        let held = grant(&fixture.backend, "n", TTL).await;
        // A record without an owner.
        let copies = fixture.proxy.always(When::request().containing("lease 1\n-\n"), Action::Hold);
        let mut force =
            ForceRelease::new(name("n"), held.token, "ops", "stuck", std::time::Duration::ZERO, now());
        let mut release = ReleaseRequest::new(held.claim(), now());
        (force.keep_for, release.keep_for) = (TTL, TTL);
        let releasing = match is_forced {
            true => fixture.backend.force_release(&force),
            false => fixture.backend.release(&release),
        };
        let deleting = async {
            until("it is resent", TTL, async || (copies.hits() > 1).then_some(())).await;
            fixture.server.must(["del", &key("n")]);
            copies.cancel();
            copies.release();
        };
        let error = tokio::join!(releasing, deleting).0.expect_err("the name is not kept");
        assert!(error.effect() == Effect::Unknown && error.message().contains("was kept"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_acquire_whose_grant_ends_meanwhile_gets_a_new_one() {
    let fixture = Fixture::with(EtcdOptions::new(), |config| config.op_timeout = TTL).await;
    let request = request("n", TTL);
    let first = granted(&fixture.backend, &request).await;
    // The refusal that still shows the first grant.
    let value = fixture.server.must(["get", "--print-value-only", &key("n")]);
    let late = fixture.proxy.always(When::reply().containing(value.trim()), Action::Hold);
    let ending = async {
        until("it is refused", TTL, async || (late.hits() > 0).then_some(())).await;
        fixture.server.must(["del", &key("n")]);
        late.cancel();
        late.release();
    };
    let (second, ()) = tokio::join!(granted(&fixture.backend, &request), ending);
    assert!(second.token > first.token, "{first:?}, then {second:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_copy_of_an_acquire_undoes_no_forced_release() {
    let fixture = Fixture::with(EtcdOptions::new(), |config| config.op_timeout = TTL).await;
    let rival = fixture.rival().await;
    // The name, the mode, whether it joins another reader, and whether only its owner is forced out.
    for (text, mode, joins, is_single) in [
        ("writer", Mode::Exclusive, false, false),
        ("group", Mode::Shared, false, false),
        ("first", Mode::Shared, false, true),
        ("second", Mode::Shared, true, true),
    ] {
        let (mut asked, mut other) = (request(text, TTL), request(text, TTL));
        (asked.mode, other.mode) = (mode, mode);
        if joins {
            granted(&rival, &other).await;
            // Having met the group, the client looks first, so its first write is the join.
            refusal(&fixture.backend, text, TTL).await;
        }
        let late = fixture.proxy.once(When::request().containing(asked.owner.to_hex()), Action::HoldLast);
        let held = granted(&fixture.backend, &asked).await;
        let mut force =
            ForceRelease::new(name(text), held.token, "ops", "stuck", std::time::Duration::ZERO, now());
        force.fingerprint = is_single.then(|| held.owner.fingerprint());
        assert!(matches!(rival.force_release(&force).await, Ok(Released::Released)), "{text}");
        assert_eq!(late.hits(), 1, "{text}: the first copy is still under way");
        let before = fixture.server.proposals();
        late.release();
        until("the late copy", TTL, async || (fixture.server.proposals() > before).then_some(())).await;
        let answer = renew(&fixture.backend, &held).await;
        assert!(matches!(answer, RenewAnswer::Lost(LostCause::Revoked { .. })), "{text}: {answer:?}");
        if mode == Mode::Shared {
            // A new attempt is welcome, even of that owner.
            granted(&fixture.backend, &asked).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_token_renews_a_later_grant_to_the_same_owner() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    for (text, is_later) in [("later", true), ("earlier", false)] {
        let asked = request(text, TTL);
        let first = granted(&fixture.backend, &asked).await;
        release(&rival, &first).await;
        let second = granted(&rival, &asked).await;
        let answer = renew(&fixture.backend, if is_later { &second } else { &first }).await;
        assert_eq!(matches!(answer, RenewAnswer::Renewed { .. }), is_later, "{text}: {answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_raise_adds_one_epoch() {
    let fixture = Fixture::new().await;
    let late = withhold_reply(&fixture, "leasehold/meta");
    assert_eq!((fixture.backend.raise_epoch().await.expect("raised"), late.hits()), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_closed_while_idle_fails_no_renewal() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    renew(&fixture.backend, &held).await;
    for close in [Proxy::cut, Proxy::reset] {
        assert!(close(&fixture.proxy) > 0);
        until("it reconnects unasked", TTL, async || (fixture.proxy.connections() > 0).then_some(())).await;
        assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    }
}
