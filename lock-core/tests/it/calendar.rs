//! Calendar periods across changes of the offset, and hosts in different zones.

#![cfg(feature = "calendar")]

use std::time::{Duration, UNIX_EPOCH};

use leasehold_core::CalendarUnit::{Day, Hour, Month, Week};
use leasehold_core::testing::TestStore;
use leasehold_core::{CalendarUnit, Error, InvalidLock, OncePer, PeriodOffset, Schedule, Zone};

use crate::periods::{latest_run, put_record, runs};

fn unix_ms(time: &str) -> u64 {
    let since = humantime::parse_rfc3339(time).expect("RFC 3339").duration_since(UNIX_EPOCH);
    since.expect("after 1970").as_millis() as u64
}

fn job(store: &TestStore, unit: CalendarUnit, zone: &str, time: &str) -> OncePer {
    store.clock().set_unix_micros(unix_ms(time) * 1_000);
    store.client().lock("n").once_per_calendar(unit, Zone::named(zone).expect("in tzdata"))
}

#[test]
fn periods_follow_the_local_calendar() -> Result<(), Error> {
    let store = TestStore::new()?;
    #[rustfmt::skip]
    let cases = [
        // Zone and time, then the label, start and length in minutes.
        (Day, "Europe/Athens", "2027-03-28T12:00:00Z", "2027-03-28", "2027-03-27T22:00:00Z", 23 * 60),
        (Day, "Europe/Athens", "2027-10-31T21:59:59Z", "2027-10-31", "2027-10-30T21:00:00Z", 25 * 60),
        // A missing midnight, and a repeated one.
        (Day, "America/Havana", "2024-03-10T05:00:00Z", "2024-03-10", "2024-03-10T05:00:00Z", 23 * 60),
        (Day, "America/Havana", "2024-11-03T05:30:00Z", "2024-11-03", "2024-11-03T04:00:00Z", 25 * 60),
        (Week, "Europe/Athens", "2027-01-03T21:59:59Z", "2026-W53", "2026-12-27T22:00:00Z", 7 * 24 * 60),
        (Month, "Europe/Athens", "2027-02-28T22:00:00Z", "2027-03", "2027-02-28T22:00:00Z", 31 * 24 * 60 - 60),
        (Month, "UTC", "2028-02-29T23:59:59Z", "2028-02", "2028-02-01T00:00:00Z", 29 * 24 * 60),
        (Hour, "Asia/Kolkata", "2027-01-01T00:00:00Z", "2027-01-01T05:00+05:30", "2026-12-31T23:30:00Z", 60),
        // The repeated hour, and the one after the missing hour.
        (Hour, "Europe/Athens", "2027-10-31T00:30:00Z", "2027-10-31T03:00+03:00", "2027-10-31T00:00:00Z", 60),
        (Hour, "Europe/Athens", "2027-10-31T01:00:00Z", "2027-10-31T03:00+02:00", "2027-10-31T01:00:00Z", 60),
        (Hour, "Europe/Athens", "2027-03-28T01:00:00Z", "2027-03-28T04:00+03:00", "2027-03-28T01:00:00Z", 60),
        // A change by half an hour, and one in the middle of an hour.
        (Hour, "Australia/Lord_Howe", "2024-04-06T15:00:00Z", "2024-04-07T01:00+10:30", "2024-04-06T15:00:00Z", 30),
        (Hour, "Pacific/Chatham", "2024-09-28T13:30:00Z", "2024-09-29T02:00+12:45", "2024-09-28T13:15:00Z", 45),
    ];
    for (unit, zone, time, label, start, minutes) in cases {
        let (period, start) = (job(&store, unit, zone, time).period()?, unix_ms(start));
        assert_eq!(
            (&*period.label, period.unix_ms),
            (label, Some(start..start + minutes * 60_000)),
            "{zone} {time}"
        );
    }
    let late = job(&store, Day, "UTC", "9999-12-31T12:00:00Z").period();
    assert!(matches!(late, Err(Error::Invalid(InvalidLock::BeyondCalendar))), "{late:?}");
    for unknown in ["", "Europe/Atlantis", "Etc/Unknown", "../UTC"] {
        assert_eq!(Zone::named(unknown).err(), Some(InvalidLock::UnknownZone), "{unknown}");
    }
    Ok(())
}

#[tokio::test]
async fn a_nightly_job_runs_once_in_every_night_around_summer_time() -> Result<(), Error> {
    let store = TestStore::new()?;
    let athens = |time| runs(job(&store, Day, "Europe/Athens", time));
    // 02:00 local time. The last two fall into one UTC day.
    for time in ["2027-03-27T00:00:01Z", "2027-03-28T00:00:01Z", "2027-03-28T23:00:01Z"] {
        assert!(athens(time).await? && !athens(time).await?, "{time}");
    }
    assert!(!athens("2027-03-28T20:59:00Z").await?, "a slow host, still in the day before");
    // 03:30 local time, twice.
    assert!(athens("2027-10-31T00:30:00Z").await? && !athens("2027-10-31T01:30:00Z").await?);
    assert!(matches!(athens("2027-10-20T00:00:00Z").await, Err(Error::ClockSkew { .. })));
    Ok(())
}

#[tokio::test]
async fn another_zone_is_refused_until_the_record_is_reset() -> Result<(), Error> {
    let store = TestStore::new()?;
    let in_zone = |zone| runs(job(&store, Day, zone, "2027-01-10T12:00:00Z"));
    assert!(in_zone("Etc/UTC").await?);
    assert!(!in_zone("UTC").await?, "an alias");
    // London differs from UTC only in summer.
    for zone in ["Europe/London", "Asia/Tokyo"] {
        let refused = in_zone(zone).await;
        let is_named = |requested: &str, recorded: &str| (requested, recorded) == (zone, "Etc/UTC");
        assert!(
            matches!(&refused, Err(Error::ZoneMismatch { requested, recorded, .. }) if is_named(requested, recorded)),
            "{refused:?}"
        );
    }
    store.client().lock("n").reset_periods(Some(Schedule::Calendar(Day))).await?;
    assert!(in_zone("Asia/Tokyo").await?);
    Ok(())
}

#[tokio::test]
async fn a_calendar_job_reads_and_writes_the_time_of_a_record_without_periods() -> Result<(), Error> {
    let store = TestStore::new()?;
    let (client, next_night) = (store.client(), "2027-01-11T00:00:02Z");
    put_record(&client, &format!(r#"{{"requested_unix_ms":{}}}"#, unix_ms("2027-01-10T00:00:01Z"))).await?;
    assert!(!runs(job(&store, Day, "Europe/Athens", "2027-01-10T00:00:02Z")).await?);
    assert!(runs(job(&store, Day, "Europe/Athens", next_night)).await?);
    assert_eq!(latest_run(&client).await?, Some(unix_ms(next_night)));
    Ok(())
}

#[tokio::test]
async fn a_stored_record_of_format_1_is_read() -> Result<(), Error> {
    let store = TestStore::new()?;
    let record = r#"{"format":1,"requested_unix_ms":1799582400000,"runs":[
        {"per":{"ms":3600000},"label":"2027-01-10T12:00:00Z","requested_unix_ms":1799582400000,
         "unix_ms":{"start":1799582400000,"end":1799586000000}},
        {"per":{"calendar":"day"},"label":"2027-01-10","requested_unix_ms":1799582400000,
         "unix_ms":{"start":1799506800000,"end":1799593200000},"zone":{"name":null,"offset_s":32400,"changes":[]}}]}"#;
    put_record(&store.client(), record).await?;
    let time = "2027-01-10T12:30:00Z";
    assert!(job(&store, Day, "Asia/Tokyo", time).is_done().await?, "an unnamed zone with the same rules");
    assert!(!job(&store, Week, "Asia/Tokyo", time).is_done().await?);
    assert!(store.client().lock("n").once_per(Duration::from_secs(3600)).is_done().await?);
    Ok(())
}

#[test]
fn a_shifted_day_starts_at_the_same_local_time_when_the_offset_changes() -> Result<(), Error> {
    let store = TestStore::new()?;
    for (zone, time, label) in [
        ("Europe/Athens", "2027-03-28T02:59:59Z", "2027-03-27"),
        ("Europe/Athens", "2027-03-28T03:00:00Z", "2027-03-28"),
        ("Europe/Athens", "2027-10-31T03:59:59Z", "2027-10-30"),
        ("Europe/Athens", "2027-10-31T04:00:00Z", "2027-10-31"),
        // The hour before midnight is missing.
        ("America/Nuuk", "2025-03-30T06:30:00Z", "2025-03-29"),
    ] {
        let from_six = job(&store, Day, zone, time).offset(PeriodOffset::later(Duration::from_hours(6)));
        assert_eq!(from_six.period()?.label, label, "{zone} {time}");
    }
    Ok(())
}
