//! The workspace's directories, package names and profiles.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

fn manifest(directory: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    std::fs::read_to_string(root.join(directory).join("Cargo.toml")).unwrap()
}

/// Returns the directory of each package by its name.
fn packages() -> BTreeMap<String, String> {
    let workspace = manifest(".");
    let (_, rest) = workspace.split_once("members = [").unwrap();
    let (members, _) = rest.split_once(']').unwrap();
    let mut packages = BTreeMap::new();
    for directory in members.split('"').skip(1).step_by(2) {
        let text = manifest(directory);
        let name = text.split('"').nth(1).unwrap();
        packages.insert(name.to_owned(), directory.to_owned());
    }
    assert!(packages.len() > 40, "{packages:?}");
    packages
}

/// Returns the name that each line of a manifest begins with.
fn keys(text: &str) -> impl Iterator<Item = &str> {
    let assignments = text.lines().filter(|line| !line.starts_with('#') && line.contains(" = "));
    assignments.filter_map(|line| line.split([' ', '.']).next())
}

#[test]
fn a_package_is_named_after_its_directory() {
    for (name, directory) in packages() {
        let last = directory.rsplit('/').next().unwrap();
        assert_eq!(name, format!("ringfort-{last}"));
    }
}

#[test]
fn top_level_directories_depend_on_each_other_in_one_direction() {
    let packages = packages();
    let top = |directory: &str| directory.split('/').next().unwrap().to_owned();
    let mut needs: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for directory in packages.values() {
        let text = manifest(directory);
        let needed = keys(&text).filter_map(|name| packages.get(name)).map(|other| top(other));
        needs.entry(top(directory)).or_default().extend(needed.filter(|it| *it != top(directory)));
    }
    assert!(needs["node"].contains("core"));
    while !needs.is_empty() {
        let left: BTreeSet<_> = needs.keys().cloned().collect();
        needs.retain(|_, needed| !needed.is_disjoint(&left));
        assert!(needs.len() < left.len(), "these contain a cycle: {needs:?}");
    }
}

#[test]
fn the_dist_profile_undoes_each_override_of_the_release_profile() {
    let workspace = manifest(".");
    let overridden = |profile: &str| -> BTreeSet<&str> {
        let (_, rest) = workspace.split_once(&format!("[profile.{profile}.package]")).unwrap();
        keys(rest.split("\n[").next().unwrap()).collect()
    };
    assert_eq!(overridden("release"), overridden("dist"));
}

/// The workflows and the image cannot read the Makefile's version.
#[test]
fn releases_are_built_with_the_rust_of_the_lints() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap();
    let makefile = read("Makefile");
    let version = makefile.lines().find_map(|line| line.strip_prefix("PINNED_RUST = ")).unwrap();
    for path in
        [".github/workflows/ci.yml", ".github/workflows/release.yml", "containers/Dockerfile"]
    {
        assert!(read(path).contains(&format!(" rust:{version}-bookworm")), "{path}");
    }
}
