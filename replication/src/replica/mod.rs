//! The replica's state machines. A [`Follower`] decides when to connect to the primary, and whether
//! a full sync survives a lost link. A [`StreamCursor`] decides which bytes of the primary's stream
//! may be logged and acknowledged.

mod cursor;
mod follower;

pub use cursor::StreamCursor;
pub use follower::{Follower, FollowerAction, LinkReport, LinkRequest, LinkState};
