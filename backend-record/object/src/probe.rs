//! The proof that a server honours both conditions of a write. One that ignores either grants a name to everybody, so it cannot
//! wait for `leasehold doctor`, which tries the other rules.
//!
//! All clients share one object, which is never deleted. The first client creates and replaces it. Later ones send only two
//! writes, which must fail, so they neither disturb each other nor use up a limit on writes.

use leasehold_core::{ErrorKind, OwnerId};
use leasehold_record::{StoreError, Written};

use crate::bucket::Bucket;

const CONTENTS: &str = "leasehold tests conditional writes on this object. ";
/// Follows [`CONTENTS`] until a replace has succeeded.
const NEW: &str = "It is new. ";
/// An ETag that the object never has.
const WRONG_VERSION: &str = "\"0123456789abcdef0123456789abcdef\"";
/// Two suffice on a correct server: one to create the object, and one to replace it.
const WRITES_MAX: u8 = 5;

/// The object that the proof uses.
pub fn object(prefix: &str) -> String {
    format!("{prefix}/leasehold-probe.txt")
}

#[derive(Clone, Debug)]
enum Step {
    /// Fetches a role's keys, which would otherwise share the timeout of the first request.
    Keys,
    Read,
    /// Creates the object, or replaces it with the ETag of a read, which a proxy can alter.
    Write(Option<String>),
    SecondCreate,
    WrongReplace,
    Done,
}

/// How far the proof has come.
#[derive(Debug)]
pub struct Probe {
    may_write: bool,
    step: Step,
    writes: u8,
}

impl Probe {
    /// A client that only reads proves nothing.
    pub fn new(may_write: bool) -> Self {
        Probe { may_write, step: Step::Keys, writes: 0 }
    }

    /// Sends one request, and returns whether the proof is complete. After an error it sends the same one again.
    pub async fn advance(&mut self, bucket: &dyn Bucket) -> Result<bool, StoreError> {
        self.step = self.send(bucket).await?;
        Ok(matches!(self.step, Step::Done))
    }

    async fn send(&mut self, bucket: &dyn Bucket) -> Result<Step, StoreError> {
        let object = &object(bucket.prefix());
        let (expected, header, next) = match self.step.clone() {
            Step::Keys => {
                let has_role = bucket.fetch_keys().await?;
                return match (self.may_write, has_role) {
                    (false, _) => Ok(Step::Done),
                    (true, true) => Ok(Step::Read),
                    // A step without a request would pass for an answer of the server.
                    (true, false) => self.read(bucket, object).await,
                };
            }
            Step::Read => return self.read(bucket, object).await,
            Step::Write(seen) => {
                let written = bucket.put(object, seen.as_deref(), contents(seen.is_none())).await?;
                self.writes += u8::from(written.is_some());
                let is_replaced = seen.is_some() && matches!(written, Some(Written::Done(_)));
                return Ok(if is_replaced { Step::SecondCreate } else { Step::Read });
            }
            Step::SecondCreate => (None, "If-None-Match", Step::WrongReplace),
            Step::WrongReplace => (Some(WRONG_VERSION), "If-Match", Step::Done),
            Step::Done => return Ok(Step::Done),
        };
        match bucket.put(object, expected, contents(false)).await? {
            Some(Written::Conflict) => Ok(next),
            Some(Written::Done(_)) => {
                Err(unsupported(&format!("ignores {header}, so it would grant a lease to several holders")))
            }
            // It lost to a write in progress, which proves nothing.
            None => Ok(self.step.clone()),
        }
    }

    async fn read(&self, bucket: &dyn Bucket, object: &str) -> Result<Step, StoreError> {
        let found = bucket.get(object).await?.0;
        match found.as_ref().map(|(_, bytes)| bytes.strip_prefix(CONTENTS.as_bytes())) {
            Some(None) => {
                let message =
                    format!("the object {object} was not written by leasehold: choose another prefix");
                Err(StoreError::refused(ErrorKind::Corrupt, message))
            }
            Some(Some(rest)) if !rest.starts_with(NEW.as_bytes()) => Ok(Step::SecondCreate),
            _ if self.writes >= WRITES_MAX => {
                Err(unsupported("rejects writes whose condition holds, or its reads are stale"))
            }
            _ => Ok(Step::Write(found.map(|(version, _)| version))),
        }
    }
}

/// Never the same twice, because an ETag can be a hash.
fn contents(is_new: bool) -> Vec<u8> {
    format!("{CONTENTS}{}{}\n", if is_new { NEW } else { "" }, OwnerId::random().to_hex()).into_bytes()
}

fn unsupported(fault: &str) -> StoreError {
    let message =
        format!("the server {fault}: upgrade it, check any proxy in front of it, or use another store");
    StoreError::refused(ErrorKind::Unsupported, message)
}
