//! RDB files and DUMP payloads.

mod compressed_files;
mod disk_geometry;
mod dump_restore;
mod dump_restore_sorted_sets;
mod foreign_files;
mod page_cache;
mod redis_files;
mod snapshots;
