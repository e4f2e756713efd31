//! The repository's own rules: the manual, released names and formats, and imports.

mod acyclic_imports;
mod manual;
mod released_files;
mod released_names;
