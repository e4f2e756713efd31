//! Filters and sketches.
