//! Between a record and a Lease object.
//!
//! The record is an annotation, and the spec repeats its holder for client-go. Annotations survive a takeover by client-go, so
//! another one notes what the spec said when the record was written.
//!
//! A version is the whole object without the record. A write thus sends `uid` and `resourceVersion`, both of which the server
//! compares, and keeps the fields of other programs.

use std::time::{Duration, UNIX_EPOCH};

use leasehold_core::ErrorKind;
use leasehold_record::{Body, Foreign, Holder, Reading, StoreError};
use serde_json::{Value, json};

use crate::name::{kind_of, object_name};

pub(crate) const KIND: &str = "leasehold/kind";
const KEY: &str = "leasehold/key";
const RECORD: &str = "leasehold/record";
/// `TRANSITIONS/IDENTITY`.
const HOLDER: &str = "leasehold/holder";
/// Marks an object that existed before leasehold first wrote it.
const ADOPTED: &str = "leasehold/adopted";

fn annotation<'a>(lease: &'a Value, name: &str) -> Option<&'a str> {
    lease["metadata"]["annotations"][name].as_str()
}

pub(crate) fn key_of(lease: &Value) -> Option<&str> {
    annotation(lease, KEY)
}

/// Whether a chart or another program owns the object. Earlier releases set no mark, but Helm sets its label.
pub(crate) fn is_adopted(lease: &Value) -> bool {
    let is_managed = lease["metadata"]["labels"]["app.kubernetes.io/managed-by"].is_string();
    is_managed || key_of(lease).is_none() || annotation(lease, ADOPTED).is_some()
}

/// The transitions and the identity in the spec.
fn shown(lease: &Value) -> (u64, &str) {
    let spec = &lease["spec"];
    (spec["leaseTransitions"].as_u64().unwrap_or(0), spec["holderIdentity"].as_str().unwrap_or(""))
}

/// The transitions and the identity that leasehold wrote last.
fn written(lease: &Value) -> Option<(u64, &str)> {
    let (transitions, identity) = annotation(lease, HOLDER)?.split_once('/')?;
    Some((transitions.parse().ok()?, identity))
}

/// The identity that leasehold wrote last, unless another program has taken the Lease since. Emptying the holder does not take
/// it: a former client-go leader does that to its successor when it shuts down.
fn standing(lease: &Value) -> Option<&str> {
    let ((transitions, identity), (ours_at, ours)) = (shown(lease), written(lease)?);
    (transitions == ours_at && (identity.is_empty() || identity == ours)).then_some(ours)
}

pub(crate) fn is_disturbed(lease: &Value) -> bool {
    written(lease) != Some(shown(lease))
}

fn unix_time(time: &Value) -> Option<Duration> {
    humantime::parse_rfc3339(time.as_str()?).ok()?.duration_since(UNIX_EPOCH).ok()
}

fn foreign(lease: &Value) -> Result<Option<Foreign>, StoreError> {
    let (spec, name, identity) = (&lease["spec"], &lease["metadata"]["name"], shown(lease).1);
    if !spec["strategy"].is_null() {
        let message = format!(
            "the Lease {name} has spec.strategy, so a controller assigns its holder (coordinated leader election): use \
             another name"
        );
        return Err(StoreError::refused(ErrorKind::Unsupported, message));
    }
    if standing(lease).is_some() {
        return Ok(None);
    }
    if identity.is_empty() {
        return Ok(Some(Foreign::new("", Duration::ZERO)));
    }
    let Some(seconds @ 1..=0x7fff_ffff) = spec["leaseDurationSeconds"].as_u64() else {
        let message = format!(
            "another program holds the Lease {name} without a duration: use another name, or delete the Lease if it is unused"
        );
        return Err(StoreError::refused(ErrorKind::Corrupt, message));
    };
    let mut foreign = Foreign::new(identity, Duration::from_secs(seconds));
    // The server sets these times, whereas `renewTime` is from the holder's clock.
    let writes = lease["metadata"]["managedFields"].as_array().into_iter().flatten();
    let written_at = writes.filter_map(|write| unix_time(&write["time"])).max();
    // client-go counts from the reply, which can be a whole duration late.
    foreign.since_us = written_at.map(|time| (time + foreign.ttl).as_micros() as u64);
    foreign.acquired_unix_ms = unix_time(&spec["acquireTime"]).map_or(0, |time| time.as_millis() as u64);
    Ok(Some(foreign))
}

/// The version and the record, which is empty if there is none.
pub(crate) fn split(mut lease: Value) -> Result<(String, Vec<u8>), StoreError> {
    let record = annotation(&lease, RECORD).unwrap_or("").as_bytes().to_vec();
    let metadata = lease.get_mut("metadata").and_then(Value::as_object_mut);
    let Some(metadata) = metadata.filter(|it| it.contains_key("uid") && it.contains_key("resourceVersion"))
    else {
        let message = "the reply is not a Lease: check that the kubeconfig names a Kubernetes API server";
        return Err(StoreError::unknown(ErrorKind::ConfigInvalid, message));
    };
    // The server keeps them if a write has none.
    metadata.remove("managedFields");
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.remove(RECORD);
    }
    Ok((lease.to_string(), record))
}

pub(crate) fn reading(key: &str, lease: Value, now_us: u64) -> Result<Reading, StoreError> {
    // As a chart creates it. Like a Lease that another program has released, it has a version and no record.
    let is_blank = key_of(&lease).is_none() && shown(&lease).1.is_empty();
    let foreign = match kind_of(key) {
        "lease" => foreign(&lease)?,
        _ => is_blank.then(|| Foreign::new("", Duration::ZERO)),
    };
    let mut reading = Reading::new(Some(split(lease)?), now_us);
    reading.foreign = foreign;
    Ok(reading)
}

/// The object that replaces `version`.
pub(crate) fn object(
    key: &str,
    version: Option<&str>,
    body: &Body,
    skew: Duration,
) -> Result<Value, StoreError> {
    let mut lease = match version {
        Some(version) => serde_json::from_str(version)?,
        None => {
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": object_name(key)}})
        }
    };
    if version.is_some() && key_of(&lease).is_none() {
        lease["metadata"]["annotations"][ADOPTED] = "true".into();
    }
    if kind_of(key) == "lease" {
        show(&mut lease, body.holder.as_ref(), skew);
    }
    let metadata = &mut lease["metadata"];
    metadata["labels"][KIND] = kind_of(key).into();
    metadata["annotations"][KEY] = key.into();
    metadata["annotations"][RECORD] = std::str::from_utf8(&body.bytes)?.into();
    Ok(lease)
}

/// Fills the spec as client-go does.
fn show(lease: &mut Value, holder: Option<&Holder>, skew: Duration) {
    let (mut transitions, mut identity, mut seconds) = (shown(lease).0, String::new(), 1);
    if let Some(holder) = holder {
        identity = match (&holder.fingerprint, holder.label.as_str()) {
            (None, _) => "leasehold-kept".to_owned(),
            (Some(fingerprint), "") => format!("leasehold_{fingerprint}"),
            (Some(fingerprint), label) => format!("{label:.128}_{fingerprint}"),
        };
        // client-go compares times in whole seconds, so it may count from a renewal that is a second older.
        seconds = (holder.ttl + skew).as_nanos().div_ceil(1_000_000_000) as u64 + 1;
        let now =
            humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_micros(holder.stamp_us)).to_string();
        if standing(lease) != Some(identity.as_str()) {
            transitions = (transitions + u64::from(lease["metadata"]["uid"].is_string())) % (1 << 31);
            lease["spec"]["acquireTime"] = now.as_str().into();
        }
        lease["spec"]["renewTime"] = now.into();
    }
    lease["metadata"]["annotations"][HOLDER] = format!("{transitions}/{identity}").into();
    let spec = &mut lease["spec"];
    spec["holderIdentity"] = identity.into();
    spec["leaseDurationSeconds"] = seconds.into();
    spec["leaseTransitions"] = transitions.into();
}
