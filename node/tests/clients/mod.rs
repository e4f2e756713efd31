//! Connections, client libraries, blocking commands and pub/sub.

mod bad_input;
mod blocking;
mod client_command;
mod connections;
mod long_values;
mod monitor;
mod output_limits;
mod pubsub;
mod pubsub_churn;
mod wake_ups;
