//! The suite's failover case catches this store if its commands lose their concerns on the way to the server.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use leasehold_conformance::{FailureKind, Outcome, ReplicaSet, Store, Suite};
use leasehold_core::{BackendContext, async_trait};
use leasehold_testkit::mongodb::MongoSet;
use leasehold_testkit::mongodb::bson::{Document, doc};

use super::*;

/// A message's length, two IDs, opcode and flags, and the type of its only section.
const HEADER_BYTES: usize = 21;

/// Forwards commands with `w=1` and local reads, until either side closes.
fn weaken(mut client: &TcpStream, mut server: &TcpStream) -> io::Result<()> {
    loop {
        let mut message = vec![0; HEADER_BYTES];
        client.read_exact(&mut message)?;
        let mut command = Document::from_reader(client).map_err(io::Error::other)?;
        command.remove("readConcern");
        if command.contains_key("writeConcern") {
            command.insert("writeConcern", doc! { "w": 1 });
        }
        command.to_writer(&mut message).map_err(io::Error::other)?;
        let length = u32::try_from(message.len()).map_err(io::Error::other)?;
        message[..4].copy_from_slice(&length.to_le_bytes());
        server.write_all(&message)?;
    }
}

/// An address that leads to `server` through [`weaken`].
fn relay_to(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(server) else { return };
            std::thread::spawn(move || {
                std::thread::scope(|scope| {
                    scope.spawn(|| (io::copy(&mut &server, &mut &client), client.shutdown(Shutdown::Both)));
                    let _ = (weaken(&client, &server), server.shutdown(Shutdown::Both));
                });
            });
        }
    });
    addr
}

#[derive(Clone)]
struct Weakened(Arc<MongoSet>);

#[async_trait]
impl ReplicaSet for Weakened {
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut config = config(relay_to(self.0.primary().addr()), "weak");
        config.is_direct = true;
        Ok(Arc::new(leasehold_mongodb::connect(config, context).await?))
    }

    async fn hold_replication(&self) -> Result<(), String> {
        self.0.hold_replication();
        Ok(())
    }

    async fn replace_primary(&self) -> Result<(), String> {
        self.0.replace_primary();
        Ok(())
    }
}

#[test]
fn the_failover_case_catches_writes_with_w_1() {
    let set = Weakened(Arc::new(MongoSet::start().expect("a replica set")));
    let harness = move || {
        let (usual, failing) = (set.clone(), set.clone());
        let store = Store::of_any("weakened", move |context| {
            let set = usual.clone();
            async move { set.connect(context).await }
        });
        Box::new(store.with_replica_set(move || std::future::ready(Ok(failing.clone())))) as _
    };
    let (suite, mut rows) = (Suite::new(harness).expect("connected"), Vec::new());
    suite.run(&Suite::chosen("failover/"), 1, &AtomicBool::new(false), |row| rows.push(row));
    let is_caught =
        matches!(&rows[0].outcome, Outcome::Failed(why) if why.contains("a rival was granted the name"));
    assert!(is_caught && rows[0].failure == Some(FailureKind::Safety), "{rows:?}");
}
