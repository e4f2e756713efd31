//! The commands of filters and sketches.

use crate::table::spec::Spec;

pub const BLOOM: &[Spec] = &[];
pub const CUCKOO: &[Spec] = &[];
pub const CMS: &[Spec] = &[];
pub const TOPK: &[Spec] = &[];
pub const TDIGEST: &[Spec] = &[];
