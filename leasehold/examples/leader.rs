//! Of all processes that run this against one store, one leads at a time. The second argument limits the terms.
//!
//! ```sh
//! cargo run -p leasehold --example leader -- sqlite:///tmp/leader.db   # in two terminals
//! ```

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let url = args.next().unwrap_or_else(|| "memory://leader".to_owned());
    let terms = args.next().map_or(Ok(u64::MAX), |terms| terms.parse())?;

    let election = leasehold::client(&url).await?.election("leader/example").ttl(Duration::from_secs(10));
    for _ in 0..terms {
        election.run(lead).await?;
    }
    Ok(())
}

/// One term. It is dropped if the lease is lost. Pass the token with every write.
async fn lead(lease: &leasehold::Lease) {
    println!("leading with token {}", lease.token());
    tokio::time::sleep(Duration::from_millis(600)).await;
    println!("resigned with token {}", lease.token());
}
