//! The trace of a simulation with several hosts, which includes their log lines.

use std::io::{PipeReader, PipeWriter, Read};
use std::os::fd::AsRawFd;

use super::node::now_us;

pub fn trace(host: usize, text: std::fmt::Arguments) {
    eprintln!("{:9} host {host}: {text}", now_us());
}

/// The pipe that is the log file of all nodes.
pub struct SharedLog((PipeReader, PipeWriter));

impl SharedLog {
    pub fn open() -> SharedLog {
        let pipe = std::io::pipe().unwrap();
        ringfort_server::log::set_file(Some(
            format!("/proc/self/fd/{}", pipe.1.as_raw_fd()).into(),
        ));
        SharedLog(pipe)
    }

    /// Traces the new lines, which `host` has written.
    pub fn trace(&mut self, host: usize) {
        let (reader, _) = &mut self.0;
        let mut lines = vec![0; rustix::io::ioctl_fionread(&reader).unwrap() as usize];
        reader.read_exact(&mut lines).unwrap();
        for line in String::from_utf8_lossy(&lines).lines() {
            trace(host, format_args!("{}", line.splitn(6, ' ').last().unwrap_or_default()));
        }
    }
}
