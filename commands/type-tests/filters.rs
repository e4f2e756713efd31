//! Filters and sketches.

mod bf;
mod cf;
mod checks;
mod cms;
mod dumps;
mod tdigest;
mod topk;
