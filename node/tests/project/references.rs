//! The files and headings that the documentation refers to must exist.

use std::fs;
use std::path::{Path, PathBuf};

const FENCE: &str = "```";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the text of a Markdown file without its code blocks.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split(FENCE).step_by(2).collect()
}

/// Returns the anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect()
}

fn link_exists(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    if !target.exists() {
        return false;
    }
    fragment.is_empty()
        || prose(&target).lines().any(|line| line.starts_with('#') && anchor(line) == fragment)
}

#[test]
fn links_lead_to_existing_files_and_headings() {
    let directories = ["", "docs", "perf", "perf/results"].map(|name| root().join(name));
    let entries = directories.iter().flat_map(|directory| fs::read_dir(directory).unwrap());
    let paths = entries.map(|entry| entry.unwrap().path());
    let mut checked = 0;
    let mut broken = Vec::new();
    for page in paths.filter(|path| path.extension().is_some_and(|extension| extension == "md")) {
        let text = prose(&page);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            checked += 1;
            if !link_exists(&page, link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(checked > 100, "{checked}");
    assert!(broken.is_empty(), "{broken:#?}");
}

/// Expands each `{a,b}` in a path, as a shell does.
fn expand(pattern: &str) -> Vec<String> {
    let Some((before, rest)) = pattern.split_once('{') else { return vec![pattern.to_owned()] };
    let (choices, after) = rest.split_once('}').unwrap();
    choices.split(',').flat_map(|choice| expand(&format!("{before}{choice}{after}"))).collect()
}

/// Regression: ARCHITECTURE.md names only paths that exist. All are relative to the root.
#[test]
fn the_architecture_names_existing_paths() {
    let text = prose(&root().join("ARCHITECTURE.md"));
    let quoted = text.split('`').skip(1).step_by(2);
    let patterns = quoted.filter(|code| code.contains('/') && !code.starts_with('/'));
    let paths: Vec<String> = patterns.flat_map(expand).collect();
    assert!(paths.len() > 50, "{paths:?}");
    let missing: Vec<_> = paths.iter().filter(|path| !root().join(path).exists()).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}
