//! Geospatial math: 52-bit geohashes, distances, and the geohash ranges that cover a search area.
//!
//! Results match Redis bit for bit, because clients see the scores and digits. The order of
//! floating-point operations is therefore part of the behaviour. Deliberately absent: the storage
//! of positions.
//!
//! Source: `src/geohash.c`, `src/geohash_helper.c` of Redis 7.2.

pub mod cover;
pub mod distance;
pub mod hash;
pub mod polygon;

pub use cover::{Shape, cover};
pub use distance::distance;
pub use hash::{Cell, Position};
pub use polygon::Polygon;
