//! The groups of workloads, and the selection of workloads with `--only`.

use std::sync::LazyLock;

use super::workload::Workload;
use super::{applications, libraries, scripts, table, units};
use crate::error::Failure;

/// A table of workloads that the report summarizes separately.
pub struct Group {
    /// Selects the whole group with `--only`.
    pub name: &'static str,
    /// The rows of the table.
    pub workloads: &'static [Workload],
}

/// All groups, in the order in which they are measured.
pub static GROUPS: LazyLock<[Group; 6]> = LazyLock::new(|| {
    [
        Group { name: "command-set", workloads: table::WORKLOADS },
        Group { name: "applications", workloads: applications::WORKLOADS },
        Group { name: "libraries", workloads: libraries::WORKLOADS },
        Group { name: "scripts", workloads: scripts::WORKLOADS },
        Group { name: "units", workloads: units::chosen().leak() },
        Group { name: ON_REQUEST, workloads: units::every_command().leak() },
    ]
});

/// This group takes longer than all others, so only `--only` selects it.
const ON_REQUEST: &str = "every-command";

impl Group {
    /// Returns whether the group has a workload with exactly this name.
    pub fn contains(&self, name: &str) -> bool {
        self.workloads.iter().any(|workload| workload.name == name)
    }
}

pub fn group_of(workload: &str) -> Option<&'static str> {
    GROUPS.iter().find(|group| group.contains(workload)).map(|group| group.name)
}

/// Returns the workloads that the `--only` values select, or the usual ones without values. Fails if a
/// text matches no workload.
pub fn select(only: &[String]) -> Result<Vec<&'static Workload>, Failure> {
    if only.is_empty() {
        let usual = GROUPS.iter().filter(|group| group.name != ON_REQUEST);
        return Ok(usual.flat_map(|group| group.workloads).collect());
    }
    let texts: Vec<_> = only.iter().flat_map(|list| list.split(',')).map(str::trim).collect();
    for text in &texts {
        if !all_workloads().any(|workload| selects(text, workload)) {
            return Err(Failure::Setup(format!("--only: no workload's name contains '{text}'")));
        }
    }
    let is_selected = |workload: &&Workload| texts.iter().any(|text| selects(text, workload));
    Ok(all_workloads().filter(is_selected).collect())
}

fn all_workloads() -> impl Iterator<Item = &'static Workload> {
    GROUPS.iter().flat_map(|group| group.workloads)
}

/// Returns whether `text` is the name of the workload's group, the workload's whole name after a
/// `=`, or a part of its name.
fn selects(text: &str, workload: &Workload) -> bool {
    if let Some(group) = GROUPS.iter().find(|group| group.name == text) {
        return group.contains(workload.name);
    }
    match text.strip_prefix('=') {
        Some(name) => workload.name == name,
        None => workload.name.contains(text),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::scenarios::commands::load::PreparedWorkload;
    use crate::scenarios::commands::template::Template;

    fn selected_names(only: &str) -> Vec<&'static str> {
        let selected = select(&[only.into()]).unwrap();
        selected.iter().map(|workload| workload.name).collect()
    }

    #[test]
    fn only_selects_by_any_of_several_substrings() {
        assert_eq!(selected_names("1 MB,=DBSIZE"), ["GET 1 MB", "SET 1 MB", "DBSIZE"]);
        let usual = all_workloads().count() - selected_names(ON_REQUEST).len();
        assert_eq!(select(&[]).unwrap().len(), usual);
        assert!(select(&["GET,GTE".into()]).is_err());
    }

    #[test]
    fn only_selects_a_group_or_one_whole_name() {
        assert_eq!(selected_names("applications").len(), applications::WORKLOADS.len());
        assert_eq!(selected_names("libraries").len(), libraries::WORKLOADS.len());
        assert_eq!(selected_names("=SINTERCARD of 2000"), ["SINTERCARD of 2000"]);
        assert!(select(&["=SINTERCARD".into()]).is_err());
    }

    #[test]
    fn there_are_many_workloads_with_unique_selectable_names() {
        assert!(all_workloads().count() >= 120);
        let mut names = HashSet::new();
        for Workload { name, .. } in all_workloads() {
            assert!(names.insert(name) && !name.contains([',', '|']), "{name}");
        }
    }

    #[test]
    fn all_templates_are_valid() {
        for workload in all_workloads() {
            let count = |text| Template::parse(text, 1).unwrap().command_count();
            let (listeners, command) = workload.pattern.listeners();
            assert!(PreparedWorkload::new(workload, 1).is_ok(), "{}", workload.name);
            assert!(count(workload.request) > 0, "{}", workload.name);
            assert_eq!(count(command), u64::from(listeners > 0), "{}", workload.name);
        }
    }
}
