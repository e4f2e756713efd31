//! RESP2 and RESP3: the parser of requests, the writer of replies, the parser of those that others give, and where those end.
//!
//! Source: the RESP specification (redis.io, "Redis serialization protocol specification"); limits and error
//! texts as a running Redis 7 gives them.

pub mod args;
pub mod frame;
pub mod reply;
pub mod request;
pub mod value;

pub use frame::ReplyFrame;
pub use reply::{Deferred, Protocol, Reply};
pub use request::{Batch, Limits, Parser, ProtocolError};
pub use value::{ReplyError, ReplyLimits, ReplyParser, Value};
