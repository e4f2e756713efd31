//! Reports the server's ACL users whose rules Ringfort would reject.

use ringfort_acl::{DefaultChannels, Users};
use ringfort_client::{Connection, Failure};

use super::findings::Findings;
use crate::report::quoted;

pub fn check(server: &mut Connection, findings: &mut Findings) -> Result<(), Failure> {
    let reply = match server.call(&["ACL", "LIST"]) {
        // ACL LIST reveals password hashes, so a complete check must not require it.
        Err(Failure::Refused(reason)) => {
            findings.warn(format!("The users were not inspected: {reason}"));
            return Ok(());
        }
        reply => reply?,
    };
    let lines: Vec<&[u8]> = reply.members().iter().filter_map(|line| line.bytes()).collect();
    findings.add("users", lines.len().to_string());
    if lines.len() > 1 {
        findings.warn("Users are not replicated. Copy their 'user' lines or the ACL file.");
    }
    for line in lines {
        if let Err(error) = Users::new(None).with_file("", line, DefaultChannels::None) {
            let name = quoted(line.split(|byte| *byte == b' ').nth(1).unwrap_or_default());
            let reason = error.trim_start_matches(":1: ");
            findings.block(format!("The user {name} cannot be loaded: {reason}"));
        }
    }
    Ok(())
}
