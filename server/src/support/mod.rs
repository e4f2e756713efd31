//! Building blocks that know nothing about connections or roles.

pub mod activity;
pub mod buffer_pool;
pub mod calls;
pub mod clock;
pub mod compute;
pub mod events;
pub mod executor;
pub mod info_text;
pub mod listeners;
pub mod log;
pub mod message;
pub mod mutex;
pub mod process;
pub mod reported_version;
pub mod warning_limiter;
