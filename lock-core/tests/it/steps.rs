//! Steps need an exclusive lease.

use leasehold_core::testing::TestStore;
use leasehold_core::{Error, StepError, StepLog};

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
