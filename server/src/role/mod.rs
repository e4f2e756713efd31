//! What a role is made of and can use: its [`Server`](crate::Server), the traits that it
//! implements, tasks, and error replies.

pub mod client;
pub mod close;
pub mod conditions;
pub mod connections;
pub mod errors;
pub mod facts;
pub(crate) mod long_reply;
pub mod moves;
pub mod notable_commands;
pub mod operations;
pub mod scheduler;
pub mod server;
pub mod service;
mod suspension;
pub mod tasks;
mod waits;
