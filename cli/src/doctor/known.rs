//! Everything that `leasehold doctor` can find, by its id.
//!
//! LH0xx can be found on any store and are here, with those of backend-common; LH1xx are SQLite's, LH2xx Redis's, LH3xx
//! PostgreSQL's, LH4xx etcd's, LH5xx ZooKeeper's: each in its crate.

use leasehold::{Diagnosis, Severity};

pub(super) const CONFIG: Diagnosis = Diagnosis::new(
    "LH001",
    Severity::Error,
    "The store's URL or the configuration is wrong. Nothing was asked of a store.",
    "Mend what the message names; `leasehold explain urls` lists the parameters.",
);
pub(super) const SCHEME: Diagnosis = Diagnosis::new(
    "LH002",
    Severity::Error,
    "This program knows no such store.",
    "Mend the scheme, or build the program with the feature that the message names.",
);
pub(super) const DEMAND: Diagnosis = Diagnosis::new(
    "LH003",
    Severity::Error,
    "The URL demands a property that this store does not have.",
    "Choose a store that has it, or take it out of `demand` if you can do without.",
);
pub(super) const AWAY: Diagnosis = Diagnosis::new(
    "LH010",
    Severity::Error,
    "The store cannot be reached, or takes no requests for now.",
    "Look whether it runs, and whether this machine may connect to it.",
);
pub(super) const SILENT: Diagnosis = Diagnosis::new(
    "LH011",
    Severity::Error,
    "The store, or something on the way to it, takes connections and does not answer in time.",
    "Look at the store's load, and at firewalls and proxies on the way; --op-timeout allows more time.",
);
pub(super) const RIGHTS: Diagnosis = Diagnosis::new(
    "LH012",
    Severity::Error,
    "The store refuses the login, or it lacks a right that leases need.",
    "Grant what the message names.",
);
pub(super) const UNFIT: Diagnosis = Diagnosis::new(
    "LH013",
    Severity::Error,
    "The store is set up so that it cannot keep leases.",
    "Change the setting that the message names, or use another server.",
);
pub(super) const CORRUPT: Diagnosis = Diagnosis::new(
    "LH014",
    Severity::Error,
    "The store holds something that leasehold did not write, or that a newer version wrote.",
    "Find out who else writes there; give leasehold a namespace, a schema or a file of its own.",
);
pub(super) const OTHER: Diagnosis = Diagnosis::new(
    "LH015",
    Severity::Error,
    "The store failed in a way that leasehold does not know.",
    "Read the message, and the store's log.",
);
pub(super) const LIST: Diagnosis = Diagnosis::new(
    "LH016",
    Severity::Note,
    "Leases work; this login may not list them, so that `leasehold list` fails.",
    "Grant what the message names, if people are to use this login.",
);
pub(super) const NO_TOKEN: Diagnosis = Diagnosis::new(
    "LH017",
    Severity::Error,
    "The store has no token to give: a migration has sealed it, its epoch is used up, or most nodes of a quorum have lost their data.",
    "After a migration use the new store. Otherwise do what the message says.",
);
pub(super) const TTL: Diagnosis = Diagnosis::new(
    "LH020",
    Severity::Error,
    "The store cannot keep a lease for this ttl.",
    "Choose a ttl within the bounds that the message names, or change them at the store.",
);
pub(super) const TOO_SLOW: Diagnosis = Diagnosis::new(
    "LH021",
    Severity::Error,
    "The store is so slow that a renewal which fails once cannot be repeated in time: leases of this ttl will be lost.",
    "Choose a longer ttl, or a faster store.",
);
pub(super) const SLOW: Diagnosis = Diagnosis::new(
    "LH022",
    Severity::Warning,
    "The store is slow for this ttl: a few slow answers in a row cost a lease.",
    "Choose a longer ttl, or a faster store.",
);

/// All of them, by id.
pub(crate) fn all() -> Vec<&'static Diagnosis> {
    let mut all = vec![
        &CONFIG, &SCHEME, &DEMAND, &AWAY, &SILENT, &RIGHTS, &UNFIT, &CORRUPT, &OTHER, &LIST, &NO_TOKEN, &TTL,
        &TOO_SLOW, &SLOW,
    ];
    all.extend(leasehold::diagnoses());
    all.sort_by_key(|diagnosis| diagnosis.id);
    all
}

/// What `leasehold explain LH001` prints.
pub(crate) fn explain(word: &str) -> Option<String> {
    let found = all().into_iter().find(|diagnosis| diagnosis.id.eq_ignore_ascii_case(word))?;
    let Diagnosis { id, severity, meaning, advice, .. } = found;
    Some(format!("{id} ({}): {meaning}\n{advice}", severity.word()))
}

/// The same for a page.
pub(crate) fn markdown() -> String {
    let mut page = String::from("| id | | what it means | what to do |\n|---|---|---|---|\n");
    for Diagnosis { id, severity, meaning, advice, .. } in all() {
        page.push_str(&format!("| {id} | {} | {meaning} | {advice} |\n", severity.word()));
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_id_means_one_thing() {
        let all = all();
        assert!(all.windows(2).all(|pair| pair[0].id < pair[1].id), "{all:#?}");
        for diagnosis in all {
            let digits = diagnosis.id.strip_prefix("LH").expect("LH");
            assert!(digits.len() == 3 && digits.bytes().all(|b| b.is_ascii_digit()), "{diagnosis:?}");
            for text in [diagnosis.meaning, diagnosis.advice] {
                assert!(text.ends_with('.') && !text.contains('|'), "{diagnosis:?}");
            }
        }
        assert!(explain("lh011").expect("known").contains("LH011 (error)"));
        assert_eq!(explain("LH999"), None);
    }
}
