//! The rules of compare-and-swap, on one key. Every other check relies on them.

use super::rules::{APPLIED, CREATE, FRESH, STALE_DELETE, STALE_WRITE, VERSION};
use super::trial::{Scratch, Stop, Trial, Wrote, require};

/// Returns the rules that were followed. Those of deletion are among them only if the store deletes.
pub(super) async fn check(trial: &mut Trial<'_>, key: &str) -> Result<Vec<&'static str>, Stop> {
    let (empty, mut versions) = (Scratch::default(), Vec::new());
    // Fills a cache, if there is one.
    trial.read_elsewhere(key).await?;
    let first = trial.put(key, &empty).await?;
    is_new(trial, key, &first, &mut versions).await?;
    // With the version of a read, and then with that of a write.
    let stale = trial.put(key, &empty).await?;
    is_new(trial, key, &stale, &mut versions).await?;
    let mut current = trial.replace(key, Some(&stale.version), &empty).await?;
    is_new(trial, key, &current, &mut versions).await?;

    for (rule, expected) in [(CREATE, None), (STALE_WRITE, Some(stale.version.as_str()))] {
        let is_refused = trial.write(key, expected, &empty).await?.is_none();
        require(is_refused && trial.read(key).await?.shows(&current), rule, "The write replaced the record")?;
    }
    if trial.client.options.keys_per_write > 1 {
        let is_refused = !trial.write_in_batch(key, &stale.version).await?;
        let holds = is_refused && trial.read(key).await?.shows(&current);
        require(holds, STALE_WRITE, "replace_many replaced the record")?;
    }
    trial.delete(key, &stale.version).await?;
    require(trial.read(key).await?.shows(&current), STALE_DELETE, "The record was deleted")?;

    let mut followed = vec![APPLIED, FRESH, CREATE, STALE_WRITE];
    // Twice, because a counter that starts again is not seen to repeat if the key was left by an earlier check.
    for _ in 0..2 {
        if !trial.delete(key, &current.version).await? {
            return Ok(followed);
        }
        require(
            trial.read_elsewhere(key).await?.version.is_none(),
            FRESH,
            "A deleted record was still read",
        )?;
        let is_refused = trial.write(key, Some(&current.version), &empty).await?.is_none();
        require(is_refused, STALE_WRITE, "The write revived a deleted record")?;
        current = trial.replace(key, None, &empty).await?;
        is_new(trial, key, &current, &mut versions).await?;
    }
    followed.extend([STALE_DELETE, VERSION]);
    Ok(followed)
}

/// Checks that a write has a new version, and that other connections see it.
async fn is_new(
    trial: &mut Trial<'_>,
    key: &str,
    wrote: &Wrote,
    versions: &mut Vec<String>,
) -> Result<(), Stop> {
    require(!versions.contains(&wrote.version), VERSION, "A write returned an earlier version of its key")?;
    versions.push(wrote.version.clone());
    require(
        trial.read_elsewhere(key).await?.shows(wrote),
        FRESH,
        "A read did not return what had just been written",
    )
}
