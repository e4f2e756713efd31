//! A t-digest: a distribution as sorted centroids, which are small near both ends.
//!
//! Redis buffers observations until a read or a snapshot merges them. Here each write ends by
//! merging them, because the stored format has no place for a buffer: a replica loaded from a
//! snapshot would otherwise merge at other times than its primary. Reads therefore have nothing to
//! change.
//!
//! Source: Dunning and Ertl, "Computing Extremely Accurate Quantiles Using t-Digests", 2019.

mod builder;
pub mod commands;
mod estimates;
mod format;

use ringfort_collections::cow::CopyOnWrite;
use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_store::DropSome;
use ringfort_store::extension::{ExtensionType, ExtensionValue, Saved};

use crate::{limits, paged};

pub(crate) const TYPE: ExtensionType =
    ExtensionType { name: "TDIS-TYPE", version: 0, load: format::load, loader: None };

/// The highest compression whose [capacity](Digest::capacity) is within the limit of an array.
const COMPRESSION_MAX: u64 = (limits::ARRAY_BYTES_MAX / size_of::<Centroid>() as u64 - 10) / 6;
/// Replies have the number of observations as a signed integer.
const WEIGHT_LIMIT: f64 = i64::MAX as f64;

#[derive(Clone, Copy, Debug, Default)]
struct Centroid {
    mean: f64,
    /// The number of observations.
    weight: f64,
}

#[derive(Clone, Debug)]
struct Digest {
    compression: u64,
    min: f64,
    max: f64,
    /// The number of observations.
    weight: f64,
    /// How often observations have been merged into the centroids.
    merges: u64,
    /// Sorted by mean.
    centroids: CopyOnWrite<[Centroid]>,
}

impl Digest {
    fn new(compression: u64) -> Digest {
        let centroids = shared(&[]);
        Digest { compression, min: f64::MAX, max: f64::MIN, weight: 0.0, merges: 0, centroids }
    }

    /// Returns the maximum number of centroids and unmerged observations.
    fn capacity(&self) -> usize {
        6 * self.compression as usize + 10
    }
}

fn shared(centroids: &[Centroid]) -> CopyOnWrite<[Centroid]> {
    let mut shared = CopyOnWrite::filled(Centroid::default(), centroids.len());
    shared.to_mut().copy_from_slice(centroids);
    shared
}

impl ExtensionValue for Digest {
    fn extension_type(&self) -> &'static ExtensionType {
        &TYPE
    }

    fn memory_bytes(&self) -> usize {
        paged::slice_bytes::<Centroid>(self.centroids.len())
    }

    fn save(&self) -> Vec<Saved> {
        format::save(self)
    }
}

impl Defragment for Digest {
    fn defragment(&mut self, mover: &mut Mover) {
        self.centroids.defragment(mover);
    }
}

impl DropSome for Digest {
    fn drop_some(&mut self, _budget: usize) -> bool {
        false
    }
}
