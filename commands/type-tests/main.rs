//! Tests of the commands of JSON documents, filters, sketches and time series, without a server.

mod filters;
mod json;
mod json_replication;
mod series;
mod suggestions;
mod transcript;

#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;
