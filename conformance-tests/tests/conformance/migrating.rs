//! Two memory stores with a fleet between them, at one stage of its migration, as one store to be judged.

use std::sync::Arc;

use leasehold_conformance::{Fault, FaultInjector, Gate, Gated, Harness};
use leasehold_core::backend::Movable;
use leasehold_core::{
    BackendContext, BackendError, LeaseAdmin, LeaseBackend, LeaseName, MemoryBackend, async_trait,
};
use leasehold_migrate::{Goal, MigratingBackend, Migration, Moved, Stage, decide};
use tokio::sync::Mutex;

use crate::faults::{Breakable, Faults};

pub(crate) struct Migrating {
    stage: Stage,
    faults: [Faults; 2],
    stores: Mutex<Option<[MemoryBackend; 2]>>,
}

impl Migrating {
    pub(crate) fn new(stage: Stage) -> Self {
        Migrating { stage, faults: Default::default(), stores: Mutex::default() }
    }
}

/// Moves a fleet that has no clients yet.
async fn move_to(
    stage: Stage,
    stores: &[MemoryBackend; 2],
    context: &BackendContext,
) -> Result<(), BackendError> {
    let [source, target] = stores.clone().map(|store| Arc::new(store) as Arc<dyn LeaseBackend>);
    let migration = Migration::new(source, target, context.clone())?;
    let goal = Goal::Finish { over_strangers: false };
    while migration.status().await.expect("both stores answer").stage != stage {
        let moved = migration.step(goal).await.expect("both stores answer");
        assert!(matches!(moved, Moved::To(_)), "nobody is there to wait for: {moved:?}");
    }
    if stage == Stage::Draining {
        // As the next step does first.
        let seal = decide::seal(stores[0].epoch().await?).expect("epochs are left");
        stores[0].raise_floor(None, seal).await?;
    }
    if stage == Stage::Target {
        assert_eq!(migration.step(goal).await.expect("answered"), Moved::To(Stage::Target));
        assert_eq!(migration.step(goal).await.expect("answered"), Moved::Done);
    }
    Ok(())
}

impl Migrating {
    /// A client that reaches each store through `wrap`.
    async fn connect_through(
        &self,
        context: BackendContext,
        wrap: impl Fn(Arc<dyn LeaseBackend>) -> Arc<dyn LeaseBackend>,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut stores = self.stores.lock().await;
        if stores.is_none() {
            let made = [MemoryBackend::new(context.clone()), MemoryBackend::new(context.clone())];
            move_to(self.stage, &made, &context).await?;
            *stores = Some(made);
        }
        let made = stores.as_ref().expect("made above");
        let front = |at: usize| {
            let (store, faults) = (made[at].shared_with(context.clone()), self.faults[at].clone());
            wrap(Arc::new(Breakable { store, faults }))
        };
        let (source, target) = (front(0), front(1));
        Ok(Arc::new(MigratingBackend::new(source, target, context)?))
    }
}

#[async_trait]
impl Harness for Migrating {
    fn name(&self) -> &'static str {
        match self.stage {
            Stage::Source => "migrating-source",
            Stage::Draining => "migrating-draining",
            Stage::Target => "migrating-target",
            _ => "migrating-both",
        }
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_through(context, |store| store).await
    }

    fn on_context_clock(&self) -> bool {
        true
    }

    fn fault(&self) -> Option<&dyn FaultInjector> {
        Some(self)
    }

    fn gated(&self) -> Result<&dyn Gated, &'static str> {
        Ok(self)
    }

    fn isolated(&self, _: &str) -> Result<Box<dyn Harness>, &'static str> {
        Ok(Box::new(Migrating::new(self.stage)))
    }
}

#[async_trait]
impl FaultInjector for Migrating {
    fn offers(&self, fault: Fault) -> Result<(), &'static str> {
        match fault {
            Fault::LoseRecord | Fault::LoseNextReply | Fault::CorruptRecord => Ok(()),
            _ => Err("nobody wrote it yet"),
        }
    }

    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String> {
        let stores = self.stores.lock().await;
        let [source, target] = stores.as_ref().ok_or("nobody has connected")?;
        // The last store that answers: in `both`, what the first one has granted is there already.
        let last = usize::from(self.stage != Stage::Source);
        match fault {
            Fault::LoseNextReply => self.faults[last].lose_next_reply(name),
            Fault::CorruptRecord => self.faults.iter().for_each(|faults| faults.corrupt_record(name)),
            _ => {
                source.lose_record(name);
                target.lose_record(name);
            }
        }
        Ok(())
    }
}

/// Each call to one of the two stores is one request.
#[async_trait]
impl Gated for Migrating {
    async fn connect_gated(
        &self,
        context: BackendContext,
        gate: Gate,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        self.connect_through(context, |store| gate.wrap(store)).await
    }
}
