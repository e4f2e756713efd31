//! Snapshots do not fill the page cache, which counts against a container's memory.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::ptr::null_mut;

use crate::common::Start;
use crate::common::append_only::run_all;
use crate::common::skip::skip;

/// Regression: at most the tail of a snapshot stays in the page cache.
#[test]
fn a_snapshot_is_not_left_in_the_page_cache() {
    let cached_by = |backend| {
        let start = Start::ringfort(4).on_disk().option("--io-backend", backend);
        let node = start.option("--rdbcompression", "no").node();
        // Large values of an odd size leave the free memory after them misaligned.
        run_all(&mut node.connect(), &["DEBUG POPULATE 100 key 100000", "SAVE"]);
        cached_percent(&node.directory().join("dump.rdb"))
    };
    // This backend drops the pages after writing them, which a memory file system cannot do.
    if cached_by("epoll") > 5 {
        return skip("the build directory's file system keeps files in memory");
    }
    let percent = cached_by("io_uring");
    assert!(percent <= 5, "{percent} % of the snapshot is cached");
}

fn cached_percent(path: &Path) -> usize {
    let file = File::open(path).unwrap();
    let (fd, bytes) = (file.as_raw_fd(), file.metadata().unwrap().len() as usize);
    // SAFETY: the mapping is new and is never read, and `pages` has a byte for each of its pages.
    let pages = unsafe {
        let mut pages = vec![0u8; bytes.div_ceil(libc::sysconf(libc::_SC_PAGESIZE) as usize)];
        let mapping = libc::mmap(null_mut(), bytes, libc::PROT_READ, libc::MAP_SHARED, fd, 0);
        assert_ne!(mapping, libc::MAP_FAILED);
        assert_eq!(libc::mincore(mapping, bytes, pages.as_mut_ptr()), 0);
        libc::munmap(mapping, bytes);
        pages
    };
    100 * pages.iter().filter(|page| **page & 1 == 1).count() / pages.len()
}
