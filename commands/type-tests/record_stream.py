"""Records seeded random JSON writes that a server replicates, with the documents that result.

Usage: record_stream.py PORT WRITES SEED > recorded/valkey-json.txt
       record_stream.py PORT WRITES SEED > recorded/redis-stack-json.txt

It deletes the keys a and b of the server on this machine's PORT, which must be Valkey with
valkey-json, or Redis with RedisJSON 2.
A line holds a command, then the documents a and b, separated by tabs. A document is `=` if it is
unchanged, and starts with `+` if its key expires.
"""

import json
import re
import sys

from episodes import json as generate
from record import Session, quote

generate.NAMES += ["a/b", "~", "a~1b", "it's", "a\\b", "$x", "0", ""]
generate.STRINGS += ["a\0b"]
READS = re.compile(r"GET$|LEN|TYPE|RESP|KEYS|INDEX")


def condition(r, depth):
    """Replaces that of Redis, most of whose conditions Valkey rejects."""
    literal = r.choice(
        ["1", "2", "-0.5", "1.0", "1e0", '"a"', "'abc'", "true", "false", "null", "$.a"]
    )
    subject = r.choice(["@", "@", "@.a", "@.b", "@['c']", '@.["id"]', "@.a[0]", "@.b[-1]"])
    operator = r.choice(["==", " == ", "!=", "<", " <= ", ">", ">="])
    conditions = [subject + operator + literal] * 4 + [literal + operator + subject, "@.a", "@.b"]
    conditions.append(f"@.a[?(@{operator}{literal})]")
    if depth and r.random() < 0.3:
        both = condition(r, depth - 1) + r.choice([" && ", "||"]) + condition(r, depth - 1)
        return r.choice([both, f"({both})"])
    return r.choice(conditions)


def wild_step(r, of_redis=generate.wild_step):
    i, j = r.randint(-4, 4), r.randint(-4, 4)
    steps = [f"[{i}:{j}:-1]", f"[+{abs(i)}]", ".é", ".$x", f"..[?({condition(r, 1)})]"]
    steps += [f"{all}[?({condition(r, 1)})]" for all in ("[*]", ".*", ".*.")]
    return r.choice(steps) if r.random() < 0.2 else of_redis(r)


def is_unsafe(session, words):
    """Whether Valkey may change a match after it has freed it, which corrupts its heap."""
    name = words[0].removeprefix("JSON.")
    if not name.startswith(("CLEAR", "ARR")) or len(words) < 3 or ".." not in str(words[2]):
        return False
    path = words[2] if words[2].startswith("$") else "$" + re.sub(r"^(?![.[])", ".", words[2])
    found = [json.dumps(it) for it in json.loads(session.ask("JSON.GET", words[1], path) or "[]")]
    starts = "[" if name in ("ARRAPPEND", "ARRINSERT") else "[{"
    return any(outer[0] in starts and inner in outer[1:] for outer in found for inner in found)


def replicated_writes(session):
    stats = session.ask("INFO", "persistence")
    return re.search(rb"rdb_changes_since_last_save:(\d+)", stats)[1]


def main():
    port, writes, seed = map(int, sys.argv[1:])
    session, states = Session(port, seed), {}
    is_valkey = b"valkey_version" in session.ask("INFO", "server")
    if is_valkey:
        generate.condition, generate.wild_step = condition, wild_step
    r = session.random

    def write(*words):
        before = replicated_writes(session)
        words = session.exchange(words)[0]
        is_replicated = words[0] == b"DEL" or replicated_writes(session) != before
        new = {
            key: b"+" * (session.ask("TTL", key) > 0) + (session.ask("JSON.GET", key) or b"")
            for key in "ab"
        }
        fields = ["=" if states.get(key) == it else quote(it) for key, it in new.items()]
        # A write that fails half-way is not replicated, so even the server's own replicas diverge.
        if not is_replicated:
            return fields == ["=", "="]
        print(" ".join(map(quote, words)), *fields, sep="\t")
        states.update(new)
        session.commands += 1
        return True

    while session.commands < writes:
        write("DEL", "a", "b")
        document = {}
        while not 40 < len(json.dumps(document)) < 300:
            document = generate.value(r, 3)
        write("JSON.SET", "a", "$", json.dumps(document, separators=(",", ":")))
        write("PEXPIREAT", "a", 4 * 10**12)
        for _ in range(25):
            documents = {key: json.loads(it.lstrip(b"+")) for key, it in states.items() if it}
            words = generate.command(r, documents)
            is_read = READS.search(words[0]) and words[0] != "JSON.FORGET"
            if is_read or "c" in words[1::3] or (is_valkey and is_unsafe(session, words)):
                continue
            try:
                if not write(*words):
                    break
            except ConnectionError:
                # Some writes crash RedisJSON 2, so run it in a loop that restarts it.
                session.connect()
                break


if __name__ == "__main__":
    main()
