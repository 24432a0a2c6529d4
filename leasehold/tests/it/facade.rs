//! The facade from outside: URLs in, backends and typed errors out.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{
    BackendError, ConnectError, Demand, Effect, ErrorKind, LeaseClient, MemoryBackend, Registry,
    RegistryError, Settings, TryAcquire, Wait, Watchdog, connect,
};

async fn refused(url: &str) -> ConnectError {
    let watchdog = Watchdog::start().expect("threads");
    connect(url, &watchdog).await.err().unwrap_or_else(|| panic!("{url} was taken"))
}

#[tokio::test]
async fn memory_stores_of_one_name_are_one_store() {
    let (one, two) = (Watchdog::start().expect("threads"), Watchdog::start().expect("threads"));
    let a = LeaseClient::with_backend(connect("memory://shared", &one).await.expect("there"), &one);
    let b = LeaseClient::with_backend(connect("memory://shared/", &two).await.expect("there"), &two);
    let c = LeaseClient::with_backend(connect("memory://other", &two).await.expect("there"), &two);
    let name = "n".parse().expect("legal");
    let Ok(TryAcquire::Granted(lease)) = a.try_acquire(&name, &Settings::new()).await else {
        panic!("the first is granted")
    };
    assert!(matches!(b.try_acquire(&name, &Settings::new()).await, Ok(TryAcquire::Held(_))));
    assert!(matches!(c.try_acquire(&name, &Settings::new()).await, Ok(TryAcquire::Granted(_))));
    // Closing one handle closes no other.
    a.shutdown(std::time::Duration::from_secs(1)).await;
    drop(lease);
    assert!(b.inspect(&name).await.is_ok());
}

#[tokio::test]
async fn typing_errors_are_typed_and_name_what_was_meant() {
    let error = refused("memroy://x").await;
    assert!(matches!(&error, ConnectError::UnknownScheme { suggestion: Some(s), .. } if s == "memory"));
    assert!(error.to_string().contains("did you mean \"memory\"?"), "{error}");
    assert_eq!(error.kind(), ErrorKind::ConfigInvalid);
    let error = refused("memory://x?namespace=y").await;
    assert!(matches!(error, ConnectError::UnknownParameter { .. }), "{error}");
    for wrong in ["memory://a/b", "memory://a:1", "memory://a,b", "memory", "", "nosuch://u:hunter2@h"] {
        let error = refused(wrong).await;
        assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{wrong}: {error}");
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn what_is_demanded_is_there_or_refused_with_the_reason() {
    let watchdog = Watchdog::start().expect("threads");
    assert!(connect("memory://demands?demand=fenced,fifo,notified", &watchdog).await.is_ok());
    for (demand, reason) in
        [("survives_restart", "may lose its leases"), ("fenced,survives_failover", "on one machine")]
    {
        let error = refused(&format!("memory://demands?demand={demand}")).await;
        assert!(matches!(error, ConnectError::Demand { store: "memory", .. }), "{error}");
        assert!(error.to_string().contains(reason), "{error}");
        assert_eq!(error.kind(), ErrorKind::ConfigInvalid);
    }
    // What a URL says takes back nothing that the program demands.
    let registry = Registry::default().demanding([Demand::SurvivesRestart]);
    let refusal = registry.connect("memory://demands?demand=fenced", &watchdog).await.expect_err("refused");
    assert!(matches!(refusal, ConnectError::Demand { demand: Demand::SurvivesRestart, .. }), "{refusal}");
    for demand in Demand::ALL {
        assert_eq!(demand.word().parse::<Demand>().expect("known"), demand);
    }
    let error = refused("memory://demands?demand=fencd").await;
    assert!(error.to_string().contains("did you mean \"fenced\"?"), "{error}");
    let error = refused("memory://demands?demand=Hunter2").await;
    assert!(!format!("{error} {error:?}").contains("unter2"), "{error}");
}

#[tokio::test]
async fn third_parties_register_schemes_once() {
    let factory = |_, context| async move { Ok(Arc::new(MemoryBackend::new(context)) as _) };
    let registry = Registry::builder().register("mine+x", factory).build().expect("legal");
    assert!(registry.schemes().any(|s| s == "mine+x") && registry.schemes().any(|s| s == "memory"));
    let watchdog = Watchdog::start().expect("threads");
    assert!(registry.connect("MINE+X://h", &watchdog).await.is_ok());
    let twice = Registry::builder().register("memory", factory).build();
    assert_eq!(twice.err(), Some(RegistryError::Twice { scheme: "memory".into() }));
    let illegal = Registry::builder().register("Mine", factory).build();
    assert_eq!(illegal.err(), Some(RegistryError::IllegalScheme { scheme: "Mine".into() }));
}

#[cfg(feature = "sqlite")]
#[tokio::test]
async fn sqlite_files_are_named_by_url() {
    let dir = tempfile::tempdir().expect("a directory");
    let watchdog = Watchdog::start().expect("threads");
    let url = format!("sqlite://{}/my%20leases.db?busy_timeout=2s", dir.path().display());
    let client = LeaseClient::with_backend(connect(&url, &watchdog).await.expect("there"), &watchdog);
    let name = "n".parse().expect("legal");
    assert!(matches!(client.try_acquire(&name, &Settings::new()).await, Ok(TryAcquire::Granted(_))));
    assert!(dir.path().join("my leases.db").exists());
    client.shutdown(std::time::Duration::from_secs(1)).await;

    let error = refused(&url.replace("busy_timeout", "bsuy_timeout")).await;
    assert!(error.to_string().contains("did you mean \"busy_timeout\"?"), "{error}");
    let error = refused(&url.replace("=2s", "=soon")).await;
    assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{error}");
    for wrong in ["sqlite:", "sqlite://", "sqlite::memory:", "sqlite:x%00y"] {
        assert_eq!(refused(wrong).await.kind(), ErrorKind::ConfigInvalid, "{wrong}");
    }
}

#[cfg(not(feature = "sqlite"))]
#[tokio::test]
async fn a_scheme_whose_feature_is_off_names_the_feature() {
    let error = refused("sqlite:x.db").await;
    assert!(matches!(error, ConnectError::FeatureMissing { feature: "sqlite", .. }), "{error}");
    for (url, wanted, is_on) in [
        ("mysql://h", "mysql", cfg!(feature = "mysql")),
        ("k8s://u@jobs", "kubernetes", cfg!(feature = "kubernetes")),
        ("s3://leases:1", "s3", cfg!(feature = "s3")),
    ] {
        let error = refused(url).await;
        let is_named = matches!(error, ConnectError::FeatureMissing { feature, .. } if feature == wanted);
        assert_eq!(is_named, !is_on, "{error}");
    }
    let text = "sqlite://u:hunter2@h/x.db?key=hunter2&key=hunter2";
    let (url, error) = (text.parse::<leasehold::StoreUrl>().expect("legal"), refused(text).await);
    assert!(matches!(error, ConnectError::FeatureMissing { feature: "sqlite", .. }), "{error}");
    assert!(!url.is_public() && !format!("{url} {error}").contains("hunter2"), "{url}");
}

/// Each is refused before a kubeconfig or a credential is looked for.
#[cfg(all(feature = "kubernetes", feature = "s3"))]
#[tokio::test]
async fn mistakes_in_a_namespace_or_bucket_url_say_what_to_write() {
    for (wrong, advice) in [
        ("k8s://jobs:1", "k8s://NAMESPACE"),
        ("k8s://me:hunter2@jobs", "k8s://NAMESPACE"),
        ("k8s://jobs/a,b/c", "k8s://NAMESPACE"),
        ("k8s://jobs?kubconfig=x", "did you mean \"kubeconfig\"?"),
        ("s3://id:hunter2@127.0.0.1:1/leases", "s3://BUCKET/PREFIX?endpoint="),
        ("s3://leases/a,b/c", "s3://BUCKET/PREFIX"),
        ("s3://leases?endpont=x", "did you mean \"endpoint\"?"),
        ("s3://leases?credentials=hunter2", "web-identity"),
    ] {
        let error = refused(wrong).await;
        let (kind, said) = (error.kind(), error.to_string());
        assert!(kind == ErrorKind::ConfigInvalid && said.contains(advice), "{wrong}: {said}");
        assert!(!said.contains("hunter2"), "{said}");
    }
}

/// What `main() -> Result<(), Box<dyn Error>>`, `unwrap` and `expect` print is `Debug`: it has to be the sentence
/// that says what happened and what to do.
#[tokio::test]
async fn a_main_that_returns_an_error_prints_the_sentence() {
    let watchdog = Watchdog::start().expect("threads");
    let client =
        LeaseClient::with_backend(connect("memory://sentences", &watchdog).await.expect("there"), &watchdog);
    let name: leasehold::LeaseName = "n".parse().expect("legal");
    let never = Settings::new().ttl(std::time::Duration::ZERO);
    let lease = client.acquire(&name, &Settings::new(), Wait::Forever).await.expect("granted");
    let timed_out = client.acquire(&name, &Settings::new(), Wait::AtMost(std::time::Duration::ZERO)).await;
    let errors: Vec<Box<dyn std::error::Error>> = vec![
        Box::new(refused("memroy://x").await),
        Box::new(refused("memory://a/b").await),
        Box::new(client.try_acquire(&name, &never).await.expect_err("refused")),
        Box::new(timed_out.expect_err("held")),
        Box::new("".parse::<leasehold::LeaseName>().expect_err("empty")),
        Box::new(
            BackendError::new(ErrorKind::Timeout, Effect::Unknown, "any", "renew", "no answer")
                .with_name(&name),
        ),
        Box::new(leasehold::LeaseOver {
            name: name.clone(),
            token: lease.token(),
            state: leasehold::LeaseState::Lost(leasehold::LostCause::Expired),
        }),
    ];
    for error in &errors {
        assert_eq!(format!("{error:?}"), error.to_string());
        assert!(error.to_string().contains(' '), "a sentence: {error}");
    }
}

/// A URL of a database is understood before anything is asked; whether a server is there is told by its backend.
#[cfg(feature = "postgres")]
#[tokio::test]
async fn postgres_databases_are_named_by_url() {
    // Port 1 is nobody's.
    for right in [
        "postgres://app:hunter2@127.0.0.1:1,localhost:1/my%20app?sslmode=disable&connect_timeout=1s",
        "postgresql://app@%2Fnowhere?mode=advisory",
    ] {
        let error = refused(right).await;
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{right}: {error}");
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{error}");
    }
    for wrong in
        ["postgres://127.0.0.1:1/app", "postgres:", "postgres://app@h/a%zz", "postgres://app@h?mode=row"]
    {
        assert_eq!(refused(wrong).await.kind(), ErrorKind::ConfigInvalid, "{wrong}");
    }
    let error = refused("postgres://app@h/app?sslmod=disable").await;
    assert!(error.to_string().contains("did you mean \"sslmode\"?"), "{error}");
}

/// Sentinels are asked for a primary by its name, which is in the path, and nodes for their cluster.
#[cfg(feature = "redis")]
#[tokio::test]
async fn sentinels_and_clusters_are_named_by_url() {
    // Port 1 is nobody's.
    for right in [
        "redis+sentinel://app:hunter2@127.0.0.1:1,localhost:1/main/0?connect_timeout=1s",
        "redis+cluster://app:hunter2@127.0.0.1:1,localhost:1?connect_timeout=1s",
    ] {
        let error = refused(right).await;
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(!format!("{error} {error:?}").contains("hunter2"), "{error}");
    }
    for wrong in [
        "redis+sentinel://h",
        "redis+sentinel:///main",
        "rediss+sentinel://h/main/first",
        "redis+cluster:",
        "redis+cluster://h/1",
    ] {
        assert_eq!(refused(wrong).await.kind(), ErrorKind::ConfigInvalid, "{wrong}");
    }
}

/// No runtime is in sight: threads exclude each other, and one that computes for longer than its ttl keeps its lease.
#[test]
fn threads_without_a_runtime_hold_leases() {
    use leasehold::StepError;
    use leasehold::blocking::{self, TryAcquire};

    let client = blocking::client("memory://blocking").expect("connect");
    let name = "n".parse().expect("legal");
    // Renewed after a third of it: a machine may stand still for a second.
    let ttl = Duration::from_secs(2);
    let settings = Settings::new().ttl(ttl);
    let inside = std::sync::atomic::AtomicU32::new(0);
    std::thread::scope(|threads| {
        // One of them computes for longer than the ttl.
        for long in [ttl * 3 / 2, ttl / 100, ttl / 100, ttl / 100] {
            let (client, name, settings, inside) = (&client, &name, &settings, &inside);
            threads.spawn(move || {
                let lease = client.acquire(name, settings, Wait::Forever).expect("granted");
                assert_eq!(inside.fetch_add(1, std::sync::atomic::Ordering::SeqCst), 0, "two at once");
                let computing = std::time::Instant::now();
                while computing.elapsed() < long {
                    std::hint::spin_loop();
                }
                lease.check().expect("renewed by the watchdog");
                inside.fetch_sub(1, std::sync::atomic::Ordering::SeqCst);
                lease.release().expect("held");
            });
        }
    });

    let TryAcquire::Granted(lease) = client.try_acquire(&name, &settings).expect("answers") else {
        panic!("held")
    };
    assert!(matches!(client.try_acquire(&name, &settings), Ok(TryAcquire::Held(_))));
    assert!(lease.wait_lost(Duration::from_millis(10)).is_none());
    // The work of a step may use the client itself.
    for run in 0..2 {
        let mut steps = lease.steps("job").expect("a log");
        let first = steps.step("first", |token| {
            assert_eq!(token, lease.token());
            client.inspect(&name).map_err(StepError::from).map(|_| run)
        });
        assert_eq!(first.expect("done"), 0, "done once");
    }
    drop(lease);
    assert_eq!(client.shutdown(Duration::from_secs(5)), 0);
}
