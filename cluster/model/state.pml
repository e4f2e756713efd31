/* The bounds, and the state of the shards and the network. */

/* Bounds. Each counts events in the whole cluster, and can be set with -D. */
#ifndef SHARDS
#define SHARDS 2 /* Shard 0 owns the slot first. */
#endif
#ifndef MIGRATIONS
#define MIGRATIONS 1 /* From any leader that believes that it owns the slot, to any other shard. */
#endif
#ifndef FAILOVERS
#define FAILOVERS 1 /* Promotions by a vote or by TAKEOVER, and restarts. */
#endif
#ifndef WRITES
#define WRITES 1
#endif
#ifndef LOSSES
#define LOSSES 0 /* How often an owner yields to a claim with a higher epoch (rule 7). */
#endif
#ifndef BUMPS
#define BUMPS 0 /* New config epochs for other reasons, such as a collision or another slot. */
#endif
#if SHARDS > 3 || MIGRATIONS > 3 || WRITES > 6
#error "the bounds exceed the model's encoding"
#endif

#define only(i) (1 << (i))
#define has(set, i) (((set) >> (i)) & 1)
#define includes(set, subset) (((set) & (subset)) == (subset))
#define max(a, b) ((a) > (b) -> (a) : (b))

/* A copy of the slot is a bit mask: two initial keys, and then one key for each write. */
#define FIRST_KEY 1
#define INITIAL_KEYS 3
#define key_of_write(w) only(2 + (w))

/* What a log says about the slot. */
#define ABSENT 0
#define OWNED 1
#define OFFERED 2
#define LOST 3

/* The state that results from applying a log. Migration names count from 1. */
typedef Log {
  byte status;
  byte epoch;    /* The config epoch of the latest `owned` record. 0 while ABSENT. */
  byte offer;    /* The name of the migration, while OFFERED */
  byte accepted; /* A set of names */
  byte refused;  /* A set of names */
  byte keys
}

/* A leader's stage in its current migration. It does not survive the leader's term. */
#define IDLE 0
#define COPYING 1   /* The source sends keys, and still accepts writes. */
#define PAUSED 2    /* The source has paused writes, and waits for READY. */
#define RECEIVING 3 /* The target has some of the keys. */
#define RECEIVED 4  /* The target has all keys. */
#define CLAIMING 5  /* The target's claim waits for a majority. */

typedef Node {
  Log log;
  bool has_uncommitted; /* Whether its log has changed since its last commit in this term */
  bool claims;          /* Whether its heartbeats claim the slot */
  byte epoch;
  byte stage;
  byte name;            /* The name of its current migration */
  byte held             /* The writes whose replies wait for a commit */
}

/* Each shard has its leader, and the latest deposed leader, which believes that it still leads. */
Node node[2 * SHARDS];
#define leader_of(s) (2 * (s))
#define shard_of(n) ((n) / 2)
#define is_leader(n) ((n) % 2 == 0)
#define exists(n) (is_leader(n) || has(failed_over, shard_of(n)))

/*
 * The network keeps every message forever, and may deliver it at any time, any number of times, or
 * never. A receiver only tests whether a claim's epoch exceeds some value, so the highest epoch
 * represents all of a shard's claims.
 */
typedef Shard {
  Log committed;
  bool deposed_log_can_win; /* Whether the leader has committed nothing yet */
  byte promoted;            /* The epoch of a promoted node that is not yet elected, or 0 */
  byte claim;               /* The highest epoch of a heartbeat that claims the slot */
  byte confirmed_claim      /* The same for confirmed heartbeats */
}
Shard shard[SHARDS];

typedef Migration {
  byte target;
  bool is_connected; /* Whether a leader of the target has begun the import */
  byte keys;         /* All keys, once the source has paused writes */
  bool ready;        /* Whether READY has been sent */
  byte grant;        /* The epoch in the offer once the grant has been sent, and 0 before */
  bool refusal       /* Whether a refusal has been sent */
}
Migration migration[4];

#define OLD_EPOCH 1
#define FIRST_EPOCH 3 /* Leaves room for an old epoch and its successor. */
byte highest_epoch = FIRST_EPOCH;

byte migrations, failovers, writes, losses, bumps;
byte failed_over; /* The shards that have changed their leader */

/* History, which only the properties and goals read. */
byte acknowledged = INITIAL_KEYS;
byte ever_accepted; /* The names whose acceptance has been committed */

/* A step's nondeterministic arguments. They are 0 between steps. */
byte choice, variant;
hidden byte i, j;

inline copy_log(to, from) {
  to.status = from.status;
  to.epoch = from.epoch;
  to.offer = from.offer;
  to.accepted = from.accepted;
  to.refused = from.refused;
  to.keys = from.keys
}

inline copy_node(to, from) {
  copy_log(to.log, from.log);
  to.has_uncommitted = from.has_uncommitted;
  to.claims = from.claims;
  to.epoch = from.epoch;
  to.stage = from.stage;
  to.name = from.name
}

/*
 * `check trace` defines TRACE when it replays a counterexample, which needs the same number of
 * statements. The shards are named S, T and U.
 */
#ifdef TRACE
#define print(...) printf(__VA_ARGS__)
#else
#define print(...) skip
#endif
mtype = { leader, deposed, unelected };
#define describe(n, role, epoch, text) \
  print("node %c (%e, epoch %d) ", 'S' + shard_of(n), role, epoch); print(text)
#define trace(n, text) describe(n, (is_leader(n) -> leader : deposed), node[n].epoch, text)
