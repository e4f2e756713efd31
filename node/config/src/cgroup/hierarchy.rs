//! Finds the directories of the process's cgroup and of its ancestors.

use std::fs;
use std::path::{Component, Path, PathBuf};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CgroupVersion {
    V1,
    V2,
}

/// A cgroup whose limits apply to the process.
pub struct Cgroup {
    pub version: CgroupVersion,
    directory: PathBuf,
}

impl Cgroup {
    /// Reads a control file of this cgroup. Returns `None` if the file is missing, for example
    /// because its controller is not enabled.
    pub fn read(&self, file: &str) -> Option<String> {
        fs::read_to_string(self.directory.join(file)).ok()
    }
}

/// The process's cgroup and its visible ancestors, in each hierarchy that may have `controller`.
/// `root` contains `proc` and the mount points; it is `/` except in tests.
pub fn applicable_cgroups(root: &Path, controller: &str) -> Vec<Cgroup> {
    let [memberships, mounts] = ["proc/self/cgroup", "proc/self/mountinfo"].map(|path| {
        // The name of an unrelated mount need not be UTF-8.
        String::from_utf8_lossy(&fs::read(root.join(path)).unwrap_or_default()).into_owned()
    });
    let mut cgroups = Vec::new();
    for mount in mounts.lines().filter_map(|line| CgroupMount::parse(line, controller)) {
        let own = own_cgroup(&memberships, mount.version, controller);
        let Some(relative) = own.and_then(|own| mount.locate(own)) else { continue };
        let top = root.join(mount.mount_point.trim_start_matches('/'));
        let directories = relative.ancestors().map(|ancestor| top.join(ancestor));
        cgroups.extend(directories.map(|directory| Cgroup { version: mount.version, directory }));
    }
    cgroups
}

/// Returns the path of the process's cgroup in one hierarchy. `memberships` is the text of
/// `/proc/self/cgroup`.
fn own_cgroup<'a>(
    memberships: &'a str,
    version: CgroupVersion,
    controller: &str,
) -> Option<&'a Path> {
    memberships.lines().find_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, path) = (fields.next()?, fields.next()?);
        let matches = match version {
            CgroupVersion::V1 => lists(controllers, controller),
            CgroupVersion::V2 => controllers.is_empty(),
        };
        matches.then(|| Path::new(path))
    })
}

fn lists(comma_separated: &str, name: &str) -> bool {
    comma_separated.split(',').any(|item| item == name)
}

struct CgroupMount<'a> {
    version: CgroupVersion,
    /// The cgroup that appears at the mount point, relative to the root of the process's cgroup
    /// namespace. In a container it is usually the container's own.
    top: &'a Path,
    mount_point: &'a str,
}

impl CgroupMount<'_> {
    /// Parses a line of `mountinfo`. `None` if it is not a cgroup mount that may have `controller`.
    fn parse<'a>(line: &'a str, controller: &str) -> Option<CgroupMount<'a>> {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut mount = mount.split(' ').skip(3);
        let (top, mount_point) = (Path::new(mount.next()?), mount.next()?);
        let mut file_system = file_system.split(' ');
        let version = match file_system.next()? {
            "cgroup2" => CgroupVersion::V2,
            "cgroup" if lists(file_system.nth(1)?, controller) => CgroupVersion::V1,
            _ => return None,
        };
        Some(CgroupMount { version, top, mount_point })
    }

    /// The path, relative to the mount point, of `cgroup` or else of its nearest known ancestor.
    /// `None` if the mount shows an unrelated subtree, whose limits do not apply.
    fn locate<'a>(&self, cgroup: &'a Path) -> Option<&'a Path> {
        let levels_up =
            |path: &Path| path.components().filter(|part| *part == Component::ParentDir).count();
        if let Ok(relative) = cgroup.strip_prefix(self.top) {
            return (levels_up(relative) == 0).then_some(relative);
        }
        // A mount made outside the namespace has a top such as `/../..`. That is an ancestor, but
        // the names of the cgroups in between are hidden.
        let is_ancestor = self.top.file_name().is_none() && levels_up(self.top) > levels_up(cgroup);
        is_ancestor.then(|| Path::new(""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(top: &str, cgroup: &str, expected: Option<&str>) {
        let mount =
            CgroupMount { version: CgroupVersion::V2, top: Path::new(top), mount_point: "/" };
        assert_eq!(mount.locate(Path::new(cgroup)), expected.map(Path::new));
    }

    #[test]
    fn a_mount_applies_only_if_it_shows_the_cgroup_or_an_ancestor() {
        check("/", "/", Some(""));
        check("/", "/pods/pod1", Some("pods/pod1"));
        check("/docker/a1", "/docker/a1/node", Some("node"));
        check("/../..", "/node", Some(""));
        check("/../..", "/../../other", Some("other"));
        check("/docker/a1", "/docker/a10", None);
        check("/", "/../../other", None);
        check("/../sibling", "/", None);
    }
}
