//! Orders CPUs by how well they suit workers, from the kernel's description of the machine.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

pub const SYSFS: &str = "/sys/devices/system/cpu";

/// Returns `cpus` with one thread of each core first, because two threads of a core are little
/// faster than one. Among those, a NUMA node is filled before the next, because all workers share
/// the keys. A CPU that `sysfs` does not describe counts as a core of the first node.
pub fn best_first(sysfs: &Path, cpus: &[usize]) -> Vec<usize> {
    let mut threads_of_core = HashMap::new();
    let rank = |&cpu: &usize| {
        let directory = sysfs.join(format!("cpu{cpu}"));
        let core = fs::read_to_string(directory.join("topology/thread_siblings_list"));
        let threads = threads_of_core.entry(core.map_err(|_| cpu)).or_insert(0);
        *threads += 1;
        (*threads, numa_node(&directory).unwrap_or(0), cpu)
    };
    let mut ranked: Vec<(usize, usize, usize)> = cpus.iter().map(rank).collect();
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, _, cpu)| cpu).collect()
}

fn numa_node(cpu_directory: &Path) -> Option<usize> {
    let mut entries = fs::read_dir(cpu_directory).ok()?.flatten();
    entries.find_map(|entry| entry.file_name().to_str()?.strip_prefix("node")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Orders `cpus` of a machine of eight, each of which `place` gives a core and a NUMA node.
    fn order(cpus: &[usize], place: fn(usize) -> (usize, usize)) -> Vec<usize> {
        let sysfs = ringfort_config::scratch::Scratch::new();
        for (cpu, (core, node)) in (0..8).map(place).enumerate() {
            let directory = sysfs.path().join(format!("cpu{cpu}"));
            fs::create_dir_all(directory.join("topology")).unwrap();
            fs::create_dir(directory.join(format!("node{node}"))).unwrap();
            let siblings = (0..8).filter(|other| place(*other).0 == core);
            let list: Vec<_> = siblings.map(|cpu| cpu.to_string()).collect();
            fs::write(directory.join("topology/thread_siblings_list"), list.join(",")).unwrap();
        }
        best_first(sysfs.path(), cpus)
    }

    #[test]
    fn cores_come_before_siblings_and_nodes_are_filled_in_turn() {
        let all = [0, 1, 2, 3, 4, 5, 6, 7];
        let adjacent_siblings = |cpu| (cpu / 2, cpu / 4);
        assert_eq!(order(&all, adjacent_siblings), [0, 2, 4, 6, 1, 3, 5, 7]);
        let alternating_nodes = |cpu| (cpu % 4, cpu % 2);
        assert_eq!(order(&all, alternating_nodes), [0, 2, 1, 3, 4, 6, 5, 7]);
        assert_eq!(order(&[1, 2, 3, 5], adjacent_siblings), [1, 2, 5, 3]);
        assert_eq!(order(&[8, 9, 10], adjacent_siblings), [8, 9, 10]);
    }
}
