//! The size of the request queue of the disk under the servers' directories.
//!
//! The source is Linux's `Documentation/ABI/stable/sysfs-block`.

use std::env;
use std::fs;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{major, minor};

/// Returns the disk's `nr_requests`, or `None` if the file system has no block device of its own,
/// as with overlayfs and Btrfs.
pub fn queue_requests() -> Option<usize> {
    let device = fs::metadata(env::temp_dir()).ok()?.dev();
    let directory = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    let own = fs::read_to_string(format!("{directory}/queue/nr_requests"));
    // A partition uses the queue of its disk, which is the parent directory.
    let text = own.or_else(|_| fs::read_to_string(format!("{directory}/../queue/nr_requests")));
    text.ok()?.trim().parse().ok()
}
