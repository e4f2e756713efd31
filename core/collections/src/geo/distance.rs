//! The distance between two points on a sphere, by the haversine formula.

use super::hash::Position;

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
