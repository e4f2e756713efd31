//! `unixsocketgroup`: the group that owns the Unix socket.

use std::path::Path;
use std::{fs, io};

/// Gives the socket at `path` to `group`, a name in /etc/group or a number. The static binary
/// cannot use the system's other name services.
pub fn assign(path: &Path, group: &str) -> io::Result<()> {
    let id = match group.parse() {
        Ok(id) => id,
        Err(_) => id_in(&fs::read_to_string("/etc/group")?, group)
            .ok_or_else(|| io::Error::other("no such group in /etc/group"))?,
    };
    std::os::unix::fs::chown(path, None, Some(id)).map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::PermissionDenied => "the server's user must be a member of the group",
            io::ErrorKind::InvalidInput => "the group is not mapped in this user namespace",
            _ => return error,
        };
        io::Error::new(error.kind(), format!("{error}; {hint}"))
    })
}

fn id_in(groups: &str, name: &str) -> Option<u32> {
    let rest = groups.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    rest.split(':').nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_found_by_its_whole_name() {
        let groups = "www-data:x:33:\nwww:x:7:ann,bob\nbroken:x\n";
        let ids = ["www", "www-data", "ann", "broken"].map(|name| id_in(groups, name));
        assert_eq!(ids, [Some(7), Some(33), None, None]);
    }
}
