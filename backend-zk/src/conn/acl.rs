//! The ACL of the nodes that leasehold creates: ZooKeeper itself inherits none.

use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, ErrorKind};
use zookeeper_client::{Acl, AuthId, Client, Permission};

use crate::conn::link::{CONNECT, Link};
use crate::error::{Does, Failure};

/// The ACL for the nodes below a parent with this ACL; none where the default applies.
pub(crate) fn inherited(parent: &[Acl], has_login: bool) -> Option<Vec<Acl>> {
    let mut acl: Vec<Acl> = parent.iter().filter(|entry| !is_masked(entry)).cloned().collect();
    if !has_login {
        return acl.iter().any(is_enough).then_some(acl);
    }
    // A login's nodes stay private below an open parent.
    if acl.iter().any(|entry| entry.scheme() == "world" && entry.permission() != Permission::READ) {
        return None;
    }
    acl.push(Acl::new(Permission::ALL, AuthId::authed()));
    Some(acl)
}

/// Servers hide the hash of a digest entry from clients without the admin permission, so it cannot be copied.
pub(crate) fn is_masked(entry: &Acl) -> bool {
    entry.scheme() == "digest" && entry.id().ends_with(":x")
}

fn is_enough(entry: &Acl) -> bool {
    entry.permission().has(Permission::CREATE | Permission::DELETE | Permission::READ | Permission::WRITE)
}

/// Reads the root's ACL, for all nodes that this backend creates.
pub(crate) async fn inherit(link: &Link, client: &Client, call: Call<'_>) -> Result<(), BackendError> {
    let reading = async { client.get_acl(&link.config.root).await };
    match link.send(call, Does::Read, reading).await {
        Ok((root, _)) => {
            if let Some(acl) = inherited(&root, link.config.user.is_some()) {
                link.acl.get_or_init(|| acl);
            }
            Ok(())
        }
        // The check of the permissions follows, and names what is missing.
        Err(Failure::NoNode) => Ok(()),
        Err(Failure::Error(error)) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        Err(failure) => Err(failure.into_error(CONNECT)),
    }
}
