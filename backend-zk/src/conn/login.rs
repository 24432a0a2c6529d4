//! Follows `password_file`.
//!
//! A digest login is an identity, which the servers never refuse: only ACLs do. The first password owns the nodes that
//! exist already, so a session keeps it and adds the one that the file has now.

use crate::ZkConfig;

/// The logins of a session as `user:password`, the current one last.
pub(crate) fn logins(config: &ZkConfig) -> Vec<String> {
    let (Some(user), Some(first)) = (&config.user, &config.password) else { return Vec::new() };
    let mut all = vec![format!("{user}:{}", first.expose()), format!("{user}:{}", first.current().expose())];
    all.dedup();
    all
}
