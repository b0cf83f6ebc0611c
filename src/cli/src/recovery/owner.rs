//! Preserves the ownership of a data directory: `recover`, `restore` and `node prepare` are often run as root,
//! while the node runs as its own user.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use cfgserver_io::complain;
use cfgserver_model::text::shell;
use rustix::fs::{Mode, OFlags, open};

const ROOT: u32 = 0;

/// Guard that, on drop, chowns root-owned files in a data directory to the directory's owner.
/// Declare it before opening the store, so that the store is closed first.
pub(crate) struct OwnershipGuard<'a>(pub(crate) &'a Path);

impl Drop for OwnershipGuard<'_> {
    fn drop(&mut self) {
        if let Err(error) = hand_over(self.0) {
            let dir = self.0.display();
            complain!(
                "Some files in {dir} are owned by root ({error}). Change their owner to the node's user: chown -R USER {}",
                shell::path(self.0)
            );
        }
    }
}

/// Whether this process runs as root and root owns the directory. The user that the node runs as is
/// then unknown.
pub(super) fn is_owned_by_root(dir: &Path) -> bool {
    rustix::process::geteuid().is_root() && fs::metadata(dir).is_ok_and(|dir| dir.uid() == ROOT)
}

fn hand_over(dir: &Path) -> io::Result<()> {
    let owner = match fs::metadata(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        owner => owner?,
    };
    if !rustix::process::geteuid().is_root() || owner.uid() == ROOT {
        return Ok(());
    }
    give(dir, (owner.uid(), owner.gid()))
}

/// Recursively chowns the root-owned entries of `dir` to `owner`. The directory's owner could plant
/// links there, so symlinks are not followed and hard-linked files are skipped.
fn give(dir: &Path, owner: (u32, u32)) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (path, kind) = (entry.path(), entry.file_type()?);
        if !kind.is_file() && !kind.is_dir() {
            continue;
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(open(&path, flags, Mode::empty())?);
        let found = file.metadata()?;
        if found.uid() == ROOT && (found.is_dir() || found.nlink() == 1) {
            fchown(&file, Some(owner.0), Some(owner.1))?;
        }
        if kind.is_dir() {
            give(&path, owner)?;
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    #[test]
    fn what_root_made_gets_the_owner_of_the_directory_but_no_file_elsewhere() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let (dir, elsewhere) = (folder.path().join("data"), folder.path().join("elsewhere"));
        fs::create_dir_all(dir.join("db")).unwrap();
        for file in [&dir.join("db/CURRENT"), &elsewhere] {
            fs::write(file, "").unwrap();
        }
        symlink(&elsewhere, dir.join("link")).unwrap();
        fs::hard_link(&elsewhere, dir.join("second-name")).unwrap();
        chown(&dir, Some(1_234), Some(1_234)).unwrap();
        drop(OwnershipGuard(&dir));
        let owner = |path: &Path| fs::metadata(path).unwrap().uid();
        assert_eq!(owner(&dir.join("db")), 1_234);
        assert_eq!(owner(&dir.join("db/CURRENT")), 1_234);
        assert_eq!(owner(&elsewhere), ROOT);
    }
}
