//! Runs test programs that use real client libraries against a node.

use std::process::Command;

use super::Node;

/// Runs `script` from `tests/` with the interpreter `program`, against a node with one worker and
/// then four. The script receives the node's port and must print `all held`.
pub fn check_script(program: &str, script: &str) {
    let script = format!("{}/{script}", env!("CARGO_MANIFEST_DIR"));
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let output = Command::new(program).arg(&script).arg(node.port().to_string()).output();
        let output = output.unwrap_or_else(|error| panic!("{program}, see `make tools`: {error}"));
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && text == "all held\n",
            "{script} with {workers} workers (`make tools` installs missing modules): {}\n{text}\n{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
    }
}
