//! `ringfort check`.

mod append_only;
mod command_line;
mod snapshots;
mod text_files;
