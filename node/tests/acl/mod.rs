//! Users and permissions.

mod changes;
mod files;
mod fleet;
