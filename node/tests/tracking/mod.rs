//! Client-side caching.

mod changes;
mod clients;
mod order;
