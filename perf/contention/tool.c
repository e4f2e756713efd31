// A Valgrind tool that counts what limits a program on many cores. It runs on any x86-64 machine,
// because it models the caches instead of timing them.
//
// - A *transfer* is a read of a cache line that another thread wrote since this one last used it,
//   or a write to a line that another thread has used since. The caches are infinite.
// - A *mutex* is a 32-bit word that atomic instructions change from zero and back to zero. A
//   *stripe lock* is such a byte.
//
// A thread is counted from its call of a function whose name contains `resume_counting` to its call
// of `pause_counting`. `print_counts` prints all counts and resets them.

#include "pub_tool_basics.h"
#include "pub_tool_debuginfo.h"
#include "pub_tool_hashtable.h"
#include "pub_tool_libcassert.h"
#include "pub_tool_libcbase.h"
#include "pub_tool_libcprint.h"
#include "pub_tool_machine.h"
#include "pub_tool_mallocfree.h"
#include "pub_tool_threadstate.h"
#include "pub_tool_tooliface.h"

enum { LINE_BYTES = 64, THREADS_MAX = 320, HELD_MAX = 512, RECENT = 4096, LISTED = 12 };

// The counter of one cache line, lock or instruction. It starts like a `VgHashNode`.
typedef struct Counter {
    struct Counter *next;
    UWord key;
    ULong count;
    // The instruction that was last counted here.
    Addr code;
    // For a line: the threads that have a copy, and whether any has written it.
    ULong copies[THREADS_MAX / 64];
    Bool is_written;
} Counter;

typedef struct {
    Addr address, code;
    ULong since;
} HeldLock;

static VgHashTable *lines, *sources, *locks;
static ULong instructions, counted_instructions, resumed_at, transfers, mutex_instructions, stripe_instructions;
// Only one thread is counted at a time. `is_counting` is 1 while that one runs.
static ThreadId counted_thread = VG_INVALID_THREADID;
static ULong is_counting;
static HeldLock held[HELD_MAX];
static Int held_count;
// Lines that the counted thread has used in this turn, which saves most lookups. Each is shifted
// left, and has the low bit set if it was written.
static UWord recent[RECENT];

static Counter *counter_of(VgHashTable *table, UWord key) {
    Counter *counter = VG_(HT_lookup)(table, key);
    if (counter == NULL) {
        counter = VG_(calloc)("counter", 1, sizeof(Counter));
        counter->key = key;
        VG_(HT_add_node)(table, counter);
    }
    return counter;
}

static void add(Counter *counter, ULong count, Addr code) {
    counter->count += count;
    counter->code = code;
}

static void access_line(Addr address, Bool is_write, Addr code) {
    UWord key = address / LINE_BYTES, *seen = &recent[key % RECENT];
    if ((*seen | !is_write) == (key << 1 | 1)) return;
    *seen = key << 1 | is_write;
    Counter *line = counter_of(lines, key);
    UInt word = counted_thread / 64;
    ULong own = 1ULL << counted_thread % 64, others = 0;
    for (UInt at = 0; is_write && at < THREADS_MAX / 64; at++) {
        others |= line->copies[at] & ~(at == word ? own : 0);
        line->copies[at] = 0;
    }
    if (is_write ? others != 0 : line->is_written && !(line->copies[word] & own)) {
        transfers++;
        add(line, 1, code);
        add(counter_of(sources, code), 1, code);
    }
    line->copies[word] |= own;
    line->is_written |= is_write;
}

static void release(Addr address, ULong *total) {
    for (Int at = 0; at < held_count; at++) {
        if (held[at].address != address) continue;
        *total += instructions - held[at].since;
        add(counter_of(locks, address), instructions - held[at].since, held[at].code);
        held[at] = held[--held_count];
        return;
    }
}

static void on_read(Addr address, Addr code) { access_line(address, False, code); }

static void on_write(Addr address, Addr code) { access_line(address, True, code); }

static void on_exchange(Addr address, Addr code, UWord bytes, UWord old, UWord new) {
    access_line(address, True, code);
    if (bytes == 4 && new == 0) release(address, &mutex_instructions);
    if (bytes == 1 && new == 0) release(address, &stripe_instructions);
    if ((bytes == 4 || bytes == 1) && old == 0 && new != 0 && held_count < HELD_MAX) {
        held[held_count++] = (HeldLock){address, code, instructions};
    }
}

static void resume_counting(void) {
    counted_thread = VG_(get_running_tid)();
    tl_assert(counted_thread < THREADS_MAX);
    VG_(memset)(recent, 0, sizeof(recent));
    resumed_at = instructions;
    is_counting = 1;
}

static void pause_counting(void) {
    if (is_counting) counted_instructions += instructions - resumed_at;
    counted_thread = VG_INVALID_THREADID;
    is_counting = held_count = 0;
}

// Leaves out the instructions that other threads run while the counted one is descheduled.
static void on_thread_switch(ThreadId thread, ULong blocks) {
    static ULong descheduled_at;
    if (is_counting == (thread == counted_thread)) return;
    if (is_counting) descheduled_at = instructions;
    else instructions = descheduled_at;
    is_counting = !is_counting;
}

static Int by_count(const void *left, const void *right) {
    ULong first = (*(Counter *const *)left)->count, second = (*(Counter *const *)right)->count;
    return (first < second) - (first > second);
}

static void print_largest(const HChar *name, VgHashTable *table) {
    UInt count;
    Counter **all = (Counter **)VG_(HT_to_array)(table, &count);
    VG_(ssort)(all, count, sizeof(Counter *), by_count);
    for (UInt at = 0; at < count; at++) {
        if (at < LISTED && all[at]->count > 0) {
            const HChar *place = VG_(describe_IP)(VG_(current_DiEpoch)(), all[at]->code, NULL);
            VG_(printf)("%s %llu %s\n", name, all[at]->count, place);
        }
        all[at]->count = 0;
    }
    if (all != NULL) VG_(free)(all);
}

static void print_counts(void) {
    VG_(printf)("instructions %llu\ntransfers %llu\n", counted_instructions, transfers);
    VG_(printf)("in-mutexes %llu\nin-stripes %llu\n", mutex_instructions, stripe_instructions);
    print_largest("line", lines);
    print_largest("source", sources);
    print_largest("lock", locks);
    counted_instructions = transfers = mutex_instructions = stripe_instructions = 0;
}

static IRExpr *evaluated(IRSB *block, IRType type, IRExpr *expression) {
    IRTemp result = newIRTemp(block->tyenv, type);
    addStmtToIRSB(block, IRStmt_WrTmp(result, expression));
    return IRExpr_RdTmp(result);
}

static IRExpr *loaded(IRSB *block, ULong *variable) {
    return evaluated(block, Ity_I64, IRExpr_Load(Iend_LE, Ity_I64, mkIRExpr_HWord((HWord)variable)));
}

static IRExpr *widened(IRSB *block, IRExpr *value) {
    IRType type = typeOfIRExpr(block->tyenv, value);
    if (type != Ity_I8 && type != Ity_I32) return mkIRExpr_HWord(0);
    return evaluated(block, Ity_I64, IRExpr_Unop(type == Ity_I8 ? Iop_8Uto64 : Iop_32Uto64, value));
}

static IRExpr *size_of(IRSB *block, IRExpr *value) {
    return mkIRExpr_HWord(sizeofIRType(typeOfIRExpr(block->tyenv, value)));
}

static IRDirty *call(IRSB *block, void *function, IRExpr **arguments) {
    IRDirty *dirty = unsafeIRDirty_0_N(0, "count", VG_(fnptr_to_fnentry)(function), arguments);
    addStmtToIRSB(block, IRStmt_Dirty(dirty));
    return dirty;
}

static void call_if_counting(IRSB *block, void *function, IRExpr **arguments) {
    IRExpr *is_on = IRExpr_Binop(Iop_CmpNE64, loaded(block, &is_counting), mkIRExpr_HWord(0));
    IRExpr *guard = evaluated(block, Ity_I1, is_on);
    call(block, function, arguments)->guard = guard;
}

static void call_if_marker(IRSB *block, Addr code) {
    const HChar *name;
    if (VG_(get_fnname_if_entry)(VG_(current_DiEpoch)(), code, &name)) {
        if (VG_(strstr)(name, "resume_counting")) call(block, resume_counting, mkIRExprVec_0());
        if (VG_(strstr)(name, "pause_counting")) call(block, pause_counting, mkIRExprVec_0());
        if (VG_(strstr)(name, "print_counts")) call(block, print_counts, mkIRExprVec_0());
    }
}

// Adds the instructions since the last call. They also add up while no thread is counted.
static void add_instructions(IRSB *block, UInt *pending) {
    if (*pending == 0) return;
    IRExpr *sum = IRExpr_Binop(Iop_Add64, loaded(block, &instructions), mkIRExpr_HWord(*pending));
    *pending = 0;
    IRExpr *variable = mkIRExpr_HWord((HWord)&instructions);
    addStmtToIRSB(block, IRStmt_Store(Iend_LE, variable, evaluated(block, Ity_I64, sum)));
}

static IRSB *instrument(VgCallbackClosure *closure, IRSB *original, const VexGuestLayout *layout,
                        const VexGuestExtents *extents, const VexArchInfo *architecture,
                        IRType guest_word, IRType host_word) {
    IRSB *block = deepCopyIRSBExceptStmts(original);
    IRExpr *code = NULL;
    UInt pending = 0;
    for (Int at = 0; at < original->stmts_used; at++) {
        IRStmt *statement = original->stmts[at];
        if (statement->tag == Ist_Exit) add_instructions(block, &pending);
        addStmtToIRSB(block, statement);
        if (statement->tag == Ist_IMark) {
            code = mkIRExpr_HWord(statement->Ist.IMark.addr);
            call_if_marker(block, statement->Ist.IMark.addr);
            pending++;
        } else if (code == NULL) {
            continue;
        } else if (statement->tag == Ist_WrTmp && statement->Ist.WrTmp.data->tag == Iex_Load) {
            IRExpr *address = statement->Ist.WrTmp.data->Iex.Load.addr;
            call_if_counting(block, on_read, mkIRExprVec_2(address, code));
        } else if (statement->tag == Ist_Store) {
            call_if_counting(block, on_write, mkIRExprVec_2(statement->Ist.Store.addr, code));
        } else if (statement->tag == Ist_CAS) {
            IRCAS *exchange = statement->Ist.CAS.details;
            add_instructions(block, &pending);
            IRExpr *bytes = size_of(block, exchange->dataLo);
            IRExpr *old = widened(block, IRExpr_RdTmp(exchange->oldLo));
            IRExpr *new = widened(block, exchange->dataLo);
            call_if_counting(block, on_exchange, mkIRExprVec_5(exchange->addr, code, bytes, old, new));
        }
    }
    add_instructions(block, &pending);
    return block;
}

static void start(void) {
    lines = VG_(HT_construct)("lines");
    sources = VG_(HT_construct)("sources");
    locks = VG_(HT_construct)("locks");
}

static void finish(Int exit_code) {}

static void register_tool(void) {
    VG_(details_name)("contention");
    VG_(details_description)("counts cache line transfers and critical sections");
    VG_(details_copyright_author)("The Ringfort authors");
    VG_(details_bug_reports_to)("Ringfort's issue tracker");
    VG_(details_avg_translation_sizeB)(600);
    VG_(basic_tool_funcs)(start, instrument, finish);
    VG_(track_start_client_code)(on_thread_switch);
}

VG_DETERMINE_INTERFACE_VERSION(register_tool)
