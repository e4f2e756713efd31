//! Imports between the directories of a crate must be acyclic, so that each can be understood and
//! changed knowing only its dependencies. Imports between a directory and its ancestors are allowed
//! in both directions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A Rust module path as its list of segments, such as `["data", "replication"]`.
type ModulePath = Vec<String>;

fn sources(directory: &Path, room: &ModulePath, found: &mut Vec<(ModulePath, PathBuf)>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        if path.is_dir() {
            sources(&path, &[&room[..], &[name]].concat(), found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push((room.clone(), path));
        }
    }
}

/// Parses the Rust import path at the start of `text`, and appends it to `found` with `prefix` in
/// front. `a::{b, c::D}` yields two paths.
fn paths(text: &str, prefix: &ModulePath, found: &mut Vec<ModulePath>) {
    let mut path = prefix.clone();
    let mut rest = text.trim_start();
    loop {
        if let Some(list) = rest.strip_prefix('{') {
            let mut depth = 0;
            let mut begin = 0;
            for (at, letter) in list.char_indices() {
                match letter {
                    '{' => depth += 1,
                    ',' | '}' if depth == 0 => {
                        paths(&list[begin..at], &path, found);
                        begin = at + 1;
                        if letter == '}' {
                            return;
                        }
                    }
                    '}' => depth -= 1,
                    _ => {}
                }
            }
            return;
        }
        let end = rest.find(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let (word, behind) = rest.split_at(end.unwrap_or(rest.len()));
        if !word.is_empty() {
            path.push(word.to_owned());
        }
        match behind.strip_prefix("::") {
            Some(more) => rest = more,
            None => break,
        }
    }
    found.push(path);
}

/// Returns the `crate::` and `super::` paths that the source file `path` uses outside its tests, as
/// paths from the crate root. `room` is the module path of the file's directory.
fn imports(room: &ModulePath, path: &Path) -> Vec<ModulePath> {
    let text = std::fs::read_to_string(path).unwrap();
    let code: String = text
        .split("#[cfg(test)]\nmod tests")
        .next()
        .unwrap()
        .lines()
        .map(|line| line.split("//").next().unwrap().to_owned() + "\n")
        .collect();
    // A file is a child module of its directory, except `mod.rs`, which is the directory's own
    // module.
    let own_depth = room.len() + usize::from(path.file_stem().unwrap() != "mod");
    let mut found = Vec::new();
    for (at, _) in code.match_indices("crate::") {
        paths(&code[at + "crate::".len()..], &Vec::new(), &mut found);
    }
    let is_first = |at: usize| !code[..at].ends_with("super::");
    for (at, _) in code.match_indices("super::").filter(|(at, _)| is_first(*at)) {
        let mut rest = &code[at..];
        let mut depth = own_depth;
        while let Some(more) = rest.strip_prefix("super::") {
            rest = more;
            depth -= 1;
        }
        paths(rest, &room[..depth.min(room.len())].to_vec(), &mut found);
    }
    found
}

fn sources_of(crate_directory: &str) -> Vec<(ModulePath, PathBuf)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(crate_directory);
    let mut files = Vec::new();
    sources(&root.join("src"), &Vec::new(), &mut files);
    files
}

#[test]
fn directories_of_the_node_are_acyclic() {
    let crates = [
        "check",
        "config",
        "control",
        "data",
        "links",
        "persistence",
        "process",
        "proxy",
        "sentinel",
    ];
    let importers = crates.map(|name| assert_acyclic(sources_of(&format!("node/{name}"))));
    assert!(importers.iter().sum::<usize>() > 3, "the imports were not found");
}

#[test]
fn directories_of_the_server_are_acyclic() {
    let files = sources_of("server");
    let rooms: BTreeSet<&String> = files.iter().filter_map(|(room, _)| room.first()).collect();
    // A file at the top, or an import through the crate's re-exports, could hide a cycle.
    let macros =
        ["debug", "event", "events", "fields", "info", "log", "notice", "verbose", "warning"];
    for (room, file) in &files {
        assert!(!room.is_empty() || file.ends_with("lib.rs"), "{file:?} is in no directory");
        for import in imports(room, file) {
            let first = &import[0];
            let is_of_root = macros.contains(&first.as_str()) || first.ends_with("_VERSION");
            assert!(is_of_root || rooms.contains(first), "{file:?} imports {import:?}");
        }
    }
    assert!(assert_acyclic(files) > 3, "the imports were not found");
}

/// Returns the number of directories that import a sibling.
fn assert_acyclic(files: Vec<(ModulePath, PathBuf)>) -> usize {
    let rooms: BTreeSet<ModulePath> = files.iter().map(|(room, _)| room.clone()).collect();
    // Maps each directory to the sibling directories that it imports, each with an example file.
    let mut below: BTreeMap<ModulePath, BTreeMap<ModulePath, PathBuf>> = BTreeMap::new();
    for (room, file) in &files {
        for import in imports(room, file) {
            let same = room.iter().zip(&import).take_while(|(a, b)| a == b).count();
            if same < room.len() && same < import.len() {
                let (from, to) = (room[..=same].to_vec(), import[..=same].to_vec());
                if rooms.contains(&to) {
                    below.entry(from).or_default().entry(to).or_insert(file.clone());
                }
            }
        }
    }
    for room in below.keys() {
        let mut seen = BTreeSet::new();
        let mut next: Vec<&ModulePath> = vec![room];
        while let Some(one) = next.pop() {
            for (other, file) in below.get(one).into_iter().flatten() {
                assert_ne!(other, room, "import cycle back to {room:?} through {file:?}");
                if seen.insert(other) {
                    next.push(other);
                }
            }
        }
    }
    below.len()
}
