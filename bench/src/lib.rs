//! Microbenchmarks of individual components. See `benches/`.
