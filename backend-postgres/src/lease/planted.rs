//! The mutants of the SQL statements. A product build has none of them.

/// The text of the statement `name`, changed by the active mutant.
pub(crate) fn instead_of(name: &str, sql: &str) -> String {
    let change_each = |times: usize, right: &str, wrong: &str| {
        assert_eq!(sql.matches(right).count(), times, "how often {right:?} is in {name}");
        sql.replace(right, wrong)
    };
    let change = |right, wrong| change_each(1, right, wrong);
    match name {
        // The end is reckoned before the row's lock is waited for.
        "acquire" if leasehold_core::mutant!(PostgresExpiryFromExcluded) => change(
            "expires_at  = clock_timestamp() + $3 * interval '1 microsecond'",
            "expires_at = excluded.expires_at",
        ),
        "release" | "lock_release" if leasehold_core::mutant!(PostgresReleaseIgnoresOwner) => {
            change("AND l.owner = $2 AND", "AND $2::bytea IS NOT NULL AND")
        }
        "renew" | "renew_waiting" if leasehold_core::mutant!(PostgresRenewIgnoresOwner) => {
            change("l.owner = w.owner", "l.owner IS NOT NULL")
        }
        "acquire" if leasehold_core::mutant!(PostgresLateAttemptGranted) => {
            change_each(2, "extract(epoch FROM clock_timestamp()) * 1000000 <= $6", "$6::bigint IS NOT NULL")
        }
        "raise_floor" if leasehold_core::mutant!(PostgresRaisedFloorIgnored) => {
            change("GREATEST(m.value, $1)", "GREATEST(m.value, LEAST($1, 0))")
        }
        "release" if leasehold_core::mutant!(PostgresKeptIsFreed) => {
            change_each(2, "WHEN $3 = 0", "WHEN $3 >= 0")
        }
        "acquire_reader" if leasehold_core::mutant!(PostgresReaderPassesWriter) => {
            crate::fragments::expand(name, sql, true).replace("substr(e, 14, 1) <> 'r'", "false")
        }
        "acquire_permits" if leasehold_core::mutant!(PostgresPermitsPassWaiters) => {
            change("FILTER (WHERE count <= $9)", "FILTER (WHERE false)")
        }
        "acquire_permits" if leasehold_core::mutant!(PostgresLoweredLimitForgetsHolders) => {
            change("a.owed + GREATEST(", "a.owed + 0 * GREATEST(")
        }
        "release_permit" if leasehold_core::mutant!(PostgresPermitReleaseIgnoresOwner) => {
            change("AND l.owner = $2 AND", "AND $2::bytea IS NOT NULL AND")
        }
        _ => sql.to_owned(),
    }
}
