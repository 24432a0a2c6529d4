//! What keys write to the binlog, and what single-use names leave in the table.

use leasehold_core::{Error, LeaseClient};
use leasehold_record::note;

use super::*;

#[tokio::test]
async fn a_key_among_300_logs_at_most_80_kb() -> Result<(), Error> {
    let options = ["--log-bin=bin", "--binlog-format=ROW", "--server-id=1"].map(String::from);
    let server = MysqlServer::start(&options).expect("a server");
    let client = LeaseClient::new(connect(&config(&server, "keys")).await?, &WATCHDOG);
    let mut logged = Vec::new();
    for keys in [0..300, 300..320] {
        for key in keys {
            client
                .lock("invoices")
                .once_for(format!("inv-{key:07}"))
                .run(async |_| Ok::<_, Error>(()))
                .await?;
        }
        let size =
            |log: &str| log.split_whitespace().nth(1).expect("a size").parse::<u64>().expect("a number");
        logged.push(server.sql("SHOW BINARY LOGS").lines().map(size).sum::<u64>());
    }
    let each = (logged[1] - logged[0]) / 20;
    println!("{each} bytes for a key");
    assert!((1..=80_000).contains(&each));
    assert_eq!(client.lock("invoices").finished_periods().await?.len(), 320);
    Ok(())
}

#[tokio::test]
async fn a_client_removes_names_limits_and_keys_by_itself() -> Result<(), Error> {
    let client =
        LeaseClient::new(connect(&config(&SERVER, "growth")).await?, &WATCHDOG).with_hurried_clean_up();
    client.lock("user").limit(2).run(async |_| ()).await?;
    let mail = client.lock("mail").once_for("k").forget_after(Duration::from_millis(1));
    mail.run(async |_| Ok::<_, Error>(())).await?;
    let is_empty =
        || SERVER.sql("SELECT name FROM growth_records ORDER BY name") == format!("meta\n{}", note::key());
    eventually(Duration::from_secs(30), "only the floor and the note are left", || is_empty().then_some(()));
    Ok(())
}
