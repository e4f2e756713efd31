//! The repository's own rules: the manual, released names and formats, upgrades, the layout, and imports.

mod acyclic_imports;
mod layout;
mod manual;
mod namespaces;
mod procedures;
mod references;
mod released_files;
mod released_names;
mod sizes;
mod upgrades;
