//! Who may use a file: its owner, its group, its mode and its access control list.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

const PERMISSION_BITS: u32 = 0o777;

/// Gives the file `new` the access of the file `old`, which it replaces.
///
/// # Errors
/// This user may not set a part of it.
pub fn copy_access(old: &File, new: &File) -> io::Result<()> {
    let wanted = old.metadata()?;
    let found = new.metadata()?;
    if (found.uid(), found.gid()) != (wanted.uid(), wanted.gid()) {
        fchown(new, Some(wanted.uid()), Some(wanted.gid())).map_err(|error| {
            io::Error::other(format!(
                "this user cannot keep its owner and its group ({error})"
            ))
        })?;
    }
    // Before the mode, which would activate the entries that `new` has inherited from its directory.
    #[cfg(target_os = "linux")]
    for name in [
        "system.posix_acl_access",
        "system.nfs4_acl",
        "security.selinux",
    ] {
        copy_attribute(old, new, name).map_err(|error| {
            io::Error::other(format!("this user cannot keep its {name} ({error})"))
        })?;
    }
    new.set_permissions(Permissions::from_mode(wanted.mode() & PERMISSION_BITS))
}

#[cfg(target_os = "linux")]
fn copy_attribute(old: &File, new: &File, name: &str) -> rustix::io::Result<()> {
    use rustix::buffer::spare_capacity;
    use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr};
    use rustix::io::Errno;

    /// The limit of Linux.
    const ATTRIBUTE_MAX_BYTES: usize = 64 << 10;

    let read = |file| {
        let mut value = Vec::with_capacity(ATTRIBUTE_MAX_BYTES);
        match fgetxattr(file, name, spare_capacity(&mut value)) {
            Ok(_) => Ok(Some(value)),
            Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
            Err(error) => Err(error),
        }
    };
    match (read(old)?, read(new)?) {
        (wanted, found) if wanted == found => Ok(()),
        (Some(wanted), _) => fsetxattr(new, name, &wanted, XattrFlags::empty()),
        (None, _) => fremovexattr(new, name),
    }
}
