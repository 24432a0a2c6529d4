//! The mark with which a writer stops further readers, on a store without a queue.

use leasehold_core::{Attempt, Claim, Contention, Mode, Waiter};

use super::*;

struct Marked {
    world: World,
    client: RecordBackend,
    reader: Grant,
    writer: AcquireRequest,
    waiter: Box<dyn Waiter>,
}

impl Marked {
    /// A reader holds the name, and a writer waits for it.
    async fn new() -> Self {
        let mut store = Memory::exact();
        store.options.has_queue = false;
        let world = World::of(store);
        let (client, writer) = (world.client().await, world.request());
        let reader = granted(client.acquire(&reader_of(&world)).await).expect("free");
        let mut waiter = client.waiter(&writer).await.expect("a waiter");
        let Ok(Attempt::Held(seen)) = client.acquire(&writer).await else { panic!("a reader has it") };
        assert!(!is_marked(&world), "a try leaves nothing");
        let written = async {
            while !is_marked(&world) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            () = waiter.wait(&seen) => panic!("the reader still has the name"),
            written = tokio::time::timeout(Duration::from_secs(20), written) => written.expect("a mark"),
        }
        Marked { world, client, reader, writer, waiter }
    }

    async fn refusal(&mut self) -> Option<Contention> {
        match self.world.client().await.acquire(&reader_of(&self.world)).await.expect("an answer") {
            Attempt::Granted(_) => None,
            Attempt::Held(seen) => Some(seen),
        }
    }

    async fn release(&mut self, claim: Claim) {
        let request = ReleaseRequest::new(claim, self.world.clock.now());
        self.client.release(&request).await.expect("an answer");
    }
}

fn reader_of(world: &World) -> AcquireRequest {
    let mut request = world.request();
    request.mode = Mode::Shared;
    request
}

fn is_marked(world: &World) -> bool {
    String::from_utf8_lossy(&world.store.contents.lock().records["lease/job"].1).contains(r#""mark":"#)
}

#[tokio::test]
async fn it_refuses_readers_until_the_writer_has_had_the_name() {
    let mut marked = Marked::new().await;
    assert!(marked.refusal().await.is_some_and(|seen| seen.is_behind_writer));
    marked.release(marked.reader.claim()).await;
    assert!(marked.refusal().await.is_some_and(|seen| seen.is_reserved_for_waiter));
    assert_eq!(marked.client.inspect(&name()).await.expect("an answer").waiting, Some(1));
    let written = granted(marked.client.acquire(&marked.writer).await).expect("free");
    marked.release(written.claim()).await;
    assert!(marked.refusal().await.is_none());
}

#[tokio::test]
async fn a_writer_that_leaves_removes_it() {
    for is_free in [false, true] {
        let mut marked = Marked::new().await;
        if is_free {
            marked.release(marked.reader.claim()).await;
        }
        marked.waiter.leave().await;
        assert!(marked.refusal().await.is_none());
    }
}

#[tokio::test]
async fn a_dead_writers_mark_expires_and_has_not_prolonged_the_reader() {
    let mut marked = Marked::new().await;
    marked.world.clock.advance(TTL + Duration::from_millis(10));
    let seen = marked.world.client().await.inspect(&name()).await.expect("an answer");
    assert!(seen.holders.is_empty(), "{seen:?}");
    assert!(marked.refusal().await.is_none());
}
