//! The proxy role.

mod cluster;
mod differential;
mod groups;
mod one_server;
mod replies;
mod servers;
mod streams;
