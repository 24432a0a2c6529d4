//! Quorums by URL: what is written right works, and what is not is refused before anything is held.

use leasehold::{ConnectError, ErrorKind, LeaseClient, Settings, TryAcquire, Watchdog, connect};

/// As `:` and `/` are written within a parameter.
fn encoded(url: &str) -> String {
    url.replace(':', "%3A").replace('/', "%2F")
}

async fn is_granted(url: &str, watchdog: &Watchdog) -> bool {
    let store = connect(url, watchdog).await.unwrap_or_else(|e| panic!("{url}: {e}"));
    assert_eq!(store.profile().name, "quorum");
    let client = LeaseClient::with_backend(store, watchdog);
    let name = "job".parse().expect("legal");
    match client.try_acquire(&name, &Settings::new()).await.expect("a majority answers") {
        TryAcquire::Granted(lease) => {
            // Held as long as the process lives.
            std::mem::forget(lease);
            true
        }
        TryAcquire::Held(_) => false,
    }
}

#[tokio::test]
async fn both_ways_to_write_a_quorum_name_the_same_one() {
    let watchdog = Watchdog::start().expect("threads");
    assert!(is_granted("memory+quorum://quorum-a,quorum-b,quorum-c?max_ttl=60m", &watchdog).await);
    let nodes = ["quorum-b", "quorum-c", "quorum-a"].map(|host| encoded(&format!("memory://{host}")));
    let url = format!("quorum:?max_ttl=60m&node={}", nodes.join("&node="));
    assert!(!is_granted(&url, &watchdog).await, "granted twice");
    let store = connect(&url, &watchdog).await.expect("all nodes are here");
    assert_eq!(store.profile().ttl_max.as_secs(), 3600);
}

#[tokio::test]
async fn what_is_no_quorum_is_refused_with_a_reason() {
    let watchdog = Watchdog::start().expect("threads");
    for (url, told) in [
        ("quorum:", "quorum:?node=URL"),
        ("quorum://a,b,c", "quorum:?node=URL"),
        ("quorum:?nodes=x", "did you mean \"node\""),
        ("memory+quorum://q1,q2", "at least 3"),
        ("memory+quorum://q1,q2,q3?max_ttl=soon", "a time such as"),
        ("memory+quorum://q1,q2,q3?max_ttl=1ms", "longest ttl"),
        ("memory+quorum://q1,q2,q1", "one store"),
        ("quorum:?node=redis%3A%2F%2Fa%2F1&node=redis%3A%2F%2Fa%2F2&node=memory%3A", "on one server"),
        (
            "quorum:?node=redis%3A%2F%2Fa%3Fnamespace%3Dx&node=redis%3A%2F%2Fb&node=memory%3A",
            "different namespaces",
        ),
        ("memory+quorum://q1:1,q2,q3", "named by one word"),
        ("memroy+quorum://q1,q2,q3", "memory"),
        ("quorum:?node=memory%3A&node=memory%2Bquorum%3A%2F%2Fa&node=memory%3A", "not a quorum"),
    ] {
        let error: ConnectError =
            connect(url, &watchdog).await.err().unwrap_or_else(|| panic!("{url} was taken"));
        assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{url}: {error}");
        assert!(error.to_string().contains(told), "{url}: {error}");
    }
}

#[tokio::test]
async fn a_member_of_another_quorum_is_refused() {
    let watchdog = Watchdog::start().expect("threads");
    let _ours = connect("memory+quorum://our1,our2,our3", &watchdog).await.expect("founded");
    let _theirs = connect("memory+quorum://their1,their2,their3", &watchdog).await.expect("founded");
    let error = connect("memory+quorum://their1,our2,our3", &watchdog).await.expect_err("two quorums");
    assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{error}");
    assert!(error.to_string().contains("belong to different quorums"), "{error}");
    connect("memory+quorum://empty,our2,our3", &watchdog).await.expect("an empty node may replace one");
}

#[tokio::test]
async fn an_even_number_of_nodes_works_with_a_warning() {
    let told = leasehold_testkit::events::Told::by("leasehold::quorum");
    let watchdog = Watchdog::start().expect("threads");
    assert!(is_granted("memory+quorum://even1,even2,even3,even4", &watchdog).await);
    assert_eq!(told.all().iter().filter(|event| event.contains("even number")).count(), 1);
}

#[tokio::test]
async fn other_terms_than_the_founders_are_refused() {
    let watchdog = Watchdog::start().expect("threads");
    let _founder = connect("memory+quorum://t1,t2,t3", &watchdog).await.expect("founded");
    for url in ["memory+quorum://t1,t2,t3?max_ttl=3s", "memory+quorum://t1,t2,t3,t4,t5"] {
        let error = connect(url, &watchdog).await.expect_err(url);
        assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{error}");
        assert!(error.to_string().contains("founded with 3 nodes and max_ttl=600000ms"), "{error}");
    }
}

#[tokio::test]
async fn internal_leases_fit_a_short_max_ttl() -> Result<(), Box<dyn std::error::Error>> {
    let client = leasehold::client("memory+quorum://short1,short2,short3?max_ttl=4s").await?;
    let (name, ttl) = ("pool".parse()?, client.profile().ttl_max);
    client.lock("pool").ttl(ttl).limit(2).acquire().await?.release().await?;
    client.set_limit(&name, 3).await?;
    assert_eq!(client.limit_of(&name).await?, Some((3, true)));
    client.reset_limit(&name).await?;

    let once = client.lock("report").ttl(ttl).once_for("march");
    once.run(async |_| Ok::<_, leasehold::Error>(())).await?;
    assert_eq!(client.lock("report").ttl(ttl).reset_periods(None).await?.len(), 1);
    client.collect_garbage().await?;
    Ok(())
}
