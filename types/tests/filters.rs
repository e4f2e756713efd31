//! Filters and sketches.

mod bf;
mod checks;
mod dumps;
