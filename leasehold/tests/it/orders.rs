//! The axum example, as a real process.
#![cfg(feature = "sqlite")]

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold::sqlite::sqlx::{self, Connection, Executor, SqliteConnection};
use leasehold_testkit::{Proc, eventually};

use crate::example::example;

const PATIENCE: Duration = Duration::from_secs(20);

fn post(address: &str, order: u32) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    write!(stream, "POST /orders/{order}/ship HTTP/1.1\r\nHost: orders\r\nConnection: close\r\n\r\n")?;
    Ok(stream)
}

#[test]
fn an_order_ships_once_despite_a_rival_a_disconnect_and_a_shutdown() -> Result<(), Box<dyn std::error::Error>>
{
    let (dir, runtime) = (tempfile::tempdir()?, tokio::runtime::Runtime::new()?);
    let [store, file] = [
        format!("sqlite://{}/leases.db", dir.path().display()),
        format!("{}/orders.db", dir.path().display()),
    ];
    let mut service = Proc::spawn(
        Command::new(example("orders")).args([&store, &file, "127.0.0.1:0"]).stdout(Stdio::piped()),
    )?;
    let line =
        BufReader::new(service.child_mut().stdout.take().expect("piped")).lines().next().expect("a line")?;
    let address = line.trim_start_matches("listening on ");
    let status = |order| io::read_to_string(post(address, order)?).map(|response| response[9..12].to_owned());
    let (locks, mut db) =
        (leasehold::blocking::client(&store)?, runtime.block_on(SqliteConnection::connect(&file))?);

    assert_eq!([status(1)?, status(1)?], ["201", "200"]);
    runtime.block_on(db.execute("INSERT INTO orders VALUES (2, 0x7fffffffffffffff, NULL)"))?;
    assert_eq!(status(2)?, "503", "its token is stale");

    // This transaction holds the next request inside its lock.
    runtime.block_on(db.execute("BEGIN IMMEDIATE"))?;
    let is_locked = || locks.inspect_str("order/3").expect("an answer").free_in.is_some();
    let impatient = post(address, 3)?;
    eventually(PATIENCE, "the order is locked", || is_locked().then_some(()));
    drop(impatient);
    assert_eq!(status(3)?, "409");
    assert!(service.signal(rustix::process::Signal::TERM));
    eventually(PATIENCE, "the listener closes", || TcpStream::connect(address).err());
    runtime.block_on(db.execute("COMMIT"))?;
    assert!(service.wait(PATIENCE, "the service drains").success());

    let shipped = sqlx::query_scalar::<_, i64>("SELECT id FROM orders WHERE parcel IS NOT NULL ORDER BY id");
    assert_eq!(runtime.block_on(shipped.fetch_all(&mut db))?, [1, 3]);
    assert!(!is_locked());
    Ok(())
}
