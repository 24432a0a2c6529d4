//! Steps need an exclusive lease, and a reset deletes a finished log.

use leasehold_core::testing::TestStore;
use leasehold_core::{Error, Schedule, StepError, StepLog};

#[tokio::test]
async fn a_permit_and_a_reader_have_no_step_log() -> Result<(), Error> {
    let client = TestStore::new()?.client();
    for lock in [client.lock("permits").limit(2), client.lock("readers").shared()] {
        let lease = lock.acquire().await?;
        let (name, token) = (lease.name(), lease.token());
        let errors = [
            lease.steps("job").await.err(),
            StepLog::open(&client, name, token, "job").await.err(),
            StepLog::verify(&client, name, token, "job").await.err(),
        ];
        for error in errors {
            assert!(matches!(error, Some(StepError::NotExclusive { .. })), "{name}: {error:?}");
        }
        lease.complete().await?;
    }
    for name in ["permits", "readers", "building#permit-office"] {
        client.lock(name).run(async |lease| lease.steps("job").await.map(drop)).await??;
    }
    Ok(())
}

#[tokio::test]
async fn a_reset_deletes_the_finished_log_of_its_period_and_no_other() -> Result<(), Error> {
    let rows =
        [(true, None, false), (true, Some("march"), false), (true, Some("april"), true), (false, None, true)];
    for (is_finished, reset, stays) in rows {
        let client = TestStore::new()?.client();
        let lock = client.lock("n");
        let lease = lock.acquire().await?;
        StepLog::open(&client, lease.name(), lease.token(), "job").await?.record("export", b"").await?;
        if is_finished {
            StepLog::mark_finished(&lease, "march").await?;
        }
        lock.clone().once_for("march").mark_done(&lease).await?;
        lease.complete().await?;

        lock.reset_periods(reset.map(|key| Schedule::Key(key.to_owned()))).await?;
        let lease = lock.acquire().await?;
        let log = StepLog::open(&client, lease.name(), lease.token(), "job").await?;
        assert_eq!(log.result("export").await?.is_some(), stays, "{is_finished}, {reset:?}");
    }
    Ok(())
}
