/* The goals that show what a search has covered, and the safety properties. */

/*
 * A search prints each goal when it first reaches it. `goal_seen` is not part of the state, so
 * backtracking does not reset it, and goals do not enlarge the search.
 */
mtype:goal = {
  handed_over,           /* The target has acknowledged a write, and the source has no keys. */
  handed_over_failovers, /* The same, after both shards have changed their leader. */
  taken_back,            /* The source takes the slot back. */
  taken_back_failovers,  /* The same, after both shards have changed their leader. */
  claim_withdrawn,       /* The target withdraws its claim. */
  grant_by_successor,    /* A successor of the source sends the first grant. */
  offer_dropped,         /* An uncommitted offer does not survive a change of leader. */
  decision_dropped,      /* An uncommitted acceptance does not survive it. */
  decision_inherited,    /* An uncommitted acceptance survives it. */
  older_log_wins,        /* A leader has uncommitted records that its predecessor lacked. */
  deposed_refuses,       /* A deposed leader logs a refusal of an accepted migration. */
  deposed_accepts,       /* A deposed leader logs the acceptance of a refused migration. */
  lost_on_adoption,      /* A successor finds that another node has outranked its shard. */
  reclaimed,             /* The target claims a lost slot again after the source's deletion. */
  retried,               /* A migration is accepted after the refusal of an earlier one. */
  moved_back,            /* The first owner accepts the slot again. */
  passed_on              /* A third shard owns the slot while the first offer is still open. */
};
hidden byte goal_seen[32];

#define quoted(text) #text
#define reach(name, condition) \
  if \
  :: !goal_seen[name] && (condition) -> goal_seen[name] = true; printf(quoted(reached name\n)) \
  :: else \
  fi

/* -DPROPERTY=name checks one property instead of all. */
mtype:property = { all_properties, durability, one_writer, whole_copy, last_copy, one_decision };
#ifndef PROPERTY
#define PROPERTY all_properties
#endif
#define skips(name) (PROPERTY != all_properties && PROPERTY != name)

/* A deposed leader may also run writes, but it never acknowledges them. */
#define serves(n) (node[n].log.status == OWNED)
#define accepts_writes(n) (serves(n) && (node[n].stage != PAUSED || flawed(write_while_paused)))

hidden byte durability_holds, one_writer_holds, whole_copy_holds, last_copy_holds;
hidden byte one_decision_holds, writers;

inline check_properties() {
  durability_holds = true;
  whole_copy_holds = true;
  last_copy_holds = false;
  writers = 0;
  for (i : 0 .. SHARDS - 1) {
    j = leader_of(i);
    durability_holds =
      durability_holds && (!serves(j) || includes(node[j].log.keys | INITIAL_KEYS, acknowledged));
    whole_copy_holds = whole_copy_holds && (!serves(j) || includes(node[j].log.keys, INITIAL_KEYS));
    writers = writers + accepts_writes(j);
    /* The keys of an undecided import do not count, because the target may drop them. */
    last_copy_holds = last_copy_holds ||
      (shard[i].committed.status != ABSENT && includes(shard[i].committed.keys, acknowledged))
  }
  one_writer_holds = writers <= 1;

  one_decision_holds = true;
  for (i : 1 .. MIGRATIONS) {
    j = migration[i].refusal || has(shard[migration[i].target].committed.refused, i);
    one_decision_holds = one_decision_holds && !(j && has(ever_accepted, i))
  }

  assert(durability_holds || skips(durability));
  assert(one_writer_holds || skips(one_writer));
  assert(whole_copy_holds || skips(whole_copy));
  assert(last_copy_holds || skips(last_copy));
  assert(one_decision_holds || skips(one_decision))
}
