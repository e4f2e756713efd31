//! The JSON commands.

use crate::table::spec::Spec;

pub const COMMANDS: &[Spec] = &[];
