//! Reserves CPUs for pinned workers, so that no two Ringfort processes pin to the same CPU.
//!
//! A pinned thread waits for a busy CPU even while others are idle. A process reserves a CPU by
//! binding an abstract Unix socket name, which has one owner and is released however the process
//! exits. On shutdown a node releases its names before it disconnects its clients, so that its
//! successor can take them. If too few CPUs are free, no worker is pinned and the kernel schedules
//! them freely.
//!
//! Inside a container other nodes and their reservations are invisible, so nothing is pinned there.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

/// CPUs reserved for this process's pinned workers, so that no other Ringfort process pins to them
/// until this value is dropped.
#[derive(Debug, Default)]
pub struct PinnedCpus {
    cpus: Vec<usize>,
    _names: Vec<UnixDatagram>,
}

impl PinnedCpus {
    /// Reserves `count` of `cpus` for pinning workers, skipping those that other Ringfort processes
    /// have reserved. Reserves none if too few are free or the process is in a container.
    pub fn take(count: usize, cpus: &[usize]) -> PinnedCpus {
        match sees_other_processes() {
            true => PinnedCpus::take_named("ringfort", count, cpus),
            false => PinnedCpus::default(),
        }
    }

    fn take_named(prefix: &str, count: usize, cpus: &[usize]) -> PinnedCpus {
        let free = cpus.iter().filter_map(|cpu| {
            let name = SocketAddr::from_abstract_name(format!("{prefix}-cpu-{cpu}")).ok()?;
            Some((*cpu, UnixDatagram::bind_addr(&name).ok()?))
        });
        let (cpus, names): (Vec<usize>, Vec<UnixDatagram>) = free.take(count).unzip();
        if cpus.len() < count { PinnedCpus::default() } else { PinnedCpus { cpus, _names: names } }
    }

    /// Returns the reserved CPUs: one per worker, or none.
    pub fn cpus(&self) -> &[usize] {
        &self.cpus
    }
}

/// Whether the process is in the initial PID namespace, which has a fixed inode number
/// (`PROC_PID_INIT_INO`).
fn sees_other_processes() -> bool {
    fs::read_link("/proc/self/ns/pid").is_ok_and(|name| name == Path::new("pid:[4026531836]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: two nodes on one machine never pin workers to the same CPU.
    #[test]
    fn a_cpu_is_pinned_by_one_node_at_a_time() {
        let prefix = format!("ringfort-pinning-test-{}", std::process::id());
        let take = |count, cpus: &[usize]| PinnedCpus::take_named(&prefix, count, cpus);
        let first = take(3, &[0, 1, 2, 3, 4, 5]);
        assert_eq!(first.cpus(), [0, 1, 2]);
        let second = take(2, &[1, 2, 3, 4, 5]);
        assert_eq!(second.cpus(), [3, 4]);
        assert!(take(2, &[0, 1, 2, 3, 4, 5]).cpus().is_empty(), "only one CPU is free");
        assert_eq!(take(1, &[0, 1, 2, 3, 4, 5]).cpus(), [5], "the failed attempt released its CPU");
        drop(first);
        assert_eq!(take(3, &[0, 1, 2, 3]).cpus(), [0, 1, 2]);
    }
}
