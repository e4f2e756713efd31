/* The bounds, the state of a shard, and operations on logs and sets of members. */

#define K 1

/* Bounds. Each counts events in the whole shard, and can be set with -D. */
#ifndef NODES
#define NODES 3
#endif
#ifndef MEMBERS
#define MEMBERS NODES /* The first MEMBERS nodes are the initial members. */
#endif
#ifndef TERMS
#define TERMS 2 /* Includes term 1, in which node 0 is the primary. At most 5. */
#endif
#ifndef WRITES
#define WRITES 1
#endif
#ifndef CRASHES
#define CRASHES 0 /* Restarts from disk, and full syncs that fail after discarding the log. */
#endif
#ifndef OUTAGES
#define OUTAGES 0 /* Crashes of all nodes at once. Needs SYNCED. */
#endif
#ifndef WIPES
#define WIPES 0
#endif
#ifndef CHANGES
#define CHANGES 0
#endif

/*
 * Options. Their state and steps exist only in the searches that define them.
 *
 * INSTALLS  Complete nodes install each other's snapshots (rule 12).
 * SYNCED    Nodes sync their logs in a separate step, and acknowledge only then (rule 15).
 * LEASES    Primaries answer reads under leases (rules 19 and 20).
 */
#if OUTAGES > 0 && !defined(SYNCED)
#error "OUTAGES needs SYNCED"
#endif

/* Each wipe creates a member ID. A set of IDs is a bit mask. */
#define IDS (NODES + WIPES)
#if IDS > 5 || NODES > 4 || TERMS > 5 || WRITES > 7
#error "the bounds exceed the model's encoding"
#endif
#define only(i) (1 << (i))
#define has(set, i) (((set) >> (i)) & 1)
#define count(set) (has(set, 0) + has(set, 1) + has(set, 2) + has(set, 3) + has(set, 4))

/*
 * A log entry is a write's number (from 1), or a tag with a set of IDs. The first entry is the
 * initial membership. An offset is a number of entries.
 */
#define FINAL 64  /* These are the members. */
#define JOINT 128 /* These are the new members, and the previous members still count too. */
#define is_write(entry) ((entry) > 0 && (entry) < FINAL)
#define MAX_LOG (1 + WRITES + 2 * CHANGES)

typedef Log {
  byte length;
  byte entry[MAX_LOG] /* 0 beyond the length */
}

/* Roles. An ELECTED primary accepts replicas. A SERVING primary also accepts clients. */
#define REPLICA 0
#define CANDIDATE 1
#define ELECTED 2
#define SERVING 3

/* Fields that a role does not use are 0, so that equivalent states are equal. */
typedef Node {
  /* On disk */
  byte id;
  byte term;         /* The highest term that the node has promised or followed. */
  bool complete;     /* The node has lost nothing that it acknowledged under this ID. */
  byte log_term;     /* On a primary, this is its term. */
  Log log;

  /* Derived from the log's last membership entry */
  byte members;
  byte old_members;  /* 0 unless the entry is JOINT. */
  byte joint_offset; /* The offset after that JOINT entry. */

  byte role;
  byte inherited;    /* The offset at which the term of this primary, or of the link, began. */

  /* A candidate */
  byte promises;     /* The IDs of the complete nodes that have promised. */
  byte donor;        /* The node that has the best log. */
  byte best_term;    /* The position at which that log was reported. */
  byte best_length;

  /* A primary */
  byte commit;
  byte acked[5];     /* By ID: the acknowledged offset, if it is above `commit`. */

  /* A replica */
  byte link;         /* The term of the primary that it follows, or 0. */
  Log stream;        /* That primary's log as sent. Entries beyond the own log are in flight. */
  byte catch_up;     /* The offset at which an incomplete replica becomes complete. */

#ifdef SYNCED
  /* What a crash leaves of `log`, `log_term` and `complete`, which are then only in memory */
  Log synced_log;
  byte synced_log_term;
  bool synced_complete;

  bool donor_crashed; /* A candidate's donor has crashed since its promise. */
#endif

#ifdef LEASES
  byte leases;       /* A primary: the IDs of the nodes whose leases it relies on. */
  byte answered;     /* A candidate: the IDs of all nodes that have promised, complete or not. */
  byte awaited[IDS]; /* A candidate, by ID: the holder of the reported lease, until that ends. */
#endif

  /* Used only by flaws */
  bool members_missing;
  byte to_ask;       /* How many more nodes must report their term. */
  byte asked
}

typedef Write {
  byte holder; /* 1 + the node that holds the reply, or 0. */
  byte offset; /* The offset that the held reply waits for. */

  /* The clients' view, which only the properties read */
  byte before;   /* The set of writes in the log when this write ran. */
  byte acked_in; /* The term in which it was acknowledged, or 0. */
  byte read_in   /* The lowest term in which a client read it, or 0. */
}

Node node[NODES];
Write write[WRITES + 1];
byte used_terms, writes, crashes, wipes, changes;
#if OUTAGES > 0
byte outages;
#endif

#ifdef LEASES
/* A holder is a set of one ID, or UNKNOWN. 0 stands for no lease. */
#define UNKNOWN 128
byte lease_holder[IDS];    /* By ID: the holder that the node would report. */
byte leader_of[TERMS + 1]; /* By term: its primary as a holder, once it has one. */
#endif

/* Scratch variables. They are not part of the state, so a step sets them before it reads them. */
hidden byte i, j, w, set, entry_now;

#define is_primary(n) (node[n].role >= ELECTED)
#define is_primary_of(n, t) (is_primary(n) && node[n].log_term == (t))

inline copy_log(to, from) {
  to.length = from.length;
  for (i : 0 .. MAX_LOG - 1) { to.entry[i] = from.entry[i] }
}

inline truncate_log(the_log, new_length) {
  the_log.length = new_length;
  for (i : new_length .. MAX_LOG - 1) { the_log.entry[i] = 0 }
}

inline push(the_log, new_entry) {
  the_log.entry[the_log.length] = new_entry;
  the_log.length++
}

/* Puts node n's whole log on disk. Without SYNCED, `restart` chooses what the disk has. */
inline save_log(n) {
#ifdef SYNCED
  copy_log(node[n].synced_log, node[n].log);
  node[n].synced_log_term = node[n].log_term;
  node[n].synced_complete = node[n].complete
#else
  skip
#endif
}

/* A membership entry takes effect as soon as it is in the log, whether committed or not. */
inline read_membership(n) {
  node[n].members = 0;
  node[n].old_members = 0;
  node[n].joint_offset = 0;
  for (i : 0 .. node[n].log.length - 1) {
    entry_now = node[n].log.entry[i];
    if
    :: entry_now >= FINAL ->
      node[n].old_members = (entry_now >= JOINT -> node[n].members : 0);
      node[n].joint_offset = (entry_now >= JOINT -> i + 1 : 0);
      node[n].members = entry_now % FINAL
    :: else
    fi
  }
}
