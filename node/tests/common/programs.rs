//! Programs on real clients that check a node.

use std::process::Command;

use super::Node;

/// Runs a client's script of `tests/`, which gets the port of a node and says at its end that all held: once
/// where one core has all keys, and once where several share them.
pub fn check_script(program: &str, script: &str) {
    let script = format!("{}/tests/{script}", env!("CARGO_MANIFEST_DIR"));
    for shards in [1, 4] {
        let node = Node::ringfort(shards);
        let output = Command::new(program).arg(&script).arg(node.port().to_string()).output();
        let output = output.unwrap_or_else(|error| panic!("{program}, see `make tools`: {error}"));
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && text == "all held\n",
            "{script} with {shards} shards (`make tools` installs modules that it misses): {}\n{text}\n{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
    }
}
