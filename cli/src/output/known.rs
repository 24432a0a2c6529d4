//! Everything that `leasehold doctor` can find, by its id.
//!
//! LH0xx can be found on any store and are here, with those of backend-common; LH1xx are SQLite's, LH2xx Redis's, LH3xx
//! PostgreSQL's, LH4xx etcd's, LH5xx ZooKeeper's: each in its crate.

use leasehold::Registry;
use leasehold::backend::{Diagnosis, Severity};

pub(crate) const CONFIG: Diagnosis = Diagnosis::new(
    "LH001",
    Severity::Error,
    "The store URL or the configuration is invalid. No request was sent to a store.",
    "Fix what the message names; `leasehold explain urls` lists the parameters.",
);
pub(crate) const SCHEME: Diagnosis = Diagnosis::new(
    "LH002",
    Severity::Error,
    "This build does not support the URL's scheme.",
    "Fix the scheme. A built-in store needs its Cargo feature, and a third party's store needs that party's CLI.",
);
pub(crate) const DEMAND: Diagnosis = Diagnosis::new(
    "LH003",
    Severity::Error,
    "The URL demands a property that this store does not have.",
    "Choose a store that has it, or remove it from `demand` if you do not need it.",
);
pub(crate) const AWAY: Diagnosis = Diagnosis::new(
    "LH010",
    Severity::Error,
    "The store is unreachable, or is not accepting requests.",
    "Check that it is running, and that this machine may connect to it.",
);
pub(crate) const SILENT: Diagnosis = Diagnosis::new(
    "LH011",
    Severity::Error,
    "The store, or a proxy in front of it, accepts connections but does not respond in time.",
    "Check the store's load, firewalls and proxies; --op-timeout raises the timeout.",
);
pub(crate) const RIGHTS: Diagnosis = Diagnosis::new(
    "LH012",
    Severity::Error,
    "The store rejects the credentials, or they lack a permission that leases need.",
    "Check the credentials, and grant the permission that the message names.",
);
pub(crate) const UNFIT: Diagnosis = Diagnosis::new(
    "LH013",
    Severity::Error,
    "The store's configuration does not allow it to keep leases.",
    "Change the setting that the message names, or use another server.",
);
pub(crate) const CORRUPT: Diagnosis = Diagnosis::new(
    "LH014",
    Severity::Error,
    "The store contains data that leasehold did not write, or that a newer version wrote.",
    "Find out what else writes there; give leasehold its own namespace, schema or file.",
);
pub(crate) const OTHER: Diagnosis = Diagnosis::new(
    "LH015",
    Severity::Error,
    "The store returned an unexpected error.",
    "Read the message, and the store's log.",
);
pub(crate) const LIST: Diagnosis = Diagnosis::new(
    "LH016",
    Severity::Note,
    "Leases work, but this user lacks the permission to list them, so `leasehold list` fails.",
    "Grant the permission that the message names, if operators use these credentials.",
);
pub(crate) const NO_TOKEN: Diagnosis = Diagnosis::new(
    "LH017",
    Severity::Error,
    "The store cannot issue a token: a migration has sealed it, its epoch is exhausted, or most nodes of a \
     quorum have lost their data.",
    "Use the migration's target store. If there was no migration, `leasehold epoch raise` starts a new epoch; a quorum that has lost data needs the steps in the manual.",
);
pub(crate) const BROKEN_RULE: Diagnosis = Diagnosis::new(
    "LH018",
    Severity::Error,
    "The store breaks a rule of compare-and-swap, so a name can get two holders, or none.",
    "Check any proxy or cache in front of it, and report it to the backend's author; `leasehold conformance` tries more rules.",
);
pub(crate) const TWO_GRANTS: Diagnosis = Diagnosis::new(
    "LH019",
    Severity::Error,
    "The store granted one name to several clients that asked at the same moment.",
    "Do not keep leases there. Upgrade the server, and check that all connections reach the same data.",
);
pub(crate) const TTL: Diagnosis = Diagnosis::new(
    "LH020",
    Severity::Error,
    "The store does not support this ttl.",
    "Choose a ttl within the bounds that the message names, or change them at the store.",
);
pub(crate) const TOO_SLOW: Diagnosis = Diagnosis::new(
    "LH021",
    Severity::Error,
    "The store's latency leaves no time to retry a failed renewal: leases with this ttl will be lost.",
    "Choose a longer ttl, or a faster store.",
);
pub(crate) const SLOW: Diagnosis = Diagnosis::new(
    "LH022",
    Severity::Warning,
    "The store's latency is high for this ttl: a few consecutive slow responses lose a lease.",
    "Choose a longer ttl, or a faster store.",
);
pub(crate) const GROWN: Diagnosis = Diagnosis::new(
    "LH023",
    Severity::Note,
    "Many records have accumulated, as they do if names are used only once.",
    "Run `leasehold gc` regularly. Fenced values go only with `gc --forget NAME`, and finished periods with `reset-periods`.",
);
pub(crate) const NOT_RACED: Diagnosis = Diagnosis::new(
    "LH024",
    Severity::Note,
    "Simultaneous requests could not be tried, so a store that grants a name twice would go unnoticed.",
    "Remove the cause that the message names, and run `doctor` again.",
);

/// All of them, by id.
pub(crate) fn all(registry: &Registry) -> Vec<&'static Diagnosis> {
    let mut all = vec![
        &CONFIG, &SCHEME, &DEMAND, &AWAY, &SILENT, &RIGHTS, &UNFIT, &CORRUPT, &OTHER, &LIST, &NO_TOKEN, &TTL,
        &TOO_SLOW, &SLOW, &GROWN,
    ];
    all.extend([&BROKEN_RULE, &TWO_GRANTS, &NOT_RACED]);
    all.extend(registry.diagnoses());
    all.sort_by_key(|diagnosis| diagnosis.id);
    all
}

/// What `leasehold explain LH001` prints.
pub(crate) fn explain(registry: &Registry, word: &str) -> Option<String> {
    let found = all(registry).into_iter().find(|diagnosis| diagnosis.id.eq_ignore_ascii_case(word))?;
    let Diagnosis { id, severity, meaning, advice, .. } = found;
    Some(format!("{id} ({}): {meaning}\n{advice}", severity.word()))
}

/// The same for a page.
pub(crate) fn markdown(registry: &Registry) -> String {
    let mut page = String::from("| id | | what it means | what to do |\n|---|---|---|---|\n");
    for Diagnosis { id, severity, meaning, advice, .. } in all(registry) {
        page.push_str(&format!("| {id} | {} | {meaning} | {advice} |\n", severity.word()));
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_id_means_one_thing() {
        let registry = Registry::default();
        let all = all(&registry);
        assert!(all.windows(2).all(|pair| pair[0].id < pair[1].id), "{all:#?}");
        for diagnosis in all {
            let digits = diagnosis.id.strip_prefix("LH").expect("LH");
            assert!(digits.len() == 3 && digits.bytes().all(|b| b.is_ascii_digit()), "{diagnosis:?}");
            for text in [diagnosis.meaning, diagnosis.advice] {
                assert!(text.ends_with('.') && !text.contains('|'), "{diagnosis:?}");
            }
        }
        assert!(explain(&registry, "lh011").expect("known").contains("LH011 (error)"));
        assert_eq!(explain(&registry, "LH999"), None);
    }
}
