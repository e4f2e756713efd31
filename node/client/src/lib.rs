//! What the command-line tools share: a blocking RESP2 client with TLS and ACL users, its URLs, and
//! terminal output that escapes text from servers and files.

#![forbid(unsafe_code)]

mod connection;
mod endpoint;
pub mod terminal;
mod transport;

pub use connection::{Connection, Failure, error_text, text};
pub use endpoint::{Access, AccessOptions, Endpoint, is_url};
pub use ringfort_health::{Info, attribute};
pub use ringfort_resp::value::field;
pub use ringfort_routing::cluster_slots::Address;
