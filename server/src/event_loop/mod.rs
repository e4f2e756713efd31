//! The event loop, from accepting a connection to sending its replies.

pub mod accept;
mod balancing;
pub mod command_source;
pub mod dispatch;
pub mod input;
pub mod launch;

pub mod maintenance;
pub mod output;
pub mod reactor;
pub mod recorder;
mod renamed;
