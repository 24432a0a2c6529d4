//! What the conformance suite asks of a record store that is not built in.

use leasehold_conformance::{Need, Store};

use super::{Memory, World};

#[tokio::test]
async fn the_cases_for_readers_apply_to_any_store() {
    for has_queue in [true, false] {
        let mut store = Memory::exact();
        (store.options.name, store.options.has_queue) = ("table", has_queue);
        let world = World::of(store.clone());
        let backend = world.client().await;
        let harness = Store::new("table", move |context| {
            let store = store.clone();
            async move { store.connect(context, None).await }
        });
        for need in [Need::NATIVE_READERS, Need::READER_LIST] {
            let met = need.met(&harness, &backend);
            assert!(met.is_ok(), "{need:?}: {met:?}");
        }
    }
}
