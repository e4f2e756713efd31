//! `ringfort status`, `cluster`, `import`, `backup`, `restore` and `pod`.

mod backup;
mod cluster;
mod follow;
mod import;
mod import_deletions;
mod import_proofs;
mod import_quirks;
mod import_sources;
mod import_values;
mod indexes;
mod pod;
mod status;
pub mod support;
mod uneven_clusters;
