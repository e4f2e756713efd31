//! The folders of the node's sources are rooms, and imports between them run one way: so each can be read, and changed,
//! knowing only what is below it. A folder may use what its own parents hold, and they what it holds.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A folder's place in the tree of modules: `["data", "replication"]`.
type Room = Vec<String>;

fn sources(folder: &Path, room: &Room, found: &mut Vec<(Room, PathBuf)>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        if path.is_dir() {
            sources(&path, &[&room[..], &[name]].concat(), found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push((room.clone(), path));
        }
    }
}

/// The paths that `text` names from `start` on: `a::{b, c::D}` names two.
fn paths(text: &str, prefix: &Room, found: &mut Vec<Room>) {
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

/// What a file in `room` imports, as paths from the crate's root.
fn imports(room: &Room, path: &Path) -> Vec<Room> {
    let text = std::fs::read_to_string(path).unwrap();
    let code: String = text
        .split("#[cfg(test)]\nmod tests")
        .next()
        .unwrap()
        .lines()
        .map(|line| line.split("//").next().unwrap().to_owned() + "\n")
        .collect();
    // The module of a file lies in its folder's, but for that of `mod.rs`, which is the folder's own.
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

#[test]
fn no_two_folders_import_each_other() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&root, &Vec::new(), &mut files);
    let rooms: BTreeSet<Room> = files.iter().map(|(room, _)| room.clone()).collect();
    // From each room to those beside it that it imports, each with a file that does.
    let mut below: BTreeMap<Room, BTreeMap<Room, PathBuf>> = BTreeMap::new();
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
    assert!(below.len() > 3, "the imports of {} files were not found", files.len());
    for room in below.keys() {
        let mut seen = BTreeSet::new();
        let mut next: Vec<&Room> = vec![room];
        while let Some(one) = next.pop() {
            for (other, file) in below.get(one).into_iter().flatten() {
                assert_ne!(other, room, "imports come back to {room:?} through {file:?}");
                if seen.insert(other) {
                    next.push(other);
                }
            }
        }
    }
}
