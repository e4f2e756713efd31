//! The plan of comparisons that take a server of one shard through cases of equal length.

use crate::error::Failure;
use crate::server::{Program, Server};

#[derive(Clone, Debug)]
pub struct Plan {
    pub rounds: usize,
    /// How long one case is measured.
    pub seconds: f64,
    pub server_cpu: usize,
    pub load_cpu: usize,
    pub ringfort_arguments: Vec<String>,
}

impl Plan {
    pub fn start(&self, program: &Program) -> Result<Server, Failure> {
        Server::start(program, &[self.server_cpu], &program.one_shard(&self.ringfort_arguments))
    }
}
