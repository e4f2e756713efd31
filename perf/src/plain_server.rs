//! Starts and stops a server that has no INFO or SHUTDOWN command, such as memcached. `server.rs`
//! handles the others.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::client::Client;
use crate::compare::Setup;
use crate::error::Failure;
use crate::server::free_port;
use crate::wait::wait_until;

/// A process that listens on a loopback port. Dropping it kills the process.
pub struct PlainServer {
    /// The port on 127.0.0.1.
    pub port: u16,
    child: Child,
}

impl PlainServer {
    /// Starts `program` on the servers' CPU, and returns once it accepts connections. `arguments`
    /// is split at spaces, and `PORT` in it becomes a free port. Fails if the process exits first.
    pub fn start(setup: &Setup, program: &Path, arguments: &str) -> Result<PlainServer, Failure> {
        PlainServer::start_in(setup, program, arguments, Path::new("."))
    }

    /// Like [`PlainServer::start`], with `directory` as the working directory.
    pub fn start_in(
        setup: &Setup,
        program: &Path,
        arguments: &str,
        directory: &Path,
    ) -> Result<PlainServer, Failure> {
        let name = program.file_name().unwrap_or_default().to_string_lossy();
        let cpu = setup.server_cpu.to_string();
        setup.log_command(&format!("taskset -c {cpu} {name} {arguments}"));
        let port = free_port()?;
        let child = Command::new("taskset")
            .args(["-c", &cpu])
            .arg(program)
            .args(arguments.replace("PORT", &port.to_string()).split(' '))
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .map_err(Failure::path("starting", program))?;
        let mut server = PlainServer { port, child };
        wait_until(&format!("{name} accepts connections"), || {
            let exit = server.child.try_wait().map_err(Failure::io("waiting for a server"))?;
            match exit {
                Some(status) => Err(Failure::server(&name, format!("exited with {status}"))),
                None => Ok(Client::open(port).is_ok()),
            }
        })?;
        Ok(server)
    }

    /// The server's process ID, for reading its CPU time.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for PlainServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
