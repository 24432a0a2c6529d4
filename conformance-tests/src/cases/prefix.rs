//! A prefix is plain text, whatever the store's own pattern language.

use leasehold_core::{LeaseName, Page};

use crate::case::check;
use crate::{Bench, Failed};

/// Texts of which each of the first six matches another one in SQL's `LIKE`, a glob or a regular expression.
const TEXTS: [&str; 7] = ["a_c", "a%c", "a?c", "a*c", "a.c", r"a\bc", "abc"];

/// A listing treats its prefix as plain text, so that `_`, `%` and `*` match only themselves.
pub(crate) async fn list_prefix_is_not_a_pattern(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let stem = bench.named("/");
    let mut names = Vec::new();
    for text in TEXTS {
        let name = LeaseName::new(format!("{stem}{text}"))?;
        a.grant(&name, a.long_ttl()).await?;
        names.push(name);
    }
    for name in &names {
        let page = a.admin()?.list(name.as_str(), &Page::first()).await?;
        let listed: Vec<&str> = page.iter().map(|seen| seen.name.as_str()).collect();
        check!(
            listed == [name.as_str()],
            "expected the prefix {name} to list only that name, but got {listed:?}"
        );
    }
    Ok(())
}
