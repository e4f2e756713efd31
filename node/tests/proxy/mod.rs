//! The proxy role.

mod cluster;
mod groups;
mod replies;
mod servers;
