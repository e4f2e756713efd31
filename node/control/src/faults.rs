//! Cluster bus fault injection, which tests enable with Valkey's DEBUG subcommands.
//!
//! Source: Valkey 9.1 `src/debug.c` and `src/cluster_legacy.c`.

use ringfort_cluster::id::NodeId;
use ringfort_cluster::machine::{LinkId, number_of};
use ringfort_cluster::wire::Received;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;

use super::{Control, Data};

#[derive(Default)]
pub(super) struct Faults {
    /// The type number of received cluster bus messages that the DEBUG packet filter drops, or -2
    /// to drop all. `None` if no filter is set.
    lost: Option<i64>,
    /// Whether a cluster bus link is closed when the DEBUG packet filter drops one of its messages.
    closes_links: bool,
    pub(super) opens_no_links: bool,
}

/// The DEBUG subcommands that inject cluster bus faults, which [`Control::take_fault`] handles.
pub const FAULTS: [&str; 5] = [
    "drop-cluster-packet-filter",
    "close-cluster-link-on-packet-drop",
    "disable-cluster-random-ping",
    "disable-cluster-reconnection",
    "clusterlink",
];

impl<D: Data> Control<D> {
    pub fn take_fault(&mut self, args: &Args) -> Result<(), Error> {
        if args.is(1, "clusterlink") {
            return self.break_links(args);
        }
        let told = number::integer(args.at(2))?;
        let is_on = told != 0;
        if args.is(1, "drop-cluster-packet-filter") {
            self.faults.lost = Some(told);
        } else if args.is(1, "close-cluster-link-on-packet-drop") {
            self.faults.closes_links = is_on;
        } else if args.is(1, "disable-cluster-random-ping") {
            self.machine.pings_at_random = !is_on;
        } else {
            self.faults.opens_no_links = is_on;
            self.make_all_attempts();
        }
        Ok(())
    }

    /// Handles `DEBUG CLUSTERLINK KILL to|from|all node-id`.
    fn break_links(&mut self, args: &Args) -> Result<(), Error> {
        if args.len() != 5 || !args.is(2, "kill") {
            return Err(Error::SYNTAX);
        }
        let id = NodeId::parse(args.at(4)).filter(|id| self.machine.state().node(id).is_some());
        let text = |at: usize| String::from_utf8_lossy(args.at(at)).into_owned();
        let id = id.ok_or_else(|| Error::text(format!("ERR Unknown node {}", text(4))))?;
        if id == self.my_id() {
            return Err(Error::new("ERR Cannot free cluster link(s) to myself"));
        }
        let (to, from) = match args.at(3).to_ascii_lowercase().as_slice() {
            b"to" => (true, false),
            b"from" => (false, true),
            b"all" => (true, true),
            _ => return Err(Error::text(format!("ERR Unknown direction {}", text(3)))),
        };
        let links = self.machine.links().filter(|(_, node, _)| *node == id);
        let broken = links.filter(|(_, _, is_inbound)| if *is_inbound { from } else { to });
        let broken: Vec<LinkId> = broken.map(|(link, ..)| link).collect();
        broken.into_iter().for_each(|link| self.break_link(link));
        self.carry_out();
        Ok(())
    }

    fn break_link(&mut self, link: LinkId) {
        self.close_link(link);
        self.machine.link_down(self.now_ms(), link);
    }

    /// Applies the DEBUG packet filter to a received cluster bus message, and returns whether it
    /// was dropped.
    pub(super) fn loses(&mut self, link: LinkId, received: &Received) -> bool {
        let body = match received {
            Received::Message(message) => &message.body,
            Received::Light(body) => body,
        };
        let number = number_of(body) as i64;
        let is_lost = self.faults.lost.is_some_and(|lost| lost == -2 || lost == number);
        if is_lost {
            self.machine.lose(body);
        }
        if is_lost && self.faults.closes_links {
            self.break_link(link);
        }
        is_lost
    }
}
