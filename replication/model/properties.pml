/* The goals that show what a search has covered, and the safety properties. */

/*
 * A search prints each goal when it first reaches it. `goal_seen` is not part of the state, so
 * backtracking does not reset it, and goals do not enlarge the search.
 */
mtype:goal = {
  ack_after_failover,     /* A node other than the first primary acknowledges a write. */
  ack_in_three_terms,     /* Each of three terms acknowledges a write. */
  ack_after_crash,        /* A later term acknowledges a write after a crash. */
  ack_after_wipe,         /* A later term acknowledges a write after a wipe. */
  ack_after_change,       /* A later term acknowledges a write under a new final membership. */
  ack_during_change,      /* A write is acknowledged under a joint membership. */
  ack_by_wiped_node,      /* A wiped node, a member again, is the primary and acknowledges. */
  read_of_inherited,      /* A client reads a write that an earlier primary did not acknowledge. */
  uncommitted_reply,      /* A primary steps down with a held reply. */
  two_candidates,         /* Two nodes are candidates at once. */
  two_primaries,          /* Two nodes serve clients at once. */
  fetch_from_other,       /* A candidate fetches a better log. */
  election_during_change, /* A candidate wins under a joint membership. */
  partial_resync,         /* A replica continues its log under the primary of a later term. */
  divergent_full_sync,    /* A full sync replaces entries that the primary does not have. */
  divergent_install,      /* A summarized snapshot does so, and the node stays complete. */
  late_entry,             /* An entry arrives after its primary has stepped down. */
  lost_acked_write,       /* A crash removes an acknowledged write from one node. */
  complete_again,         /* An incomplete replica catches up. */
  two_without_state,      /* More than K nodes are incomplete or empty at once. */
  ack_after_outage,       /* A write is acknowledged after all nodes have crashed at once. */
  commit_before_own_sync, /* Replicas commit an offset that the primary has not synced. */
  lost_reported_entry,    /* A crash shortens the best log of an election. Its node is complete. */
  lost_inherited_entry,   /* A crash shortens a primary's inherited log. The node is complete. */
  lease_after_failover,   /* A node other than the first primary may answer reads. */
  lease_during_change,    /* A primary may answer reads under a joint membership. */
  stale_without_lease,    /* A deposed primary lacks an acknowledged write, and has no lease. */
  wait_for_lease,         /* Only a lease keeps a candidate from winning. */
  wait_for_unknown_holder /* That lease has an unknown holder. */
};
hidden byte goal_seen[32];

#define quoted(text) #text
#define reach(name, condition) \
  if \
  :: !goal_seen[name] && (condition) -> goal_seen[name] = true; printf(quoted(reached name\n)) \
  :: else \
  fi

/* -DPROPERTY=name checks one property instead of all. */
mtype:property = { all_properties, durability, order, stable_reads, fresh_reads };
#ifndef PROPERTY
#define PROPERTY all_properties
#endif
#define skips(name) (PROPERTY != all_properties && PROPERTY != name)

#define serves_clients(n) (node[n].role == SERVING || (flawed(serve_early) && is_primary(n)))

/* Whether primary n is bound by a reply that left in term t. A deposed primary is not. */
#define is_bound_by(n, t) ((t) != 0 && (t) <= node[n].log_term)

hidden byte durability_holds, order_holds, stable_reads_holds, fresh_reads_holds;

inline check_properties() {
  durability_holds = true;
  order_holds = true;
  stable_reads_holds = true;
  fresh_reads_holds = true;

  for (j : 0 .. NODES - 1) {
    if
    :: serves_clients(j) ->
      /* An acknowledged write has the same predecessors on every primary that has it. */
      set = 0;
      for (i : 0 .. node[j].log.length - 1) {
        w = node[j].log.entry[i];
        if
        :: is_write(w) ->
          order_holds = order_holds && (write[w].acked_in == 0 || write[w].before == set);
          set = set | only(w)
        :: else
        fi
      }
      /* The primary has every write that was acknowledged or read in its term or before. */
      for (w : 1 .. writes) {
        durability_holds = durability_holds && (has(set, w) || !is_bound_by(j, write[w].acked_in));
        stable_reads_holds =
          stable_reads_holds && (has(set, w) || !is_bound_by(j, write[w].read_in))
      }
#ifdef LEASES
      /* A primary that may answer a read now has every acknowledged write, of any term. */
      if
      :: has_lease(j) || flawed(read_without_lease) ->
        reach(lease_after_failover, j != 0);
        reach(lease_during_change, node[j].old_members != 0);
        for (w : 1 .. writes) {
          fresh_reads_holds = fresh_reads_holds && (has(set, w) || write[w].acked_in == 0)
        }
      :: else ->
        for (w : 1 .. writes) { reach(stale_without_lease, !has(set, w) && write[w].acked_in != 0) }
      fi
#endif
    :: else
    fi
  }

  /* Of two acknowledged writes, the one that ran later saw the other. */
  for (w : 2 .. writes) {
    for (i : 1 .. w - 1) {
      order_holds =
        order_holds && (write[w].acked_in == 0 || write[i].acked_in == 0 || has(write[w].before, i))
    }
  }

  assert(durability_holds || skips(durability));
  assert(order_holds || skips(order));
  assert(stable_reads_holds || skips(stable_reads));
  assert(fresh_reads_holds || skips(fresh_reads))
}
