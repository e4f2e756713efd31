//! The RDB fields of a t-digest.

use ringfort_store::extension::Field::{Double, Integer};
use ringfort_store::extension::{
    ExtensionValue, Fields, INVALID_FIELDS, LoadError, Saved, UNKNOWN_VERSION,
};

use super::{COMPRESSION_MAX, Centroid, Digest, TYPE, WEIGHT_LIMIT, shared};

pub fn save(digest: &Digest) -> Vec<Saved> {
    let Digest { compression, min, max, weight, merges, centroids } = digest;
    // The zeros are the number and the weight of unmerged observations.
    let counts = [digest.capacity() as u64, centroids.len() as u64, 0, *merges];
    let head = [*compression as f64, *min, *max].map(Double).into_iter().chain(counts.map(Integer));
    let (means, weights) =
        (centroids.iter().map(|it| it.mean), centroids.iter().map(|it| it.weight));
    let rest = [*weight, 0.0].into_iter().chain(means).chain(weights);
    head.chain(rest.map(Double)).map(Saved::Field).collect()
}

pub fn load(version: u16, fields: &mut Fields) -> Result<Box<dyn ExtensionValue>, LoadError> {
    if version > TYPE.version {
        return Err(UNKNOWN_VERSION);
    }
    let (compression, min, max) = (fields.double()?, fields.double()?, fields.double()?);
    let (capacity, count) = (fields.integer()?, fields.integer()?);
    let (unmerged, merges) = (fields.integer()?, fields.integer()?);
    let (mut weight, unmerged_weight) = (load_weight(fields)?, load_weight(fields)?);
    let mut centroids = Vec::new();
    for _ in 0..count {
        centroids.push(Centroid { mean: fields.double()?, weight: 0.0 });
    }
    for centroid in &mut centroids {
        centroid.weight = load_weight(fields)?;
    }
    if (count, unmerged, unmerged_weight) == (0, 1, 1.0) {
        // Redis neither merges nor stores a sole observation, but it equals the minimum.
        weight = 1.0;
        centroids.push(Centroid { mean: min, weight });
    } else if unmerged != 0 {
        return Err(INVALID_FIELDS);
    }
    let (compression, centroids) = (compression as u64, shared(&centroids));
    let digest = Digest { compression, min, max, weight, merges, centroids };
    let is_valid = (1..=COMPRESSION_MAX).contains(&compression)
        && capacity == digest.capacity() as u64
        && count <= capacity;
    if is_valid { Ok(Box::new(digest)) } else { Err(INVALID_FIELDS) }
}

fn load_weight(fields: &mut Fields) -> Result<f64, LoadError> {
    Some(fields.double()?).filter(|it| (0.0..=WEIGHT_LIMIT).contains(it)).ok_or(INVALID_FIELDS)
}
