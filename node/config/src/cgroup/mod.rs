//! Resource limits of the process's control groups, as set by `docker run --cpus` and `--memory`,
//! by Kubernetes limits, and by systemd's `CPUQuota=` and `MemoryMax=`. Neither the CPU affinity
//! nor the machine's RAM reflects them.
//!
//! Both cgroup v1 and v2 are read. A limit applies to a cgroup's whole subtree, so the effective
//! limit is the smallest one of the process's cgroup and its ancestors.
//!
//! Sources: proc(5) for `mountinfo`; cgroups(7) and cgroup_namespaces(7) for `/proc/self/cgroup`.

mod cpu;
#[cfg(test)]
mod fixture;
mod hierarchy;
mod memory;

pub use cpu::cpu_quota;
pub use memory::{available_memory_bytes, memory_limit, read_memory_limit, set_memory_limit};
