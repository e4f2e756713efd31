//! The replica's state machines. A [`Follower`] decides when to connect to the primary, and whether
//! a full sync survives a lost link. A [`StreamCursor`] decides which bytes of the primary's stream
//! may be logged and acknowledged. A [`LinkTimer`] decides on keepalives and timeouts, and a
//! [`BodyTimer`] on a full sync that only trickles in.

mod body_timer;
mod cursor;
mod follower;
mod forced_resync;
mod link;
mod sync_guard;

pub use body_timer::BodyTimer;
pub use cursor::StreamCursor;
pub use follower::{Follower, FollowerAction, LinkReport, LinkRequest, LinkState};
pub use link::{Keepalive, LinkFacts, LinkPhase, LinkTimer};
pub use sync_guard::{Protection, SyncOffer};
