//! The proxy role.

mod cluster;
mod differential;
mod groups;
mod migrations;
mod one_server;
mod replies;
mod servers;
mod streams;
