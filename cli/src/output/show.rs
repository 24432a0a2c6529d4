//! How leases are shown, to people and to machines.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leasehold::{HoldMode, Holder, HolderView, Holders, Inspection};
use serde_json::{Value, json};

use crate::output::duration::{is_endless, show};
use crate::output::text::{pasteable, plain, plain_lines, width};

/// Whole milliseconds.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The wall clock's time since the Unix epoch.
pub(crate) fn unix_now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// A wall-clock time for people and JSON.
pub(crate) fn rfc3339(unix_ms: u64) -> String {
    // The formatter panics beyond the year 9999: what a store holds is untrusted.
    const YEAR_9999_MS: u64 = 253_402_300_799_999;
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(YEAR_9999_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

/// `user@host`, as far as the environment tells.
pub(crate) fn who() -> String {
    let clean = |text: String| text.chars().filter(|c| !c.is_control()).take(64).collect::<String>();
    let user = std::env::var("USER").or_else(|_| std::env::var("LOGNAME")).map(clean);
    let user = user
        .ok()
        .filter(|user| !user.is_empty())
        .unwrap_or_else(|| format!("uid{}", rustix::process::getuid().as_raw()));
    let host = clean(rustix::system::uname().nodename().to_string_lossy().into_owned());
    format!("{user}@{host}")
}

/// What a holder tells of where it runs: `host` and `pid`, unless the user said something else under these keys.
pub(crate) fn with_place(meta: &[(String, String)]) -> Vec<(String, String)> {
    let host: String =
        rustix::system::uname().nodename().to_string_lossy().chars().filter(|c| !c.is_control()).collect();
    let place = [("host", host), ("pid", std::process::id().to_string())];
    let is_given = |key: &str| meta.iter().any(|(given, _)| given == key);
    let place = place.into_iter().filter(|(key, value)| !is_given(key) && !value.is_empty());
    meta.iter().cloned().chain(place.map(|(key, value)| (key.to_owned(), value))).collect()
}

/// Metadata keys that begin with this are for programs.
const OWN_KEYS: &str = "leasehold.";

/// How far a store's remaining time may be from the end that was asked for, through rounding and the response's way.
const END_TOLERANCE_MS: u64 = 2_000;

/// When a detached lease expires; none for any other holder. The store's remaining time decides, because it may have counted
/// anew. While that agrees with the end that was asked for, every view shows the same time.
fn detached_until(holder: &HolderView) -> Option<String> {
    let (duration, now) = (holder.info.detached_for()?, millis(unix_now()));
    let asked = holder.acquired_unix_ms.unwrap_or(now).saturating_add(millis(duration));
    let counted = holder.remaining.map(|left| now.saturating_add(millis(left)));
    Some(rfc3339(counted.filter(|end| end.abs_diff(asked) > END_TOLERANCE_MS).unwrap_or(asked)))
}

/// Until when and why a detached lease holds its name; none for any other holder.
pub(crate) fn detached_terms(holder: &HolderView) -> Option<String> {
    let reason = holder.info.reason().map(|reason| format!(" ({})", plain(reason))).unwrap_or_default();
    Some(format!("detached until {}{reason}", detached_until(holder)?))
}

pub(crate) fn describe(holder: &HolderView) -> String {
    let label = match holder.info.label() {
        "" => String::new(),
        label => format!("{} ", plain(label)),
    };
    let terms = detached_terms(holder).map(|terms| format!(", {terms}")).unwrap_or_default();
    format!("held by {label}({}) with token {}{terms}", holder.fingerprint, holder.token)
}

pub(crate) fn held(inspection: &Inspection) -> String {
    match (inspection.holder(), inspection.free_in) {
        (Some(holder), _) => describe(holder),
        (None, Some(free_in)) => format!("nobody holds it, and it stays taken for {}", show(free_in)),
        (None, None) => "nobody holds it".to_owned(),
    }
}

pub(crate) fn holder_json(holder: &HolderView) -> Value {
    let meta: serde_json::Map<String, Value> =
        holder.info.shown_meta().map(|(key, value)| (key.to_owned(), json!(value))).collect();
    let mut json = json!({
        "fingerprint": holder.fingerprint,
        "token": holder.token.to_string(),
        "label": holder.info.label(),
        "meta": meta,
        "acquired_at": holder.acquired_unix_ms.map(rfc3339),
        "remaining_ms": holder.remaining.map(millis),
    });
    if let Some(until) = detached_until(holder) {
        json["detached_until"] = json!(until);
    }
    json
}

pub(crate) fn inspection_json(inspection: &Inspection) -> Value {
    json!({
        "name": inspection.name.as_str(),
        "holders": inspection.holders.iter().map(holder_json).collect::<Vec<_>>(),
        "waiting": inspection.waiting,
        "free_in_ms": inspection.free_in.map(millis),
        "token_floor": inspection.token_floor.map(|token| token.to_string()),
    })
}

/// A stored lease, with the name that the user gave and those of its real holders that `is_shown` accepts.
pub(crate) fn resolved_json(lease: &Inspection, seen: &Holders, is_shown: impl Fn(&Holder) -> bool) -> Value {
    let one = |holder: &Holder| {
        let mut json = holder_json(&holder.view);
        json["mode"] = json!(holder.mode.word());
        json["lease"] = json!(holder.lease.as_str());
        json["permit_count"] = json!(holder.permits());
        json
    };
    let mut json = inspection_json(lease);
    json["given_name"] = json!(seen.name.as_str());
    json["held_by"] = seen.holders.iter().filter(|holder| is_shown(holder)).map(one).collect();
    json
}

/// Who holds a name, as part of a sentence.
pub(crate) fn held_by(holders: &[&Holder]) -> String {
    const SHOWN_MAX: usize = 3;
    let mut parts: Vec<_> = holders.iter().take(SHOWN_MAX).map(|holder| describe(&holder.view)).collect();
    if holders.len() > SHOWN_MAX {
        parts.push(format!("and by {} more", holders.len() - SHOWN_MAX));
    }
    parts.join(", ")
}

/// As [`held`], with each holder of `name`.
pub(crate) fn state(seen: &Holders, name: &leasehold::LeaseName) -> String {
    match seen.lease(name).filter(|_| seen.holders.is_empty()) {
        Some(lease) => held(lease),
        None => held_by(&seen.holders.iter().collect::<Vec<_>>()),
    }
}

/// A holder's mode, with the number of its permits if it has several.
pub(crate) fn mode(holder: &Holder) -> String {
    match holder.permits() {
        count @ 2.. => format!("permit*{count}"),
        _ => holder.mode.word().to_owned(),
    }
}

pub(crate) fn to_json_text(value: &Value) -> String {
    plain_lines(&format!("{value:#}\n")).into_owned()
}

/// Which columns a table has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Columns {
    Usual,
    /// With the holder's host and process.
    Wide,
}

/// One row a holder; a lease that is kept without one has a row too. Leases are shown if one differs from its given name.
pub(crate) fn table(found: &[Holders], columns: Columns) -> String {
    aligned(&table_cells(found, columns))
}

/// The titles and rows of [`table`].
pub(crate) fn table_cells(found: &[Holders], columns: Columns) -> Vec<Vec<String>> {
    let has_slots = found.iter().any(|seen| {
        seen.leases.iter().any(|lease| lease.name != seen.name)
            || seen.holders.iter().any(|holder| holder.lease != seen.name)
    });
    let mut head = vec!["NAME", "HOLDER", "TOKEN", "OWNER", "AGE", "FREE-IN", "WAITING", "MODE"];
    head.extend(has_slots.then_some("LEASE"));
    if columns == Columns::Wide {
        head.extend(["HOST", "PID"]);
    }
    let has_notes = found.iter().flat_map(|seen| &seen.holders).any(|holder| holder.view.info.is_detached());
    head.extend(has_notes.then_some("NOTE"));
    let mut rows = vec![head.into_iter().map(str::to_owned).collect::<Vec<String>>()];
    let now = unix_now();
    let dash = || "-".to_owned();
    let left = |free_in: Option<Duration>| match free_in {
        None => dash(),
        Some(left) if is_endless(left) => "never".to_owned(),
        Some(left) => show(left),
    };
    let count = |waiting: Option<u64>| waiting.map_or_else(dash, |n| n.to_string());
    for seen in found {
        for holder in &seen.holders {
            let view = &holder.view;
            let age = view.acquired_unix_ms.map(|ms| now.saturating_sub(Duration::from_millis(ms)));
            let label = match view.info.label() {
                "" => "-",
                label => label,
            };
            let own = view.remaining.filter(|_| holder.mode == HoldMode::Shared);
            let mut row = vec![
                pasteable(seen.name.as_str()).into_owned(),
                view.fingerprint.clone(),
                view.token.to_string(),
                label.to_owned(),
                age.map_or_else(dash, show),
                left(own.or_else(|| seen.lease(&holder.lease)?.free_in)),
                count(holder.waiting),
                mode(holder),
            ];
            row.extend(has_slots.then(|| pasteable(holder.lease.as_str()).into_owned()));
            if columns == Columns::Wide {
                let meta = |key: &str| view.info.meta().find(|(known, _)| *known == key);
                row.extend(["host", "pid"].map(|key| meta(key).map_or_else(dash, |(_, v)| v.to_owned())));
            }
            row.extend(detached_terms(view));
            rows.push(row);
        }
        for kept in seen.kept() {
            let (name, free_in, waiting) =
                (pasteable(seen.name.as_str()).into_owned(), left(kept.free_in), count(kept.waiting));
            let mut row = vec![name, dash(), dash(), "(kept)".to_owned(), dash(), free_in, waiting, dash()];
            row.extend(has_slots.then(|| pasteable(kept.name.as_str()).into_owned()));
            rows.push(row);
        }
    }
    rows
}

/// Rows of as many cells each, as columns.
pub(crate) fn aligned(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<_>> = rows.iter().map(|row| row.iter().map(|cell| plain(cell)).collect()).collect();
    let widest = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| width(cell)).max();
    let widths: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).filter_map(widest).collect();
    let mut text = String::new();
    for row in &rows {
        let cells: Vec<String> = row
            .iter()
            .zip(&widths)
            .map(|(cell, wanted)| format!("{cell}{}", " ".repeat(wanted - width(cell))))
            .collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

pub(crate) fn name_line(name: &leasehold::LeaseName) -> String {
    format!("name      {}\n", plain(&pasteable(name.as_str())))
}

pub(crate) fn card(inspection: &Inspection) -> String {
    let mut text = name_line(&inspection.name);
    if inspection.holders.is_empty() {
        text.push_str(&format!("state     {}\n", held(inspection)));
    }
    for holder in &inspection.holders {
        text.push_str(&format!("holder    {}\ntoken     {}\n", holder.fingerprint, holder.token));
        if !holder.info.label().is_empty() {
            text.push_str(&format!("owner     {}\n", holder.info.label()));
        }
        for (key, value) in holder.info.shown_meta().filter(|(key, _)| !key.starts_with(OWN_KEYS)) {
            text.push_str(&match key {
                "host" | "pid" => format!("{key:<10}{value}\n"),
                _ => format!("meta      {key}={value}\n"),
            });
        }
        if let Some(ms) = holder.acquired_unix_ms {
            text.push_str(&format!("since     {}\n", rfc3339(ms)));
        }
        let until = detached_until(holder);
        if let Some(until) = &until {
            text.push_str(&format!("until     {until} (detached: no process renews it)\n"));
        }
        if let Some(remaining) = holder.remaining {
            let unless = if until.is_some() { "" } else { " unless renewed" };
            text.push_str(&format!("ends in   {}{unless}\n", show(remaining)));
        }
    }
    if let Some(waiting) = inspection.waiting {
        text.push_str(&format!("waiting   {waiting}\n"));
    }
    if let Some(floor) = inspection.token_floor {
        text.push_str(&format!("floor     {floor} (later tokens are higher)\n"));
    }
    plain_lines(&text).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold::{HolderInfo, Token};

    #[test]
    fn a_detached_lease_is_shown_with_the_end_that_its_store_counts() {
        let (now, hour) = (millis(unix_now()), Duration::from_secs(3_600));
        let mut holder = HolderView::new(&leasehold::backend::OwnerId::random(), Token::FIRST);
        holder.info = HolderInfo::new("", [(HolderInfo::DETACHED_KEY, "3600000")]).expect("legal");
        (holder.acquired_unix_ms, holder.remaining) = (Some(now - millis(hour * 2)), None);
        assert_eq!(detached_until(&holder), Some(rfc3339(now - millis(hour))));
        holder.remaining = Some(hour);
        assert!(detached_until(&holder) >= Some(rfc3339(now + millis(hour))));
    }

    #[test]
    fn times_of_any_store_are_shown_without_a_panic() {
        assert_eq!(rfc3339(1_790_000_000_123), "2026-09-21T14:13:20.123Z");
        assert!(rfc3339(u64::MAX).starts_with("9999-"));
        assert_eq!(millis(Duration::MAX), u64::MAX);
    }

    #[test]
    fn columns_line_up_and_kept_names_have_a_row() {
        let mut kept = Inspection::free("b".parse().expect("legal"));
        kept.free_in = Some(Duration::from_secs(3));
        let mut held = Inspection::free("long/name".parse().expect("legal"));
        let token = Token::new(123_456_789).expect("legal");
        held.holders.push(HolderView::new(&leasehold::backend::OwnerId::random(), token));
        let text = table(&[kept.clone().into(), held.clone().into()], Columns::Usual);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 3);
        let token_column = lines[0].find("TOKEN").expect("a column");
        assert_eq!(lines[2].find("123456789"), Some(token_column));
        assert!(lines[1].contains("(kept)") && lines[1].contains("3.0s"));
        assert!(card(&kept).contains("nobody holds it, and it stays taken for 3.0s"));
        assert_eq!(inspection_json(&held)["holders"][0]["token"], "123456789");
    }

    #[test]
    fn wide_and_active_characters_shift_no_column() {
        let rows =
            [["日本", "x"], ["a\u{202e}", "x"], ["abc", "x"]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(aligned(&rows), "日本     x\na\\u202e  x\nabc      x\n");
    }

    #[test]
    fn host_and_process_are_shown_unless_the_user_said_otherwise() {
        let given = [("pid".to_owned(), "mine".to_owned()), ("why".to_owned(), "nightly".to_owned())];
        let meta = with_place(&given);
        assert_eq!(meta.iter().filter(|(key, _)| key == "pid").count(), 1, "{meta:?}");
        let info = leasehold::HolderInfo::new("me", meta).expect("legal");
        let mut held = Inspection::free("n".parse().expect("legal"));
        let token = Token::new(7).expect("legal");
        let mut holder = HolderView::new(&leasehold::backend::OwnerId::random(), token);
        holder.info = info;
        held.holders.push(holder);
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let text = table(&[held.clone().into()], Columns::Wide);
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert!(lines[0].ends_with(&["HOST", "PID"]), "{text}");
        assert!(lines[1].ends_with(&[&host, "mine"]), "{text}");
        assert!(!table(&[held.clone().into()], Columns::Usual).contains("HOST"));
        let card = card(&held);
        assert!(card.contains(&format!("host      {host}\n")) && card.contains("pid       mine\n"), "{card}");
        assert!(card.contains("meta      why=nightly\n"), "{card}");
    }
}
