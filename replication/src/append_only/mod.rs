//! The append-only file (AOF) format, without IO: the list of files ([`manifest`]), filtering the
//! replication log for them ([`sieve`]), parsing them ([`scan`]), and converting a snapshot to
//! commands ([`transcript`]). [`damage`] diagnoses a file that cannot be parsed to its end.

pub mod damage;
pub mod manifest;
pub mod scan;
pub mod sieve;
pub mod transcript;

pub use manifest::{Entry, Kind, Manifest, ManifestError};
pub use scan::{Fault, Found, Place, Scanner};
pub use sieve::Sieve;
pub use transcript::Transcript;
