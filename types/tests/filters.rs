//! Filters and sketches.

mod bf;
mod cf;
mod checks;
mod dumps;
