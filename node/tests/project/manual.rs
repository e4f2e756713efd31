//! The commands of the README and of every page under `docs/` do what the pages say, pasted as they stand.
//!
//! All `sh` blocks of a page run in one shell and one empty folder, without a wait between them. A line that ends with `# → text` has
//! to print that text, and no line may fail. Each page has a network and processes of its own, so that it finds its ports free and
//! nothing stays behind.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::common::node::TemporaryDirectory;

/// A page with the commands that do not run here: installing is what `cargo` has done.
const NOT_HERE: &[&str] = &["cargo install"];

fn check(page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    let text = fs::read_to_string(path).unwrap();
    let blocks = text.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let lines: Vec<String> = blocks.flat_map(str::lines).map(checked).collect();
    assert!(!lines.is_empty(), "{page} has no commands");
    let folder = TemporaryDirectory::new();
    let script = folder.path().join("page.sh");
    fs::write(&script, format!("set -e\nip link set lo up\n{}\n", lines.join("\n"))).unwrap();
    let binary = Path::new(env!("CARGO_BIN_EXE_ringfort")).parent().unwrap();
    let path = format!("{}:{}", binary.display(), std::env::var("PATH").unwrap());
    let output = folder.path().join("output");
    // Whoever is privileged stays so: in a namespace of users its rings would count towards the memory that it may lock.
    let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
    let as_user: &[&str] = if is_root { &[] } else { &["--user", "--map-root-user"] };
    let run = |arguments: &[&str]| {
        let file = File::create(&output).unwrap();
        let status = Command::new("unshare")
            .args(as_user)
            .args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"])
            .args(arguments)
            .env("PATH", &path)
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .status();
        status.unwrap().success()
    };
    if !run(&["true"]) {
        eprintln!("{page} was not tried: this system allows no namespaces");
        return;
    }
    let is_done = run(&["timeout", "240", "bash", "page.sh"]);
    let output = String::from_utf8_lossy(&fs::read(&output).unwrap()).into_owned();
    assert!(is_done, "{page}:\n{output}");
}

/// A line of a page that fails unless it prints what it promises.
fn checked(line: &str) -> String {
    if NOT_HERE.iter().any(|command| line.starts_with(command)) {
        return String::new();
    }
    let Some((command, wanted)) = line.split_once("# → ") else { return line.to_owned() };
    format!(
        "out=$({}); echo \"$out\"; case $out in *'{wanted}'*) ;; *) echo \"wanted: {wanted}\"; exit 1 ;; esac",
        command.trim_end()
    )
}

#[test]
fn the_readme_works_as_it_stands() {
    check("README.md");
}

#[test]
fn the_page_on_moving_here_works_as_it_stands() {
    check("docs/moving-here.md");
}

#[test]
fn the_page_on_persistence_works_as_it_stands() {
    check("docs/persistence.md");
}

#[test]
fn the_page_on_replication_works_as_it_stands() {
    check("docs/replication.md");
}

#[test]
fn the_page_on_the_cluster_works_as_it_stands() {
    check("docs/cluster.md");
}

#[test]
fn the_page_on_sentinels_works_as_it_stands() {
    check("docs/sentinel.md");
}

#[test]
fn the_page_on_the_proxy_works_as_it_stands() {
    check("docs/proxy.md");
}

#[test]
fn the_page_on_metrics_works_as_it_stands() {
    check("docs/monitoring.md");
}

#[test]
fn the_page_on_scripts_works_as_it_stands() {
    check("docs/scripts.md");
}

#[test]
fn the_page_on_users_works_as_it_stands() {
    check("docs/access.md");
}

#[test]
fn the_page_on_tls_works_as_it_stands() {
    check("docs/tls.md");
}

#[test]
fn the_page_on_client_side_caching_works_as_it_stands() {
    check("docs/client-side-caching.md");
}

#[test]
fn the_page_on_checking_files_works_as_it_stands() {
    check("docs/checking-files.md");
}
