//! The polygon of GEOSEARCH BYPOLYGON. Its edges are straight lines in longitude and latitude.
//!
//! A replica must select the same members as its primary, so the center and the order of the
//! floating-point operations match the behaviour of Valkey 9.

use super::distance::{degrees, radians};
use super::hash::{Edges, Position};

#[derive(Clone, Debug, PartialEq)]
pub struct Polygon {
    /// The vertices of a geo search polygon. There are at least three.
    vertices: Vec<Position>,
}

impl Polygon {
    /// Creates a geo search polygon. Returns `None` if there are fewer than three vertices.
    pub fn new(vertices: Vec<Position>) -> Option<Polygon> {
        (vertices.len() >= 3).then_some(Polygon { vertices })
    }

    /// The centre of a geo search polygon, which distances are measured from: the mean of the
    /// vertices as unit vectors, projected back onto the sphere.
    pub fn center(&self) -> Position {
        let [x, y, z] = self.vertices.iter().fold([0.0; 3], |[x, y, z], vertex| {
            let (longitude, latitude) = (radians(vertex.longitude), radians(vertex.latitude));
            let radius = latitude.cos();
            [x + radius * longitude.cos(), y + radius * longitude.sin(), z + latitude.sin()]
        });
        let latitude = z.atan2((x * x + y * y).sqrt());
        Position { longitude: degrees(y.atan2(x)), latitude: degrees(latitude) }
    }

    /// Whether `point` is inside, by the even-odd rule: a ray from it to the east crosses an odd
    /// number of edges.
    pub fn contains(&self, point: Position) -> bool {
        let previous = self.vertices.iter().cycle().skip(self.vertices.len() - 1);
        let crossed = self.vertices.iter().zip(previous).filter(|(from, to)| {
            let spans = (from.latitude > point.latitude) != (to.latitude > point.latitude);
            let east = (to.longitude - from.longitude) * (point.latitude - from.latitude);
            spans && point.longitude < east / (to.latitude - from.latitude) + from.longitude
        });
        crossed.count() % 2 == 1
    }

    /// The polygon's bounding box, in degrees.
    pub(super) fn bounds(&self) -> Edges {
        let longitudes = || self.vertices.iter().map(|vertex| vertex.longitude);
        let latitudes = || self.vertices.iter().map(|vertex| vertex.latitude);
        Edges {
            west: longitudes().fold(f64::INFINITY, f64::min),
            east: longitudes().fold(f64::NEG_INFINITY, f64::max),
            south: latitudes().fold(f64::INFINITY, f64::min),
            north: latitudes().fold(f64::NEG_INFINITY, f64::max),
        }
    }
}
