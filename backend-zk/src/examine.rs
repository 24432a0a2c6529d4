//! Diagnostics for an ensemble: the number of servers and their session timeout bounds.

use leasehold_core::{BackendError, Diagnosis, ErrorKind, Examine, Finding, Settings, Severity, async_trait};

use crate::backend::ZkBackend;
use crate::conn::reads::Read;
use crate::error::OrError;

const OP: &str = "examine";

/// All diagnoses that this backend can report.
pub const DIAGNOSES: &[&Diagnosis] = &[&ALONE, &EVEN, &SHORT_SESSIONS];

const ALONE: Diagnosis = Diagnosis::new(
    "LH501",
    Severity::Warning,
    "One server is the whole ensemble: while it is down nothing is granted or renewed, and losing its disk \
     loses the order of the tokens.",
    "Run three servers, on machines that do not fail together.",
);
const EVEN: Diagnosis = Diagnosis::new(
    "LH502",
    Severity::Note,
    "An even number of servers tolerates no more failures than one server fewer, and needs a larger \
     majority for every grant.",
    "Add or remove a server.",
);
const SHORT_SESSIONS: Diagnosis = Diagnosis::new(
    "LH503",
    Severity::Warning,
    "The servers' longest session is shorter than the usual ttl of 30 s: `run` needs a --ttl each time, and programs a `ttl`.",
    "Raise maxSessionTimeout (by default 20 times tickTime).",
);

/// The node in which servers keep who they are; there since 3.5.
const CONFIG: &str = "/zookeeper/config";

#[async_trait]
impl Examine for ZkBackend {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        let (link, pool) = (&self.store.link, &self.store.pool);
        let call = link.begin(OP);
        let session = pool.control(link, call).await?;
        let client = session.client().or_error(OP)?;
        let mut found = match link.data(&client, CONFIG, Read::Local, call).await.or_error(OP) {
            Ok(Some((data, _))) => servers(&String::from_utf8_lossy(&data)),
            Err(error) if error.kind() != ErrorKind::PermissionDenied => return Err(error),
            // Nobody knows: it was deleted, or this login may not read it.
            _ => Vec::new(),
        };
        let longest = self.store.profile.ttl_max;
        if longest < Settings::TTL {
            found.push(SHORT_SESSIONS.found(format!("the longest ttl is {longest:?}")));
        }
        Ok(found)
    }
}

/// Judges the lines `server.1=host:2888:3888:participant;2181`. A server that runs alone has none.
fn servers(config: &str) -> Vec<Finding> {
    let voters =
        config.lines().filter(|line| line.starts_with("server.") && !line.contains(":observer")).count();
    match voters {
        0 | 1 => vec![ALONE.found("the ensemble's configuration lists no other server")],
        voters if voters % 2 == 0 => vec![EVEN.found(format!("{voters} servers vote"))],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_are_counted() {
        let line = |n: usize, role: &str| format!("server.{n}=h{n}:2888:3888:{role};0.0.0.0:2181\n");
        let ids = |voters: usize, observers: usize| {
            let mut config: String = (0..voters).map(|n| line(n, "participant")).collect();
            config.extend((0..observers).map(|n| line(voters + n, "observer")));
            config.push_str("version=100000000");
            servers(&config).iter().map(|finding| finding.diagnosis.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(0, 0), ["LH501"]);
        assert_eq!(ids(1, 2), ["LH501"]);
        assert_eq!(ids(3, 1), [""; 0]);
        assert_eq!(ids(4, 0), ["LH502"]);
    }
}
