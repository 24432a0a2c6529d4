//! The object that holds a record: `lease/job` is `PREFIX/lease/D9NM4.json`.
//!
//! Names are in base32hex, which keeps their byte order, needs no escaping in URLs or XML, and fits the longest name into
//! the 1,024 bytes of S3 and Azure. Percent-encoding does neither the first nor the last.

use leasehold_core::ErrorKind;
use leasehold_record::StoreError;

/// The longest key of an object.
pub const OBJECT_BYTES_MAX: usize = 1024;
pub(crate) const PREFIX_BYTES_MAX: usize = 180;
const DIGITS: &[u8; 32] = b"0123456789ABCDEFGHIJKLMNOPQRSTUV";
/// MinIO stores each segment of a key as a file name, of at most 255 bytes.
const SEGMENT_BYTES: usize = 200;
/// Sorts before `/` and every digit. No object is then the directory of another, which MinIO would hide in a list.
const SUFFIX: &str = ".json";

/// The object of the record `key`.
pub fn object(prefix: &str, key: &str) -> String {
    stem(prefix, key) + SUFFIX
}

/// The error for an object beyond [`OBJECT_BYTES_MAX`].
pub fn too_long() -> StoreError {
    StoreError::refused(ErrorKind::ConfigInvalid, "the name does not fit into an object's key: shorten it")
}

/// What the objects of all records of the same kind as `key` begin with.
pub fn directory(prefix: &str, key: &str) -> String {
    format!("{prefix}/{}", key.find('/').map_or("", |slash| &key[..=slash]))
}

/// Sorts before the object of `key`, and after those of all smaller keys.
pub fn stem(prefix: &str, key: &str) -> String {
    let Some((kind, name)) = key.split_once('/') else { return format!("{prefix}/{key}") };
    let mut stem = format!("{prefix}/{kind}/");
    for (at, digit) in regroup(name.bytes(), 8, 5).into_iter().enumerate() {
        if at > 0 && at % SEGMENT_BYTES == 0 {
            stem.push('/');
        }
        stem.push(char::from(DIGITS[usize::from(digit)]));
    }
    stem
}

/// The key of the record in an object; `None` if no record is stored there.
pub fn record(prefix: &str, object_key: &str) -> Option<String> {
    let stem = object_key.strip_prefix(prefix)?.strip_prefix('/')?.strip_suffix(SUFFIX)?;
    let Some((kind, name)) = stem.split_once('/') else { return (stem == "meta").then(|| stem.to_owned()) };
    let digits = name.bytes().filter_map(|byte| u8::try_from(DIGITS.iter().position(|it| *it == byte)?).ok());
    let mut bytes = regroup(digits, 5, 8);
    // The padding of the last digit. No name has a zero byte.
    bytes.pop_if(|byte| *byte == 0);
    let key = format!("{kind}/{}", String::from_utf8(bytes).ok()?);
    (object(prefix, &key) == object_key).then_some(key)
}

/// Cuts groups of `from` bits into groups of `to` bits, and pads the last one with zeros.
fn regroup(groups: impl Iterator<Item = u8>, from: u32, to: u32) -> Vec<u8> {
    let (mut out, mut pending, mut bits) = (Vec::new(), 0_u32, 0);
    for group in groups {
        (pending, bits) = ((pending << from) | u32::from(group), bits + from);
        while bits >= to {
            bits -= to;
            out.push((pending >> bits) as u8);
            pending &= (1 << bits) - 1;
        }
    }
    out.extend((bits > 0).then(|| (pending << (to - bits)) as u8));
    out
}
