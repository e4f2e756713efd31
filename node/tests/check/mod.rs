//! `ringfort check`.

mod append_only;
mod command_line;
mod servers;
mod snapshots;
mod text_files;
