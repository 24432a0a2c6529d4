//! The model is compared in real time too: a store whose grants or kept names end at another time than they should is
//! found by it, and not only by the cases about expiry.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_conformance::{CASES, Factory, Limits, Store, run_case};
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, BootTime, Clock as _, Contention, Facets,
    Inspection, LeaseBackend, LeaseName, MemoryBackend, OwnerId, Profile, ReleaseRequest, Released,
    RenewAnswer, Renewal, SystemClock, Waiter, async_trait,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    /// A grant that has run out, and is not shown any more, keeps the name taken for three seconds.
    ExpiredNameStaysTaken,
    /// A kept name is free after a quarter of its time.
    KeptNameIsFreeEarly,
}

#[derive(Debug)]
struct Defective {
    memory: MemoryBackend,
    defect: Option<Defect>,
    /// Whose each name was last, and until when.
    last: Arc<Mutex<HashMap<LeaseName, (OwnerId, BootTime)>>>,
}

#[async_trait]
impl LeaseBackend for Defective {
    fn profile(&self) -> &Profile {
        self.memory.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let last = self.last.lock().expect("nobody panics under it").get(&request.name).copied();
        if let Some((owner, until)) = last
            && self.defect == Some(Defect::ExpiredNameStaysTaken)
            && owner != request.owner
            && (until..until + Duration::from_secs(3)).contains(&SystemClock.now())
        {
            return Ok(Attempt::Held(Contention::new(None, None)));
        }
        let answer = self.memory.acquire(request).await?;
        if let Attempt::Granted(grant) = &answer {
            let last = (grant.owner, grant.anchor + grant.ttl);
            self.last.lock().expect("nobody panics under it").insert(grant.name.clone(), last);
        }
        Ok(answer)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let answers = self.memory.renew(renewals).await;
        let mut last = self.last.lock().expect("nobody panics under it");
        for (renewal, answer) in renewals.iter().zip(&answers) {
            if let Ok(RenewAnswer::Renewed { anchor, ttl, .. }) = answer {
                last.insert(renewal.claim.name.clone(), (renewal.claim.owner, *anchor + *ttl));
            }
        }
        answers
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let mut shorter = request.clone();
        if self.defect == Some(Defect::KeptNameIsFreeEarly) {
            shorter.keep_for /= 4;
        }
        self.last.lock().expect("nobody panics under it").remove(&request.claim.name);
        self.memory.release(&shorter).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.memory.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.memory.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        Facets::default()
    }

    async fn close(&self) {
        self.memory.close().await;
    }
}

/// What the model says of the store with this defect.
fn judged(defect: Option<Defect>) -> Result<(), String> {
    let factory: Factory = Arc::new(move || {
        let (first, last) = (Mutex::<Option<MemoryBackend>>::default(), Arc::default());
        let connect = move |context: BackendContext| {
            let mut first = first.lock().expect("nobody panics under it");
            let store = first.get_or_insert_with(|| MemoryBackend::new(context.clone()));
            let memory = store.shared_with(context);
            let last = Arc::clone(&last);
            async move { Ok(Defective { memory, defect, last }) }
        };
        Box::new(Store::new("defective", connect))
    });
    let case = CASES.iter().find(|case| case.name == "model/random_calls_agree_with_the_model");
    run_case(
        case.expect("in the table"),
        &factory,
        Limits { case: Duration::from_secs(50), ..Limits::default() },
    )
}

#[test]
fn a_store_that_ends_on_time_agrees() {
    judged(None).expect("store and model agree");
}

#[test]
fn an_expired_name_that_stays_taken_is_found() {
    let why = judged(Some(Defect::ExpiredNameStaysTaken)).expect_err("a defect");
    println!("{why}");
    assert!(
        why.contains("Pass {") && why.contains("expected a grant of a name that nobody else holds"),
        "{why}"
    );
}

#[test]
fn a_kept_name_that_is_free_early_is_found() {
    let why = judged(Some(Defect::KeptNameIsFreeEarly)).expect_err("a defect");
    println!("{why}");
    assert!(why.contains("keep: true"), "{why}");
}
