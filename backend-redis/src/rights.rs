//! The rights that leases need: asked for when a backend connects, so that nobody is granted a lease that cannot be
//! renewed or released.
//!
//! 1. `EVAL` of a script that makes every call of the others on a key that never exists, and collects what is refused.
//! 2. `EVALSHA` of the same, and `PING`.
//! 3. `WAIT`, where replicas are waited for.
//! 4. `SUBSCRIBE` and `UNSUBSCRIBE`, on a connection of RESP2, where they have ordinary answers.
//!
//! They are sent together, and all that is missing is named at once. What only lists, fenced values and `leasehold init` need is told by them, and
//! by `leasehold doctor`.
//! Rights that are taken away later are told by the call that misses them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, ErrorKind};
use redis::{Cmd, Value};

use crate::conn::server::Look;
use crate::conn::wire::Wire;
use crate::core::Store;
use crate::error::{Does, native, refused};
use crate::lease::scripts;
use crate::{Protocol, RedisConfig};

const OP: &str = "connect";

impl Store {
    /// Refuses a user who lacks a right that leases need. In a cluster `slot` is one of this node.
    pub(crate) async fn ask_for_rights(
        self: &Arc<Self>,
        wire: &Wire,
        look: Look,
        slot: u16,
        call: Call<'_>,
    ) -> Result<(), BackendError> {
        let script = &scripts::RIGHTS;
        let (key, channel) = self.keys.probe(slot);
        let run = |how: &str, what: &str| {
            let mut command = redis::cmd(how);
            command.arg(what).arg(1).arg(&key).arg(&channel).take()
        };
        // `EVAL` comes first, because it loads the script.
        let mut questions = vec![
            ("+eval", run("EVAL", &script.text)),
            ("+evalsha", run("EVALSHA", &script.hash)),
            ("+ping", redis::cmd("PING")),
        ];
        if self.config.wait_replicas > 0 {
            // For none, which is answered at once.
            questions.push(("+wait", redis::cmd("WAIT").arg(0).arg(0).take()));
        }
        // Not the channel that everybody's script publishes to: in RESP2 a message looks like an answer, and all later
        // answers of this connection would go to the next request.
        let subscribing = [("+subscribe", "SUBSCRIBE"), ("+unsubscribe", "UNSUBSCRIBE")]
            .map(|(right, command)| (right, redis::cmd(command).arg(&key).take()));
        let mut missing = BTreeSet::new();
        if self.config.protocol == Protocol::Resp3 {
            // There a subscription is acknowledged out of turn, which nothing waits for here.
            let mut config = RedisConfig::clone(&self.config);
            config.protocol = Protocol::Resp2;
            let (way, _) = self.conn.way(OP).await?;
            let (other, _) = self.conn.dial(OP, &way, &config, look, &[], None).await?;
            asked(&other, subscribing.into(), &mut missing, call).await?;
        } else {
            questions.extend(subscribing);
        }
        if let Some(answer) = asked(wire, questions, &mut missing, call).await?.into_iter().next().flatten() {
            let last = answer.as_sequence().and_then(<[Value]>::last);
            let is_strict = matches!(last, Some(Value::BulkString(line)) if line == b"UNDECLARED");
            self.needs_declared_keys.store(is_strict, Ordering::Relaxed);
            missing.extend(failed_calls(answer));
        }
        if missing.is_empty() {
            return Ok(());
        }
        let missing: Vec<String> = missing.into_iter().collect();
        let message = format!(
            "the server's access list gives this user too few permissions for leases: it lacks {}. Nothing \
             was acquired; grant what is named (the documentation of leasehold-redis lists the required \
             ACL)",
            missing.join(" ")
        );
        Err(refused(OP, ErrorKind::PermissionDenied, message))
    }
}

/// Sends commands, each with the right that it needs. Returns their answers, or none where a right is missing, which is noted then.
async fn asked(
    wire: &Wire,
    questions: Vec<(&str, Cmd)>,
    missing: &mut BTreeSet<String>,
    call: Call<'_>,
) -> Result<Vec<Option<Value>>, BackendError> {
    let (rights, commands): (Vec<_>, Vec<_>) = questions.into_iter().unzip();
    let answers = wire.call_all(&commands, call).await.map_err(|e| e.into_error(OP, Does::Read))?;
    let judge = |(right, answer): (&str, Value)| match answer.extract_error() {
        Ok(answer) => Ok(Some(answer)),
        Err(e) if e.code() == Some("NOPERM") => {
            missing.insert(lacking(e.detail().unwrap_or_default(), right).to_owned());
            Ok(None)
        }
        Err(e) => Err(native(OP, Does::Read, "", e)),
    };
    rights.into_iter().zip(answers).map(judge).collect()
}

/// The rights whose lack the script met. Other errors (a full memory, a disk that fails) are no matter of rights.
pub(crate) fn failed_calls(answer: Value) -> Vec<String> {
    let Value::Array(lines) = answer else { return Vec::new() };
    let texts = lines.into_iter().filter_map(|line| match line {
        Value::BulkString(text) => String::from_utf8(text).ok(),
        _ => None,
    });
    texts
        .filter_map(|line| {
            let (command, error) = line.split_once(' ')?;
            // Of 6.2 and 7.0, and of later servers.
            let is_denied =
                error.contains("The user executing the script") || error.contains("permissions to");
            is_denied.then(|| lacking(error, &format!("+{}", command.to_ascii_lowercase())).to_owned())
        })
        .collect()
}

/// What a denial says is missing: a pattern of keys or channels, or the command.
fn lacking<'a>(error: &str, command: &'a str) -> &'a str {
    // A command may be called anything; these are the servers' own words.
    if error.contains("the keys") || error.contains("' key") {
        "~lh:NAMESPACE:*"
    } else if error.contains("channel") {
        "&lh:NAMESPACE:*"
    } else {
        command
    }
}

#[cfg(test)]
mod tests {
    use super::lacking;

    #[test]
    fn denials_of_all_versions_are_told_apart() {
        for (error, wanted) in [
            ("The user executing the script can't run this command or subcommand", "+del"),
            ("This user has no permissions to run the 'del' command", "+del"),
            (
                "The user executing the script can't access at least one of the keys mentioned in the command arguments",
                "~lh:NAMESPACE:*",
            ),
            ("this user has no permissions to access one of the keys used as arguments", "~lh:NAMESPACE:*"),
            ("This user has no permissions to access the 'lh:a' key", "~lh:NAMESPACE:*"),
            (
                "The user executing the script can't publish to the channel mentioned in the command",
                "&lh:NAMESPACE:*",
            ),
            (
                "this user has no permissions to access one of the channels used as arguments",
                "&lh:NAMESPACE:*",
            ),
        ] {
            assert_eq!(lacking(error, "+del"), wanted, "{error}");
        }
    }
}
