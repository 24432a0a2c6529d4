//! Whether a configuration file that was only found may be read. It can send any variable and any file to a server of its choice.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::unistd::{Gid, Group, Uid, User};

/// Refuses `file`, which was opened at `path`, if anybody but this user and root may have written it.
pub(super) fn refuse_foreign(path: &Path, file: &File) -> Result<(), String> {
    let meta = file.metadata().map_err(|e| e.to_string())?;
    // The owner of a symbolic link chooses the file.
    let link = path.symlink_metadata().map_err(|e| e.to_string())?;
    let trusted = [Uid::effective(), Uid::from_raw(0)];
    let stranger = [link.uid(), meta.uid()].map(Uid::from_raw).into_iter().find(|uid| !trusted.contains(uid));
    let (why, cure) = match stranger {
        Some(uid) => (format!("it belongs to another user (uid {uid})"), "Remove it"),
        None if is_writable_by_others(file, &meta, trusted) => {
            ("other users can write to it".to_owned(), "Check its content and run `chmod go-w` on it")
        }
        None => return Ok(()),
    };
    Err(format!("this file is not read, because {why}. {cure}, or name it with --config if you trust it"))
}

fn is_writable_by_others(file: &File, meta: &Metadata, trusted: [Uid; 2]) -> bool {
    // With an access control list, the group's bits also stand for the users that it names.
    let has_acl = || rustix::fs::fgetxattr(file, "system.posix_acl_access", &mut [0_u8; 0][..]).is_ok();
    let is_private = || trusted.into_iter().any(|uid| is_private_group(Gid::from_raw(meta.gid()), uid));
    meta.mode() & 0o002 != 0 || (meta.mode() & 0o020 != 0 && (has_acl() || !is_private()))
}

/// Whether `gid` is the user's private group. Systems that have these use the umask 002.
fn is_private_group(gid: Gid, uid: Uid) -> bool {
    match (Group::from_gid(gid), User::from_uid(uid)) {
        (Ok(Some(group)), Ok(Some(user))) => {
            user.gid == gid && group.name == user.name && group.mem.iter().all(|member| *member == user.name)
        }
        // A container that runs under bare numbers.
        (Ok(None), _) => gid.as_raw() == uid.as_raw(),
        _ => false,
    }
}
