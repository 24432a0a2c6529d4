//! Periodic jobs: what is recorded, what is skipped, and the record of earlier releases.

use std::time::Duration;

use leasehold_core::testing::TestStore;
use leasehold_core::{
    Clock, Error, ErrorKind, Fenced, ForceRelease, InvalidLock, Lease, LeaseClient, OncePer, PeriodOffset,
    PeriodWarning, Schedule, Settings, Stale,
};

use crate::support::name;

const HOUR: Duration = Duration::from_secs(3600);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
/// 2027-03-27T12:00:00Z.
pub(crate) const NOON_MS: u64 = 1_806_148_800_000;

pub(crate) async fn runs(job: OncePer) -> Result<bool, Error> {
    Ok(job.run(async |_: &Lease| Ok::<_, Error>(())).await?.is_some())
}

pub(crate) fn at_noon() -> Result<(TestStore, LeaseClient), Error> {
    let store = TestStore::new()?;
    store.clock().set_unix_micros(NOON_MS * 1_000);
    let client = store.client();
    Ok((store, client))
}

pub(crate) async fn put_record(client: &LeaseClient, text: &str) -> Result<(), Error> {
    let (lease, values) =
        (client.lock("n").acquire().await?, client.backend().facets().fenced.expect("values"));
    let put = values.put(&name("leasehold:once/n"), "done", text.as_bytes(), lease.token()).await?;
    assert_eq!(put, Fenced::Accepted);
    Ok(lease.complete().await?)
}

/// The record's time of the latest run, which is all that its oldest form has.
pub(crate) async fn latest_run(client: &LeaseClient) -> Result<Option<u64>, Error> {
    #[derive(serde::Deserialize)]
    struct Record {
        requested_unix_ms: u64,
    }
    let values = client.backend().facets().fenced.expect("values");
    let found = values.get(&name("leasehold:once/n"), "done").await?;
    Ok(found.map(|found| serde_json::from_slice::<Record>(&found.value).expect("readable").requested_unix_ms))
}

#[tokio::test]
async fn each_length_has_its_own_record() -> Result<(), Error> {
    let (_store, client) = at_noon()?;
    for expected in [true, false] {
        for length in [HOUR, DAY] {
            assert_eq!(runs(client.lock("n").once_per(length)).await?, expected, "{length:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn work_that_was_stopped_is_not_recorded() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    let job = client.lock("n").max_hold(Duration::from_secs(5)).once_per(DAY);
    let cut_off = job.run(async |lease| {
        lease.mark_cut_off();
        Ok::<_, Error>(())
    });
    assert_eq!(cut_off.await?, Some(()));
    assert!(!job.is_done().await?, "work that was cut off");
    let late = job.run(async |lease| {
        store.clock().advance(Duration::from_secs(6));
        assert!(lease.check().is_err());
        Ok::<_, Error>(())
    });
    assert!(matches!(late.await, Err(Error::Lost(_))));
    assert!(!job.is_done().await?, "work that returned early because its lease had ended");
    Ok(())
}

#[tokio::test]
async fn a_waiter_that_skips_takes_no_min_hold() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    let (lease, rival) = (client.lock("n").acquire().await?, store.rival()?);
    let job = rival.lock("n").settings(Settings::new().min_hold(HOUR)).once_per(DAY);
    let mut waiter = Box::pin(runs(job.clone()));
    assert!(futures_util::future::poll_immediate(&mut waiter).await.is_none());
    job.mark_done(&lease).await?;
    lease.complete().await?;
    assert!(!waiter.await?);
    client.lock("n").try_run(async |_| ()).await
}

#[tokio::test]
async fn a_record_without_periods_counts_for_every_length_and_stays_readable() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    let every = |length| runs(client.lock("n").once_per(length));
    put_record(&client, &format!(r#"{{"requested_unix_ms":{NOON_MS}}}"#)).await?;
    assert!(!every(HOUR).await? && !every(DAY).await?);
    store.clock().set_unix_micros((NOON_MS + 3_600_000) * 1_000);
    assert!(every(HOUR).await?);
    assert!(!every(DAY).await?, "the hourly run erased the earlier release's");
    assert_eq!(latest_run(&client).await?, Some(NOON_MS + 3_600_000));
    Ok(())
}

#[tokio::test]
async fn a_newer_record_is_refused() -> Result<(), Error> {
    let (_store, client) = at_noon()?;
    put_record(&client, r#"{"format":2,"requested_unix_ms":1}"#).await?;
    let refused = runs(client.lock("n").once_per(HOUR)).await;
    assert!(matches!(&refused, Err(Error::Backend(e)) if e.kind() == ErrorKind::Corrupt), "{refused:?}");
    Ok(())
}

#[tokio::test]
async fn an_old_key_does_not_displace_the_current_one() -> Result<(), Error> {
    let (_store, client) = at_noon()?;
    let key = |key| runs(client.lock("n").once_for(key));
    assert!(key("monday").await? && key("wednesday").await?);
    assert!(!key("monday").await?, "a late host with a finished key");
    assert!(key("tuesday").await?, "a late host with a key that never ran");
    assert!(!key("wednesday").await?);
    assert_eq!(latest_run(&client).await?, None, "a key would suppress a job of an earlier release");
    put_record(&client, &format!(r#"{{"requested_unix_ms":{NOON_MS}}}"#)).await?;
    assert!(!key("wednesday").await? && key("thursday").await?);
    Ok(())
}

#[tokio::test]
async fn an_invalid_key_is_refused() -> Result<(), Error> {
    let (_store, client) = at_noon()?;
    for bad in ["", " ", "a\nb", &"k".repeat(Schedule::KEY_BYTES_MAX + 1)] {
        let refused = client.lock("n").once_for(bad).is_done().await;
        assert!(matches!(refused, Err(Error::Invalid(InvalidLock::PeriodKey))), "{bad:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_waiter_that_crosses_a_boundary_runs_and_records_its_own_period() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    let (lease, job) = (client.lock("n").acquire().await?, store.rival()?.lock("n").once_per(HOUR));
    let mut waiter = Box::pin(job.run_with_period(async |_, period| Ok::<_, Error>(period)));
    assert!(futures_util::future::poll_immediate(&mut waiter).await.is_none());
    store.clock().set_unix_micros((NOON_MS + 3_600_000) * 1_000);
    lease.complete().await?;
    let period = waiter.await?.expect("it ran");
    assert_eq!(
        (&*period.label, period.unix_ms),
        ("2027-03-27T12:00:00Z", Some(NOON_MS..NOON_MS + 3_600_000))
    );
    assert!(runs(job.clone()).await?, "the next hour");
    // `job` was created at noon.
    client.lock("n").run(async |lease| job.mark_done(lease).await).await??;
    assert!(!runs(job.clone()).await?, "an earlier period replaced a later one");
    Ok(())
}

#[tokio::test]
async fn a_reset_forgets_one_schedule_or_all_and_fences_out_former_holders() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    let lock = client.lock("n").wait(Duration::ZERO);
    let jobs = [
        lock.clone().once_per(HOUR),
        lock.clone().once_per(DAY),
        lock.clone().once_for("a"),
        lock.clone().once_for("b"),
    ];
    let run_all = async || {
        let mut ran = Vec::new();
        for job in &jobs {
            ran.push(runs(job.clone()).await?);
        }
        Ok::<_, Error>(ran)
    };
    assert_eq!(run_all().await?, [true; 4]);
    let finished = lock.finished_periods().await?;
    let labels: Vec<_> = finished.iter().flat_map(|run| &run.period).map(|period| &period.label).collect();
    assert_eq!(labels, ["2027-03-27T12:00:00Z", "2027-03-27T00:00:00Z", "a", "b"]);
    assert_eq!(lock.reset_periods(Some(Schedule::Every(DAY))).await?, finished[1..2]);
    assert_eq!(lock.reset_periods(Some(Schedule::Key("a".into()))).await?, finished[2..3]);
    assert_eq!(run_all().await?, [false, true, true, false]);

    let former = lock.acquire().await?;
    assert!(lock.reset_periods(None).await.is_err_and(|error| error.is_held()));
    let request =
        ForceRelease::new(name("n"), former.token(), "test", "test", Duration::ZERO, store.clock().now());
    client.backend().facets().admin.expect("admin").force_release(&request).await?;
    assert_eq!(lock.reset_periods(None).await?.len(), 4);
    assert!(matches!(jobs[0].mark_done(&former).await, Err(Error::Other(error)) if error.is::<Stale>()));
    assert_eq!(latest_run(&client).await?, None);
    assert_eq!(run_all().await?, [true; 4]);
    Ok(())
}

#[tokio::test]
async fn an_offset_gives_an_early_run_its_period_on_every_host() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    let plain = client.lock("n").once_per(HOUR);
    let early = plain.clone().offset(PeriodOffset::earlier(HOUR / 60));
    let warning = async |job: &OncePer| job.current().status().await.map(|status| status.warning);
    let at_second = |second: u64| store.clock().set_unix_micros((NOON_MS + second * 1_000) * 1_000);
    assert!(runs(plain.clone()).await?);
    at_second(3_540);
    assert_eq!(warning(&plain).await?, None);
    at_second(3_598);
    assert!(
        matches!(warning(&plain).await?, Some(PeriodWarning::SkippedNearEnd { left, .. }) if left.as_secs() == 2)
    );
    assert_eq!(warning(&plain.clone().offset(PeriodOffset::ZERO)).await?, None);
    let label = early.run_with_period(async |_, period| Ok::<_, Error>(period.label)).await?;
    assert_eq!(label.as_deref(), Some("2027-03-27T13:00:00Z"));
    assert_eq!(client.lock("n").finished_periods().await?[0].requested_unix_ms, NOON_MS + 3_598_000);
    assert_eq!(latest_run(&client).await?, Some(NOON_MS + 3_658_000));
    at_second(3_601);
    assert!(!runs(early.clone()).await? && !runs(plain.clone()).await?);
    assert_eq!(warning(&early).await?, None);
    assert!(matches!(warning(&plain).await?, Some(PeriodWarning::OtherOffset { .. })));
    at_second(7_201);
    assert!(!runs(plain.clone().offset(PeriodOffset::later(HOUR / 60))).await? && runs(early).await?);
    for bad in [plain, client.lock("n").once_for("k")] {
        let refused = runs(bad.offset(PeriodOffset::earlier(HOUR))).await;
        assert!(matches!(refused, Err(Error::Invalid(InvalidLock::PeriodOffset))));
    }
    Ok(())
}

#[tokio::test]
async fn work_has_any_error_type_and_a_try_does_not_wait() -> Result<(), Error> {
    let (store, client) = at_noon()?;
    let (job, held) = (client.lock("n").once_for("k"), store.rival()?.lock("n").acquire().await?);
    // Spawned, so that the futures must be `Send`.
    let task = tokio::spawn(async move {
        let busy = job.try_run(async |_| std::io::Result::Ok(())).await.expect_err("held");
        assert!(busy.downcast::<Error>().is_ok_and(|error| error.is_held()));
        held.complete().await?;
        assert_eq!(job.run_unflattened(async |_| Err::<(), _>(7)).await?, Err(7));
        for expected in [Some(1), None] {
            assert_eq!(job.run_unflattened(async |_| "1".parse::<u8>()).await?, Ok(expected));
        }
        assert_eq!(client.lock("n").finished_periods().await?, client.lock("n").reset_periods(None).await?);
        Ok(())
    });
    task.await.expect("no panic")
}
