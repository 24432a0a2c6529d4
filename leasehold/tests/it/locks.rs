//! The facade's part of one-call locks: the blocking form, the common error type and URLs in configuration files.

use leasehold::{Error, OpenError, StoreUrl, blocking};
use serde::Deserialize;
use serde::de::IntoDeserializer;

#[test]
fn a_blocking_run_excludes_and_releases() -> Result<(), Error> {
    let lock = blocking::client("memory://blocking-run")?.lock("n").label("first");
    let inside = lock.run(|_| lock.try_run(|_| ()))?;
    assert!(inside.is_err_and(|error| error.is_held()));
    let readers = lock.shared();
    readers.try_run(|_| readers.try_run(|_| ()))?
}

#[tokio::test]
async fn a_deserialized_url_connects_and_its_errors_convert() -> Result<(), Error> {
    let read = |text: &str| {
        StoreUrl::deserialize(IntoDeserializer::<serde::de::value::Error>::into_deserializer(text))
    };
    assert!(read("no url").is_err());
    let unknown = Error::from(read("nosuch://host").expect("a URL").client().await.expect_err("unknown"));
    assert!(matches!(unknown, Error::Other(error) if error.is::<OpenError>()));
    read("memory://deserialized").expect("a URL").client().await?.lock("n").run(async |_| ()).await
}
