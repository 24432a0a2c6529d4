//! Diagnostics for a cluster: alarms and the number of members.
//!
//! With authentication enabled only root may query these; for other users nothing is reported.

use etcd_client::{AlarmAction, AlarmMember, AlarmType};
use leasehold_core::{BackendError, Diagnosis, ErrorKind, Examine, Finding, Severity, async_trait};

use crate::backend::EtcdBackend;
use crate::error::{Does, Failure, OrError};

const OP: &str = "examine";

/// All diagnoses that this backend can report.
pub const DIAGNOSES: &[&Diagnosis] = &[&NO_SPACE, &CORRUPT, &ALONE, &EVEN];

const NO_SPACE: Diagnosis = Diagnosis::new(
    "LH401",
    Severity::Error,
    "The cluster's database has reached its quota: nothing is granted until the alarm is disarmed. Held \
     leases are still renewed, except read locks.",
    "Compact and defragment (etcdctl compact, etcdctl defrag), then etcdctl alarm disarm; or raise --quota-backend-bytes.",
);
const CORRUPT: Diagnosis = Diagnosis::new(
    "LH402",
    Severity::Error,
    "A member's data differ from the others': two clients may see different holders.",
    "Replace the member that the alarm names.",
);
const ALONE: Diagnosis = Diagnosis::new(
    "LH403",
    Severity::Warning,
    "One member is the whole cluster: while it is down nothing is granted or renewed, and its disk is the \
     only copy.",
    "Run three members, on machines that do not fail together.",
);
const EVEN: Diagnosis = Diagnosis::new(
    "LH404",
    Severity::Note,
    "An even number of members tolerates no more failures than one member fewer, and needs a larger \
     majority for every grant.",
    "Add or remove a member.",
);

#[async_trait]
impl Examine for EtcdBackend {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        let link = &self.store.link;
        let call = link.begin(OP);
        let alarms = link.call(Does::Read, call, |client| {
            let mut client = client.maintenance_client();
            async move { client.alarm(AlarmAction::Get, AlarmType::None, None).await }
        });
        let mut found = told(alarms.await)?.map_or_else(Vec::new, |answer| raised(answer.alarms()));
        let members = link.call(Does::Read, call, |client| {
            let mut client = client.cluster_client();
            async move { client.member_list().await }
        });
        // A gRPC proxy lists itself instead of the members.
        if let Some(answer) = told(members.await)?.filter(|answer| !crate::conn::members::is_author(answer)) {
            found
                .extend(members_found(answer.members().iter().filter(|member| !member.is_learner()).count()));
        }
        Ok(found)
    }
}

/// The answer, or none where this login may not ask.
fn told<T>(answer: Result<T, Failure>) -> Result<Option<T>, BackendError> {
    match answer.or_error(OP) {
        Ok(answer) => Ok(Some(answer)),
        Err(e) if e.kind() == ErrorKind::PermissionDenied => Ok(None),
        Err(e) => Err(e),
    }
}

fn raised(alarms: &[AlarmMember]) -> Vec<Finding> {
    let finding = |alarm: &AlarmMember| {
        let member = alarm.member_id();
        match alarm.alarm() {
            AlarmType::Nospace => Some(NO_SPACE.found(format!("alarm NOSPACE of member {member:x}"))),
            AlarmType::Corrupt => Some(CORRUPT.found(format!("alarm CORRUPT of member {member:x}"))),
            AlarmType::None => None,
        }
    };
    alarms.iter().filter_map(finding).collect()
}

fn members_found(voters: usize) -> Option<Finding> {
    match voters {
        0 | 1 => Some(ALONE.found("there is no other member")),
        voters if voters % 2 == 0 => Some(EVEN.found(format!("{voters} members vote"))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_counted() {
        let id = |voters| members_found(voters).map(|finding| finding.diagnosis.id);
        assert_eq!([1, 2, 3, 4, 5].map(id), [Some("LH403"), Some("LH404"), None, Some("LH404"), None]);
    }
}
