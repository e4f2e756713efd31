//! The distance between two points on a sphere, by the haversine formula.

use super::hash::{Edges, LATITUDE_MAX, LONGITUDE_MAX, Position};

/// The Earth's radius in meters, as in Redis.
pub(super) const EARTH_RADIUS: f64 = 6372797.560856;

const RADIANS: f64 = std::f64::consts::PI / 180.0;

pub(super) fn radians(degrees: f64) -> f64 {
    degrees * RADIANS
}

pub(super) fn degrees(radians: f64) -> f64 {
    radians / RADIANS
}

/// The distance between two latitudes along a meridian, in meters.
pub(super) fn latitude_distance(one: f64, other: f64) -> f64 {
    EARTH_RADIUS * (radians(other) - radians(one)).abs()
}

/// The great-circle distance between two positions, in meters.
pub fn distance(one: Position, other: Position) -> f64 {
    let v = ((radians(other.longitude) - radians(one.longitude)) / 2.0).sin();
    if v == 0.0 {
        return latitude_distance(one.latitude, other.latitude);
    }
    let (from, to) = (radians(one.latitude), radians(other.latitude));
    let u = ((to - from) / 2.0).sin();
    let a = u * u + from.cos() * to.cos() * v * v;
    2.0 * EARTH_RADIUS * a.sqrt().asin()
}

/// Returns a lower bound on the [`distance`] from `center` to the members of a cell, in meters. Each
/// factor of the formula is taken at its smallest value within the cell.
pub fn least_distance(center: Position, cell: Edges) -> f64 {
    /// It exceeds the rounding errors, which are largest for opposite points.
    const MARGIN: f64 = 1.0;
    // The positions in a cell beyond the grid are clamped to it.
    let south = cell.south.min(LATITUDE_MAX);
    let north = cell.north.min(LATITUDE_MAX);
    let west = cell.west.min(LONGITUDE_MAX);
    let east = cell.east.min(LONGITUDE_MAX);
    let half_sine = |degrees: f64| (radians(degrees) / 2.0).sin().abs();
    let u = half_sine(center.latitude - center.latitude.clamp(south, north));
    let v = if (west..=east).contains(&center.longitude) {
        0.0
    } else {
        half_sine(center.longitude - west).min(half_sine(center.longitude - east))
    };
    let least_cosine = radians(south.abs().max(north.abs())).cos();
    let a = u * u + radians(center.latitude).cos() * least_cosine * v * v;
    (2.0 * EARTH_RADIUS * a.sqrt().asin() - MARGIN).max(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_matches_redis() {
        let palermo = Position::of_score(3_479_099_956_230_698.0);
        let catania = Position::of_score(3_479_447_370_796_909.0);
        assert_eq!(format!("{:.4}", distance(palermo, catania)), "166274.1516");
        assert_eq!(distance(palermo, palermo), 0.0);
        let south = Position { latitude: palermo.latitude - 1.0, ..palermo };
        assert_eq!(format!("{:.4}", distance(palermo, south)), "111226.3000");
    }
}
