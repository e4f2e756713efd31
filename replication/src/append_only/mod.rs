//! The append-only file, without files: which ones there are ([`manifest`]), what of the log goes into them ([`sieve`]), what stands in
//! them ([`scan`]), and a snapshot as the commands of a base ([`transcript`]).
//! [`damage`] diagnoses a file that cannot be parsed to its end.

pub mod damage;
pub mod manifest;
pub mod scan;
pub mod sieve;
pub mod transcript;

pub use manifest::{Entry, Kind, Manifest, ManifestError};
pub use scan::{Fault, Found, Place, Scanner};
pub use sieve::Sieve;
pub use transcript::Transcript;
