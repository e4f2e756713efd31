//! Connections, client libraries, blocking commands and pub/sub.

mod bad_input;
mod blocking;
mod client_command;
mod command_log;
mod connections;
mod event_log;
mod hot_keys;
mod long_values;
mod monitor;
mod moves;
mod output_limits;
mod pubsub;
mod pubsub_churn;
mod redirect;
mod server_status;
mod subkey_events;
mod waits;
mod wake_ups;
