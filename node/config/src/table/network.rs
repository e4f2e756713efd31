//! Network directives.

use std::net::IpAddr;

use ringfort_server::listeners::Listen;

use crate::directive::*;
use crate::setting::{Bind, Text};

directives! {
    /// The directives for addresses, ports and socket options.
    pub struct Network in network {
        bind: Bind = "bind", ValueSyntax::Own, MULTI, "* -::*";
        /// 0 disables the plain TCP listener.
        port: u16 = "port", number(0, 65535), 0, "6379";
        tcp_backlog: u32 = "tcp-backlog", number(0, INT_MAX), IMMUTABLE, "511";
        /// Seconds between keepalive probes on an idle connection; 0 disables them.
        tcp_keepalive_seconds: u32 = "tcp-keepalive", number(0, INT_MAX), 0, "300";
        /// The path of the Unix socket; empty disables it.
        unixsocket: Text = "unixsocket", OPTIONAL_TEXT, IMMUTABLE, "";
        /// The socket's mode in octal; 0 uses the umask.
        unixsocketperm: u32 = "unixsocketperm", octal(0o777), IMMUTABLE, "0";
        bind_source_addr: Text = "bind-source-addr", OPTIONAL_TEXT, 0, "";
        socket_mark_id: u32 = "socket-mark-id", number(0, UINT_MAX), IMMUTABLE | INERT, "0";
    }
}

impl Network {
    /// Returns the source address for connections to other nodes, if `bind-source-addr` is set.
    pub fn source_ip(&self) -> Option<IpAddr> {
        self.bind_source_addr.to_string().parse().ok()
    }

    /// Returns the addresses, port and backlog of the plain TCP listeners.
    pub fn listen(&self) -> Listen {
        Listen {
            hosts: self.bind.hosts().collect(),
            port: self.port,
            backlog: self.tcp_backlog.min(i32::MAX as u32) as i32,
        }
    }
}
