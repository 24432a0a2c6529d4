//! The expressions that several statements share, and the lines that only some variants of a statement have.

const _: () = assert!(leasehold_core::WaiterView::LISTED_MAX == 50, "change {{listed_max}} too");

/// Placeholders and their texts. A text may use those that follow it. One that ends in ` l}` is about the row `l`, and has a twin
/// for the row `s`. In all of them, `$1` is the name and `$2` the owner.
const FRAGMENTS: &[(&str, &str)] = &[
    // The row that refused an acquire.
    (
        "{acquire_columns}",
        "{seen s}, NULL::bytea AS revoked_owner, NULL::text AS revoked_by, NULL::text AS revoked_reason",
    ),
    // The row that tells a holder what became of its grant.
    ("{holder_columns}", "0::bigint AS floor, {seen l}, l.revoked_owner, l.revoked_by, l.revoked_reason"),
    (
        "{seen l}",
        "l.name IS NOT NULL AS present, coalesce(l.expires_at > clock_timestamp(), false) AS live, {row l}",
    ),
    ("{row l}", include_str!("sql/row.sql").trim_ascii_end()),
    // What both tables have.
    (
        "{columns l}",
        "l.name, l.format, l.owner, l.token, l.info, l.expires_at, l.acquired_at, l.queue, \
         l.revoked_owner, l.revoked_by, l.revoked_reason",
    ),
    // The name in advisory mode. A transaction of a user's shows only in the lock.
    (
        "{advisory}",
        "SELECT o.token, o.expires_at > clock_timestamp() OR o.format <> 1 \
         OR NOT pg_try_advisory_xact_lock_shared(o.tableoid::int, o.id) AS is_taken FROM leasehold.locks AS o WHERE o.name = $1",
    ),
    ("{claim}", include_str!("sql/claim.sql").trim_ascii_end()),
    // Of a row that was locked: no advisory grant has claimed it since the statement's snapshot.
    (
        "{is_unclaimed l}",
        "(l.expires_at <> {claim_mark} OR l.token = (SELECT k.token FROM leasehold.leases AS k WHERE k.name = $1))",
    ),
    // It is not 'epoch', so the short statements leave such a row to `acquire.sql`.
    ("{claim_mark}", "timestamptz '1970-01-02 00:00+00'"),
    // Writes nothing. It locks the table `locks` before `leases`, as the barrier of `admin.rs` does.
    ("{in_order}", "in_order AS (UPDATE leasehold.locks SET pid = pid WHERE false)"),
    (
        "{is_next l}",
        "coalesce(right(l.queue[1], 8) = {ticket} OR {now_ms}::text > ALL (l.queue) \
         OR ({now_ms} + {entry_ms_max})::text < ANY (l.queue), true)",
    ),
    // Whom a notification addresses: the first ticket, or as many entries of leading readers as fit its payload.
    (
        "{next l}",
        r"CASE WHEN substr(l.queue[1], 14, 1) = 'r'
               THEN substring(array_to_string(l.queue[:300], ',') FROM '^\d{13}r\w{8}(?:,\d{13}r\w{8})*')
               ELSE right(l.queue[1], 8) END",
    ),
    (
        "{other_entries l}",
        "nullif(ARRAY(SELECT e FROM unnest(l.queue) AS e WHERE right(e, 8) <> {ticket} AND {is_live e}), '{}')",
    ),
    // The tickets whose waiters may have a note, and the name of the row that has the notes.
    ("{listed l}", "ARRAY(SELECT right(e, 8) FROM unnest(l.queue[:{listed_max}]) AS e)"),
    ("{listed_max}", "50"),
    ("{notes}", "('leasehold:waiters/' || $1)"),
    // The owner has an entry, or fewer than `$5` polling waiters have one. Readers count apart; `$4` is the owner's mode.
    (
        "{admits_poller l}",
        "(SELECT count(*) < $5 OR bool_or(right(e, 8) = {ticket}) FROM unnest(l.queue) AS e \
         WHERE substr(e, 11, 3) = '000' AND (substr(e, 14, 1) = 'r') = ($4 = 'r') AND {is_live e})",
    ),
    // `$4` is the request's token floor.
    (
        "{admits_reader l}",
        "(l.format = 1 AND CASE WHEN l.expires_at <= clock_timestamp() THEN {writer_ahead l} IS NULL \
         ELSE {can_be_joined l} AND l.token > $4 AND ({writer_ahead l} IS NULL OR {is_reader l}) END)",
    ),
    // A group whose readers have all expired may still be kept for one that was forced out.
    (
        "{can_be_joined l}",
        "CASE WHEN NOT {is_group l} THEN false WHEN strpos(l.info, '\"kept\": [') = 0 THEN true \
         ELSE EXISTS (SELECT FROM jsonb_each(l.info::jsonb -> 'readers') AS k \
         WHERE k.key <> 'kept' AND (k.value ->> 0)::bigint > {now_us}) END",
    ),
    // The first live entry before the owner's that is not a reader's.
    (
        "{writer_ahead l}",
        "(SELECT CASE WHEN right(e, 8) <> {ticket} THEN e END FROM unnest(l.queue) AS e \
         WHERE right(e, 8) = {ticket} OR (substr(e, 14, 1) <> 'r' AND {is_live e}) LIMIT 1)",
    ),
    (
        "{is_reader l}",
        "CASE WHEN {is_group l} \
         THEN coalesce((l.info::jsonb -> 'readers' -> encode($2, 'hex') ->> 0)::bigint > {now_us}, false) ELSE false END",
    ),
    // As the server prints `{group_info}`. A holder's own information has no spaces there.
    ("{is_group l}", r#"starts_with(l.info, '{"label": "readers", "readers": ')"#),
    // Aggregates the readers `r` into the columns of their row.
    (
        "{group}",
        "{group_info}jsonb_object_agg(r.key, r.value))::text AS info, \
         timestamptz 'epoch' + max((r.value ->> 0)::bigint) * interval '1 microsecond' AS expires_at",
    ),
    // The statement adds the readers, and the closing parenthesis.
    ("{group_info}", "jsonb_build_object('label', 'readers', 'readers', "),
    // The token after `h.high`, as in `acquire.sql`.
    (
        "{next_token}",
        "CASE WHEN h.high & 4503599627370495 <> 4503599627370495 THEN GREATEST(h.high + 1, (h.high & ~4503599627370495) \
         | CASE WHEN extract(epoch FROM now()) BETWEEN 0 AND 4503599627 \
         THEN (extract(epoch FROM now()) * 1000000)::bigint ELSE 0 END) END",
    ),
    // For the `RETURNING` of a grant: the name has no permits. The snapshot can be older than its limit and its first permit, but
    // the grant of that permit has then marked the row since this transaction began.
    (
        "{has_no_permits}",
        "(coalesce(l.revoked_at < now(), true) AND NOT EXISTS (SELECT FROM leasehold.fence_values AS v \
         WHERE v.name = 'leasehold:limit/' || $1 AND v.key = 'limit'))",
    ),
    // Of the name $1, in either mode. The full stop follows the hyphen.
    (
        "{is_permit_taken}",
        "EXISTS (SELECT FROM (SELECT name, expires_at FROM leasehold.leases UNION ALL SELECT name, expires_at FROM leasehold.locks) AS p \
         WHERE p.name > $1 || '#permit-' AND p.name < $1 || '#permit.' AND p.expires_at > clock_timestamp())",
    ),
    // Follows the grant of permits, and returns whether the lock of `semaphore.name` is free in both modes, or no row.
    // It locks and marks that name's row, so a grant of the lock either precedes it and is seen, or follows its commit and sees
    // the mark. A held row is marked too: its next grant may already have its snapshot. An expiry on 1970-01-02 is the claim of an advisory grant.
    (
        "{mark_lock}",
        "INSERT INTO leasehold.leases AS k (name, token, token_at, expires_at, acquired_at, revoked_at) \
         SELECT name, 1, now(), 'epoch', now(), clock_timestamp() FROM semaphore \
         ON CONFLICT (name) DO UPDATE SET revoked_at = clock_timestamp() \
         WHERE k.format = 1 \
         RETURNING k.expires_at <= clock_timestamp() AND k.expires_at <> timestamptz '1970-01-02 00:00+00' AND NOT EXISTS \
         (SELECT FROM leasehold.locks AS o WHERE o.name = k.name AND o.expires_at > clock_timestamp()) AS is_free",
    ),
    ("{limit}", "SELECT v.value FROM leasehold.fence_values AS v WHERE v.name = $12 AND v.key = 'limit'"),
    ("{is_live e}", "e BETWEEN {now_ms}::text AND ({now_ms} + {entry_ms_max})::text"),
    // No queue entry lives this long. One that expires later was written before the server's clock stepped back.
    ("{entry_ms_max}", "10000"),
    // The waiters of a name take this lock before they lock its row, so the holder competes with one of them at most.
    // Row locks are not granted in order.
    ("{gate}", "(SELECT pg_advisory_xact_lock('leasehold.meta'::regclass::oid::int, hashtext($1))) AS gate"),
    // The first key of a bell's advisory lock. The second is its owner's ticket.
    ("{bells}", "'leasehold.leases'::regclass::oid::int"),
    ("{ticket}", "left(encode($2, 'hex'), 8)"),
    ("{now_ms}", "(date_part('epoch', clock_timestamp()) * 1000)::bigint"),
    ("{now_us}", "(extract(epoch FROM clock_timestamp()) * 1000000)::bigint"),
];

/// A line that ends in one of these comments belongs only to the statements that are listed with it.
const VARIANTS: &[(&str, &[&str])] = &[
    ("-- waiting", &["renew_waiting", "renew_readers_waiting"]),
    ("-- skipping", &["renew", "renew_readers"]),
    ("-- forced", &["force_readers"]),
    ("-- unforced", &["release_reader"]),
    ("-- permit", &["release_permit"]),
    ("-- polling", &["join_polling"]),
    ("-- reader", &["join_reader"]),
];

/// The text of the statement `name`.
pub(crate) fn expand(name: &str, sql: &str) -> String {
    let belongs =
        |line: &&str| VARIANTS.iter().all(|(tag, names)| !line.ends_with(tag) || names.contains(&name));
    let mut text = sql.lines().filter(belongs).collect::<Vec<_>>().join("\n");
    let twin = |text: &str| text.replace("l.", "s.").replace(" l}", " s}");
    for (placeholder, fragment) in FRAGMENTS {
        for (placeholder, is_twin) in [((*placeholder).to_owned(), false), (twin(placeholder), true)] {
            if text.contains(&placeholder) {
                text = text
                    .replace(&placeholder, &if is_twin { twin(fragment) } else { (*fragment).to_owned() });
            }
        }
    }
    text
}
