//! Native errors and what they mean for a lease.
//!
//! A server answers an error *instead of* running a command, or, for our scripts, before the script's first write:
//! those are [`Effect::None`]. Whatever is lost on the way is [`Effect::Unknown`], and settled by asking again with
//! the same owner. No text of a URL is ever repeated; what the server said is, since it names the missing right or
//! the key. Answers to a login are the exception, and every error is searched for the password (I12).

pub(crate) use leasehold_backend_common::Does;
use leasehold_backend_common::{Errors, one_line};
use leasehold_core::{BackendError, Effect, ErrorKind};
use redis::RedisError;

use crate::SCHEME;

/// What all stores say in the same words.
pub(crate) const ERRORS: Errors = Errors::new(SCHEME);

/// How much of a server's own words is repeated, in characters.
const SAID_MAX: usize = 240;

/// An error of one call, in the words of leasehold.
pub(crate) fn native(op: &'static str, does: Does, source: &str, error: RedisError) -> BackendError {
    match error.code() {
        Some(_) => answered(op, source, error),
        None => unanswered(op, does, error),
    }
}

/// The server said no.
fn answered(op: &'static str, source: &str, error: RedisError) -> BackendError {
    let (code, detail) = code_and_detail(&error).unwrap_or_default();
    let (kind, effect, message) = judge(code, &one_line(detail, SAID_MAX), source);
    BackendError::new(kind, effect, SCHEME, op, message).with_source(error)
}

/// The code and the words of a server's error. Redis 6.2 wraps an error of a script's call:
/// `ERR Error running script (call to f_…): @user_script:14: -READONLY You can't write …`.
pub(crate) fn code_and_detail(error: &RedisError) -> Option<(&str, &str)> {
    let (code, detail) = (error.code()?, error.detail().unwrap_or_default());
    if code != "ERR" || !detail.starts_with("Error running script") {
        return Some((code, detail));
    }
    // Line and source may stand there twice: where the call failed, and where it was raised.
    let (_, inner) = detail.rsplit_once("@user_script:").unwrap_or_default();
    let (line, inner) = inner.trim_start().split_once(':').unwrap_or_default();
    let inner = inner.trim_start().trim_start_matches('-');
    let (word, rest) = inner.split_once(' ').unwrap_or((inner, ""));
    let is_code = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_uppercase());
    match line.parse::<u32>() {
        Ok(_) if is_code => Some((word, rest)),
        _ => Some((code, detail)),
    }
}

/// The server refused the login, or a command that carries it. Nothing of what it said is repeated, neither in the
/// message nor as a source: servers print the arguments of a command that they do not know (I12).
pub(crate) fn login_refused(op: &'static str, error: &RedisError) -> BackendError {
    /// What is looked for in the server's words.
    const KNOWN: [&str; 8] = [
        "invalid password",
        "invalid username-password",
        "no password is set",
        "wrong number of arguments",
        "max number of clients",
        "without any password configured",
        "unknown command",
        "unsupported protocol",
    ];
    const CODES: [&str; 7] = ["WRONGPASS", "NOAUTH", "NOPERM", "DENIED", "LOADING", "NOPROTO", "BUSY"];
    let (code, detail) = (error.code().unwrap_or_default(), error.detail().unwrap_or_default());
    let code = CODES.into_iter().chain(["ERR"]).find(|known| *known == code).unwrap_or_default();
    let detail = KNOWN.into_iter().find(|known| detail.contains(known)).unwrap_or_default();
    let (kind, message) = match code {
        "NOPERM" => (
            ErrorKind::PermissionDenied,
            "the server's access list forbids the login itself: grant the user +hello, or use protocol=resp2".to_owned(),
        ),
        "ERR" | "NOPROTO" if code == "NOPROTO" || matches!(detail, "unknown command" | "unsupported protocol" | "wrong number of arguments") => (
            ErrorKind::ConfigInvalid,
            "the server does not know the command that logs in (AUTH, or HELLO with protocol=resp3): it is too old, or the command was renamed"
                .to_owned(),
        ),
        // Proxies and old servers have no code for it.
        _ if detail.starts_with("invalid") => {
            let (kind, _, message) = judge("WRONGPASS", "", "");
            (kind, message)
        }
        _ if CODES.contains(&code) || !detail.is_empty() => {
            let (kind, _, message) = judge(code, detail, "");
            (kind, message)
        }
        _ => (
            ErrorKind::Unavailable,
            "the server refuses the login; its reply may contain the password and is not shown. Check the \
             server log"
                .to_owned(),
        ),
    };
    ERRORS.refused(op, kind, message)
}

/// What a server's error means: kind, effect, and what to do.
fn judge(code: &str, detail: &str, source: &str) -> (ErrorKind, Effect, String) {
    // why (for every `Effect::None` here): the server answers these instead of running the command, or, within a
    // script, instead of its first write.
    let none = Effect::None;
    let in_script = |what: &str| detail.contains(what);
    match code {
        "WRONGPASS" => (
            ErrorKind::PermissionDenied,
            none,
            "the server refuses user name and password: check both, and that the user is enabled".to_owned(),
        ),
        "NOAUTH" => (
            ErrorKind::PermissionDenied,
            none,
            "the server requires a login: give user and password in the store URL, or password_file".to_owned(),
        ),
        "NOPERM" => (ErrorKind::PermissionDenied, none, denied(detail)),
        "DENIED" => (
            ErrorKind::PermissionDenied,
            none,
            "the server is in protected mode and takes only local clients: give it a password, or let it bind to this network"
                .to_owned(),
        ),
        _ if in_script("can't run this command")
            || in_script("can't access at least one of the keys")
            || in_script("can't publish to the channel") =>
        {
            // A step before the one that is forbidden may have written.
            (ErrorKind::PermissionDenied, Effect::Unknown, denied_in_script(detail, source))
        }
        // The same since Redis 7.2, which names what is missing.
        _ if in_script("ACL failure in script") => (
            ErrorKind::PermissionDenied,
            Effect::Unknown,
            format!("the server's access list forbids a step of the script ({detail}); what the steps before it did stays. Grant the user what is named"),
        ),
        "READONLY" => (
            ErrorKind::Unavailable,
            none,
            "this server is a read-only replica now; nothing was changed. The client reconnects to find \
             the primary"
                .to_owned(),
        ),
        "LOADING" => (
            ErrorKind::Unavailable,
            none,
            "the server is loading its data; nothing was changed. Retry when it has finished".to_owned(),
        ),
        "MASTERDOWN" => (
            ErrorKind::Unavailable,
            none,
            "this server is a replica that has lost its primary; nothing was changed. Connect to the primary".to_owned(),
        ),
        "CLUSTERDOWN" => (
            ErrorKind::Unavailable,
            none,
            format!("the cluster cannot serve this name now ({detail}); nothing was changed"),
        ),
        "TRYAGAIN" | "ASK" => (
            ErrorKind::Unavailable,
            none,
            format!("the cluster is migrating the slot of this name ({detail}); nothing was changed. If the resharding was interrupted, finish it with redis-cli --cluster fix"),
        ),
        // A slot began to move in the middle of a script, which may have written before.
        _ if in_script("non local key") => (
            ErrorKind::Unavailable,
            Effect::Unknown,
            "the cluster is migrating the slot of this name, and the script could not reach one of its keys".to_owned(),
        ),
        "MOVED" => (
            ErrorKind::Unavailable,
            none,
            "another node of the cluster has this name now; nothing was changed".to_owned(),
        ),
        "CROSSSLOT" => (
            ErrorKind::ConfigInvalid,
            none,
            "this server is a node of a Redis cluster; nothing was changed. Write redis+cluster://HOST,HOST,HOST".to_owned(),
        ),
        "OOM" => (
            ErrorKind::Unavailable,
            none,
            "the server is out of memory (maxmemory) and refuses writes; nothing was granted. Held leases are still renewed and released. Raise maxmemory, or delete data"
                .to_owned(),
        ),
        "MISCONF" => (
            ErrorKind::Unavailable,
            none,
            "the server cannot save to its disk and refuses writes; nothing was changed. Check its log and \
             its disk"
                .to_owned(),
        ),
        "NOREPLICAS" => (
            ErrorKind::Unavailable,
            none,
            "the server has fewer replicas than min-replicas-to-write asks for, and refuses writes; nothing was changed"
                .to_owned(),
        ),
        "BUSY" => (
            ErrorKind::Unavailable,
            none,
            "the server is busy with another client's script; nothing was changed. SCRIPT KILL ends it".to_owned(),
        ),
        "WRONGTYPE" => (ErrorKind::Corrupt, none, WRONG_TYPE.to_owned()),
        _ if in_script("WRONGTYPE") => (ErrorKind::Corrupt, none, WRONG_TYPE.to_owned()),
        "ERR" if in_script("max number of clients") => (
            ErrorKind::Unavailable,
            none,
            "the server has reached its limit of connections (maxclients); nothing was changed. Raise maxclients, or close other clients".to_owned(),
        ),
        "ERR" if in_script("without any password configured") || in_script("no password is set") => (
            ErrorKind::PermissionDenied,
            none,
            "a password was given, and the server's default user has none: take it out of the store URL, or name the user"
                .to_owned(),
        ),
        "ERR" if in_script("No such master") => (
            ErrorKind::ConfigInvalid,
            none,
            "the Sentinels watch no primary of this name: correct the name in the store URL".to_owned(),
        ),
        "ERR" if in_script("unknown command") && in_script("SENTINEL") => (
            ErrorKind::ConfigInvalid,
            none,
            "there is no Sentinel at this address: the URL of a standalone server begins with redis:// or \
             rediss://"
                .to_owned(),
        ),
        "ERR" if in_script("cluster support disabled") => (
            ErrorKind::ConfigInvalid,
            none,
            "this server is not a cluster node: the URL of a standalone server begins with redis:// or \
             rediss://"
                .to_owned(),
        ),
        "ERR" if in_script("DB index is out of range") => (
            ErrorKind::ConfigInvalid,
            none,
            "the server has no database of this number: correct the number in the store URL".to_owned(),
        ),
        "ERR" | "NOPROTO" if in_script("unknown command") || code == "NOPROTO" || in_script("unsupported protocol") => (
            ErrorKind::ConfigInvalid,
            none,
            format!("the server lacks a command or protocol that leasehold needs ({detail}): it was renamed or disabled, a proxy does not forward it, or the server is older than Redis 6.2"),
        ),
        // A script may have written before this.
        _ => (ErrorKind::Unavailable, Effect::Unknown, format!("the server answers {code}: {detail}")),
    }
}

const WRONG_TYPE: &str = "a key of leasehold holds another type of value: it was not written by leasehold. It was left as it is and nothing was granted; delete the key, or choose another namespace";

fn denied(detail: &str) -> String {
    format!(
        "the server's access list forbids it: {detail}{}. Nothing was changed; grant the user what is named (the documentation of leasehold-redis lists the required ACL)",
        pattern(detail)
    )
}

/// What the user's access list lacks when the server only says that it is a key or a channel.
fn pattern(detail: &str) -> &'static str {
    match detail {
        _ if detail.contains("key") => " (~lh:NAMESPACE:*)",
        _ if detail.contains("channel") => " (&lh:NAMESPACE:*)",
        _ => "",
    }
}

/// A script's denied call. Servers before 7.2 name its line only: the command stands in that line of our source.
fn denied_in_script(detail: &str, source: &str) -> String {
    let line = detail.rsplit(':').find_map(|part| part.trim().trim_end_matches('.').parse::<usize>().ok());
    let text = line.and_then(|line| source.lines().nth(line.wrapping_sub(1))).unwrap_or_default();
    let command = text.split("call('").nth(1).and_then(|rest| rest.split('\'').next());
    let missing = match command {
        Some(command) if detail.contains("keys") => {
            format!("a key of this name, in {command}{}", pattern(detail))
        }
        _ if detail.contains("channel") => format!("the channel of this name{}", pattern(detail)),
        Some(command) => format!("+{}", command.to_ascii_lowercase()),
        None => detail.to_owned(),
    };
    format!(
        "the server's access list forbids a step of the script ({missing}); what the steps before it did stays. Grant the user what is named (the documentation of leasehold-redis lists the required ACL)"
    )
}

/// No answer came: the connection broke.
fn unanswered(op: &'static str, does: Does, error: RedisError) -> BackendError {
    let (kind, message) = match error.kind() {
        redis::ErrorKind::Parse | redis::ErrorKind::UnexpectedReturnType => {
            (ErrorKind::Other, "the answer does not follow the Redis protocol: is this a Redis server?")
        }
        _ => (
            ErrorKind::Unavailable,
            "the connection was lost before the response arrived; the client reconnects",
        ),
    };
    ERRORS.unanswered(op, does, kind, message).with_source(error)
}

/// The call's own time limit passed.
pub(crate) fn timed_out(op: &'static str, does: Does, after: std::time::Duration) -> BackendError {
    ERRORS.timed_out(op, does, after)
}

/// The server has done it, and the Sentinels may have promoted a replica that lacks it. A numeric answer is kept for
/// [`unconfirmed_answer`].
pub(crate) fn unconfirmed(op: &'static str, message: &str, answer: &redis::Value) -> BackendError {
    let number = if let redis::Value::Int(number) = answer { *number } else { -1 };
    let source = redis::make_extension_error(IN_FAILOVER.to_owned(), Some(number.to_string()));
    ERRORS.unanswered(op, Does::Write, ErrorKind::Unavailable, message).with_source(source)
}

const IN_FAILOVER: &str = "FAILOVER";

/// What the old primary answered, if this is an error of [`unconfirmed`].
pub(crate) fn unconfirmed_answer(error: &BackendError) -> Option<i64> {
    let native = std::error::Error::source(error)?.downcast_ref()?;
    code_and_detail(native).filter(|(code, _)| *code == IN_FAILOVER)?.1.parse().ok()
}

/// Names the limit in an error of a handshake that the server cut: a full server often does before its words arrive.
pub(crate) fn naming_maxclients(error: BackendError) -> BackendError {
    use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let io = std::error::Error::source(&error).and_then(|source| source.downcast_ref::<std::io::Error>());
    match io.map(std::io::Error::kind) {
        Some(kind @ (BrokenPipe | ConnectionReset | UnexpectedEof)) => {
            let message = format!("{} (check maxclients)", error.message());
            ERRORS.refused(error.op(), error.kind(), message).with_source(std::io::Error::from(kind))
        }
        _ => error,
    }
}

/// The server has done it, and fewer replicas than are asked for have heard of it.
pub(crate) fn few_replicas(op: &'static str, does: Does, wanted: u32, have: i64) -> BackendError {
    let message = format!(
        "{have} replicas acknowledged the write, and wait_replicas asks for {wanted}: a failover could \
         lose it. Start the missing replicas, or lower wait_replicas"
    );
    ERRORS.unanswered(op, does, ErrorKind::Unavailable, message)
}

/// An answer that no script of ours gives.
pub(crate) fn strange(op: &'static str, does: Does) -> BackendError {
    let message = "the server's response did not come from a leasehold script: a proxy may have altered it";
    ERRORS.unanswered(op, does, ErrorKind::Other, message)
}

/// The backend or its watchdog was closed.
pub(crate) fn closed(op: &'static str) -> BackendError {
    ERRORS.closed(op)
}

/// Refused before anything was sent, or after a look that changed nothing.
pub(crate) fn refused(op: &'static str, kind: ErrorKind, message: impl Into<String>) -> BackendError {
    ERRORS.refused(op, kind, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRIPT: &str = "local a = 1\nredis.call('PEXPIRE', KEYS[1], 5)\n";

    fn reply(line: &str) -> RedisError {
        let value = redis::parse_redis_value(format!("-{line}\r\n").as_bytes()).expect("a reply");
        value.extract_error().expect_err("an error")
    }

    fn error(line: &str) -> BackendError {
        native("acquire", Does::Write, SCRIPT, reply(line))
    }

    #[test]
    fn only_listed_refusals_of_a_login_are_permanent() {
        use ErrorKind::{ConfigInvalid, PermissionDenied, Unavailable};
        for (line, kind, word) in [
            ("WRONGPASS invalid username-password pair", PermissionDenied, "check both"),
            ("ERR invalid password", PermissionDenied, "check both"),
            ("ERR Client sent AUTH, but no password is set", PermissionDenied, "take it out"),
            ("ERR wrong number of arguments for 'auth' command", ConfigInvalid, "too old"),
            ("ERR the directory of users is away", Unavailable, "not shown"),
            ("TRYAGAIN later", Unavailable, "not shown"),
        ] {
            let error = login_refused("connect", &reply(line));
            assert_eq!((error.kind(), error.effect()), (kind, Effect::None), "{line}: {error}");
            assert!(error.message().contains(word), "{line}: {error}");
        }
    }

    #[test]
    fn answers_have_kind_effect_and_advice() {
        use ErrorKind::{ConfigInvalid, Corrupt, PermissionDenied, Unavailable};
        for (line, kind, effect, word) in [
            ("WRONGPASS invalid username-password pair", PermissionDenied, Effect::None, "password"),
            ("NOAUTH Authentication required.", PermissionDenied, Effect::None, "login"),
            (
                "NOPERM this user has no permissions to run the 'evalsha' command",
                PermissionDenied,
                Effect::None,
                "'evalsha'",
            ),
            (
                "ERR The user executing the script can't run this command or subcommand script: 1f, on @user_script:2.",
                PermissionDenied,
                Effect::Unknown,
                "+pexpire",
            ),
            (
                "ERR ACL failure in script: User app has no permissions to run the 'pexpire' command script: 1f, on @user_script:2.",
                PermissionDenied,
                Effect::Unknown,
                "'pexpire'",
            ),
            ("READONLY You can't write against a read only replica.", Unavailable, Effect::None, "replica"),
            ("LOADING Redis is loading the dataset in memory", Unavailable, Effect::None, "loading"),
            ("CLUSTERDOWN The cluster is down", Unavailable, Effect::None, "cluster"),
            ("MASTERDOWN Link with MASTER is down", Unavailable, Effect::None, "primary"),
            (
                "OOM command not allowed when used memory > 'maxmemory'.",
                Unavailable,
                Effect::None,
                "maxmemory",
            ),
            ("MISCONF Redis is configured to save RDB snapshots", Unavailable, Effect::None, "disk"),
            ("NOREPLICAS Not enough good replicas to write.", Unavailable, Effect::None, "min-replicas"),
            ("BUSY Redis is busy running a script.", Unavailable, Effect::None, "SCRIPT KILL"),
            ("ERR max number of clients reached", Unavailable, Effect::None, "maxclients"),
            ("ERR No such master with that name", ConfigInvalid, Effect::None, "name"),
            ("ERR unknown command 'SENTINEL'", ConfigInvalid, Effect::None, "Sentinel"),
            (
                "WRONGTYPE Operation against a key holding the wrong kind of value",
                Corrupt,
                Effect::None,
                "type",
            ),
            ("MOVED 3999 127.0.0.1:6381", Unavailable, Effect::None, "cluster"),
            (
                "CROSSSLOT Keys in request don't hash to the same slot",
                ConfigInvalid,
                Effect::None,
                "redis+cluster",
            ),
            ("ERR This instance has cluster support disabled", ConfigInvalid, Effect::None, "redis://"),
            ("DENIED Redis is running in protected mode", PermissionDenied, Effect::None, "protected"),
            ("ERR something new", Unavailable, Effect::Unknown, "something new"),
        ] {
            let error = error(line);
            assert_eq!((error.kind(), error.effect()), (kind, effect), "{line}: {error}");
            assert!(error.message().contains(word), "{line}: {error}");
        }
    }

    /// Redis 6.2 wraps what a call in a script answers.
    #[test]
    fn an_error_within_a_script_of_an_old_server_is_read() {
        for (line, kind, code) in [
            ("-READONLY You can't write against a read only replica.", ErrorKind::Unavailable, "READONLY"),
            (
                "@user_script: 14: -READONLY You can't write against a read only replica.",
                ErrorKind::Unavailable,
                "READONLY",
            ),
            ("-OOM command not allowed when used memory > 'maxmemory'.", ErrorKind::Unavailable, "OOM"),
            (
                "WRONGTYPE Operation against a key holding the wrong kind of value",
                ErrorKind::Corrupt,
                "WRONGTYPE",
            ),
            (
                "The user executing the script can't run this command or subcommand",
                ErrorKind::PermissionDenied,
                "ERR",
            ),
            ("attempt to index a nil value", ErrorKind::Unavailable, "ERR"),
        ] {
            let line = format!("ERR Error running script (call to f_1f2e): @user_script:14: {line}");
            let error = error(&line);
            assert_eq!(error.kind(), kind, "{line}: {error}");
            let native = std::error::Error::source(&error).and_then(|e| e.downcast_ref::<RedisError>());
            assert_eq!(
                code_and_detail(native.expect("the source")).map(|(code, _)| code),
                Some(code),
                "{line}"
            );
        }
    }

    #[test]
    fn no_answer_is_unknown_for_writers_alone() {
        let broken = || RedisError::from(std::io::Error::from(std::io::ErrorKind::BrokenPipe));
        let write = native("acquire", Does::Write, "", broken());
        assert_eq!((write.kind(), write.effect()), (ErrorKind::Unavailable, Effect::Unknown));
        assert!(write.is_retryable());
        assert_eq!(native("inspect", Does::Read, "", broken()).effect(), Effect::None);
    }
}
