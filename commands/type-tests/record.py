"""Records a transcript of seeded random commands from a Redis server that has the modules.

Usage: record.py PORT FAMILY COMMANDS SEED > recorded/FAMILY.txt

It deletes the keys a, b and c of the server on this machine's PORT, and for search all keys. FAMILY
is json, bf, cf, cms, topk, tdigest, ts or search. Some JSON commands crash Redis 8.8.0, so run it in
a loop that restarts it.
"""

import importlib
import random
import socket
import sys
import time

KEYS = ("a", "b", "c")


def escape(data, special):
    plain = range(32, 127)
    return "".join(chr(b) if b in plain and b not in special else f"\\x{b:02x}" for b in data)


def quote(word):
    text = escape(word, b"\\")
    if text and " " not in text and "\\" not in text and text[0] != '"':
        return text
    return '"' + text.replace('"', '\\"') + '"'


class Session:
    """What a family's `episode(session)` uses: `random`, `call` and `ask`."""

    def __init__(self, port, seed):
        self.random = random.Random(seed)
        self.port = port
        self.protocol = 2
        self.commands = 0
        self.connect()

    def connect(self):
        for _ in range(200):
            try:
                self.socket = socket.create_connection(("127.0.0.1", self.port))
                self.input = self.socket.makefile("rb")
                self.ask("PING")
                return
            except ConnectionError:
                time.sleep(0.05)
        sys.exit("the server does not accept connections")

    def read(self):
        """Returns the bytes of a reply and its value. That of an error is None."""
        raw = self.input.readline()
        if not raw:
            raise ConnectionError
        kind, text = raw[:1], raw[1:-2]
        if kind in b"$=" and text != b"-1":
            body = self.input.read(int(text) + 2)
            return raw + body, body[:-2]
        if kind in b"*~%" and text != b"-1":
            items = [self.read() for _ in range(int(text) * (2 if kind == b"%" else 1))]
            return raw + b"".join(it[0] for it in items), [it[1] for it in items]
        return raw, int(text) if kind == b":" else text if kind in b"+,#" else None

    def exchange(self, words):
        words = [it if isinstance(it, bytes) else str(it).encode() for it in words]
        parts = (b"$%d\r\n%s\r\n" % (len(it), it) for it in words)
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(parts))
        return words, *self.read()

    def ask(self, *words):
        """Runs a command without recording it."""
        return self.exchange(words)[2]

    def call(self, *words):
        words, raw, value = self.exchange(words)
        self.record(words, raw)
        return value

    def record(self, words, raw):
        reply = "|".join(escape(it, b"\\|").replace('"', '\\"') for it in raw.split(b"\r\n"))
        print(self.protocol, " ".join(map(quote, words)), reply, sep="\t")
        self.commands += 1

    def reload(self, key):
        """Replaces the key's value by Redis's dump of it."""
        payload = self.ask("DUMP", key)
        if payload:
            self.call("RESTORE", key, 0, payload, "REPLACE")


def main():
    port, family, commands, seed = sys.argv[1:]
    session = Session(int(port), int(seed))
    episode = importlib.import_module(f"episodes.{family}").episode
    while session.commands < int(commands):
        session.protocol = session.random.choice((2, 3))
        session.ask("HELLO", session.protocol)
        session.call("DEL", *KEYS)
        try:
            episode(session)
        except ConnectionError:
            print("the server has crashed", file=sys.stderr)
            session.connect()


if __name__ == "__main__":
    main()
