//! The repository's own rules: the manual, released names and formats, and imports.

mod imports_run_one_way;
mod manual;
mod released_files;
mod released_names;
