//! Finds the geohash cells that cover a search area: the cell that contains its centre, and that
//! cell's neighbours.

use super::distance::{EARTH_RADIUS, degrees, distance, latitude_distance, radians};
use super::hash::{Cell, Edges, LATITUDE_MAX, Position, STEPS_MAX};
use super::polygon::Polygon;

/// Half the length of the equator in the Mercator projection, in meters.
const MERCATOR_MAX: f64 = 20037726.37;

/// A geo search area around a centre: a circle, rectangle or polygon. `unit` is the number of
/// meters per unit of length in `extent`.
#[derive(Clone, Debug, PartialEq)]
pub struct Shape {
    pub center: Position,
    pub unit: f64,
    pub extent: Extent,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Extent {
    Circle { radius: f64 },
    Rectangle { width: f64, height: f64 },
    Polygon(Polygon),
}

impl Shape {
    /// Returns the distance from the centre to `point` in meters, or `None` if the point is outside
    /// the shape.
    pub fn distance_within(&self, point: Position) -> Option<f64> {
        match self.extent {
            Extent::Circle { radius } => {
                // The north-south distance is a lower bound that needs no trigonometry. The margin,
                // in meters, exceeds the rounding errors of both formulas.
                const MARGIN: f64 = 0.01;
                let north_south = latitude_distance(point.latitude, self.center.latitude);
                if north_south > radius * self.unit + MARGIN {
                    return None;
                }
                let distance = distance(self.center, point);
                (distance <= radius * self.unit).then_some(distance)
            }
            Extent::Rectangle { width, height } => {
                let north_south = latitude_distance(point.latitude, self.center.latitude);
                if north_south > height * self.unit / 2.0 {
                    return None;
                }
                let beside = Position { latitude: point.latitude, ..self.center };
                if distance(point, beside) > width * self.unit / 2.0 {
                    return None;
                }
                Some(distance(self.center, point))
            }
            Extent::Polygon(ref polygon) => {
                polygon.contains(point).then(|| distance(self.center, point))
            }
        }
    }

    /// The shape's bounding box, in degrees.
    fn bounds(&self) -> Edges {
        let (width, height) = match self.extent {
            Extent::Circle { radius } => (radius, radius),
            Extent::Rectangle { width, height } => (width / 2.0, height / 2.0),
            Extent::Polygon(ref polygon) => return polygon.bounds(),
        };
        let (width, height) = (self.unit * width, self.unit * height);
        let Position { longitude, latitude } = self.center;
        let latitude_delta = degrees(height / EARTH_RADIUS);
        // The edge nearer to a pole spans more degrees of longitude.
        let edge =
            if latitude < 0.0 { latitude - latitude_delta } else { latitude + latitude_delta };
        let delta = degrees(width / EARTH_RADIUS / radians(edge).cos());
        Edges {
            west: longitude - delta,
            east: longitude + delta,
            south: latitude - latitude_delta,
            north: latitude + latitude_delta,
        }
    }

    /// The distance in meters from the centre of a geo search area to its farthest point, or to the
    /// farthest corner of a polygon's bounding box.
    fn reach(&self) -> f64 {
        let reach = match self.extent {
            Extent::Circle { radius } => radius,
            Extent::Rectangle { width, height } => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
            Extent::Polygon(ref polygon) => {
                let Edges { west, east, south, north } = polygon.bounds();
                let corners = [(west, north), (east, north), (west, south), (east, south)];
                let to =
                    |(longitude, latitude)| distance(self.center, Position { longitude, latitude });
                corners.into_iter().map(to).fold(0.0, f64::max)
            }
        };
        reach * self.unit
    }
}

/// Estimates the finest geohash precision, in bits per coordinate, at which nine cells cover a
/// circle of `radius` meters at `latitude`.
fn steps_for(mut radius: f64, latitude: f64) -> u32 {
    if radius == 0.0 {
        return STEPS_MAX;
    }
    let mut steps = 1;
    while radius < MERCATOR_MAX {
        radius *= 2.0;
        steps += 1;
    }
    // Cells become narrower towards the poles.
    steps -= 2 + i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
    steps.clamp(1, STEPS_MAX as i32) as u32
}

/// Returns up to nine distinct geohash cells of equal size that together cover the search area
/// `shape`, and possibly more.
pub fn cover(shape: &Shape) -> Vec<Cell> {
    let bounds = shape.bounds();
    let steps = steps_for(shape.reach(), shape.center.latitude);
    // The center of a polygon around a pole can be outside the grid.
    let latitude = shape.center.latitude.clamp(-LATITUDE_MAX, LATITUDE_MAX);
    let center = Position { latitude, ..shape.center };
    let mut cell = Cell::of(&center, steps);
    let falls_short = cell.moved(0, 1).edges().north < bounds.north
        || cell.moved(0, -1).edges().south > bounds.south
        || cell.moved(1, 0).edges().east < bounds.east
        || cell.moved(-1, 0).edges().west > bounds.west;
    if steps > 1 && falls_short {
        cell = Cell::of(&center, steps - 1);
    }
    // Omit the neighbours on sides that the shape does not reach.
    let edges = cell.edges();
    let leaves_out = cell.steps >= 2;
    let unneeded = |east: i32, north: i32| {
        leaves_out
            && (north < 0 && edges.south < bounds.south
                || north > 0 && edges.north > bounds.north
                || east < 0 && edges.west < bounds.west
                || east > 0 && edges.east > bounds.east)
    };
    let mut cells = vec![cell];
    for (east, north) in [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)] {
        let neighbor = cell.moved(east, north);
        if !unneeded(east, north) && !cells.contains(&neighbor) {
            cells.push(neighbor);
        }
    }
    cells
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Every point in a shape is in one of its cells. As in Redis, this does not hold for
        /// shapes that cross a pole or wrap around the globe.
        #[test]
        fn cells_cover_every_point_in_the_shape(
            longitude in -100.0f64..100.0, latitude in -60.0f64..60.0,
            east in -1.0f64..1.0, north in -1.0f64..1.0,
            size in 1.0f64..500_000.0, is_circle: bool,
        ) {
            let center = Position { longitude, latitude };
            let extent = match is_circle {
                true => Extent::Circle { radius: size },
                false => Extent::Rectangle { width: size, height: size / 3.0 },
            };
            let shape = Shape { center, unit: 1.0, extent };
            let degrees = size / 100_000.0;
            let point = Position { longitude: longitude + east * degrees, latitude: latitude + north * degrees };
            let cells = cover(&shape);
            prop_assert!((1..=9).contains(&cells.len()));
            if shape.distance_within(point).is_some() {
                let score = point.to_score();
                let covers = |cell: &Cell| {
                    let (first, end) = cell.scores();
                    (first..end).contains(&score)
                };
                let is_covered = cells.iter().any(covers);
                prop_assert!(is_covered);
            }
        }
    }

    #[test]
    fn the_whole_world_is_covered_once() {
        let center = Position { longitude: 0.0, latitude: 0.0 };
        let shape = Shape { center, unit: 1.0, extent: Extent::Circle { radius: 3e7 } };
        let cells = cover(&shape);
        assert_eq!(cells.len(), 4);
        let total: u64 = cells.iter().map(|cell| cell.scores().1 - cell.scores().0).sum();
        assert_eq!(total, 1 << 52);
    }
}
