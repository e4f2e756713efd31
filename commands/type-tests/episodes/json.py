"""Random JSON commands on random documents.

An episode ends, without its last command, at each known difference (see docs/differences.md).
"""

import json
import re

NAMES = ["a", "b", "c", "id", "7", "10", "x y", "é", 'q"']
STRINGS = ["", "a", "abc", "Abd", "^a", "two\nlines", 'say "hi"', "日本", "\x01\x7f\\"]
INVALID = ["", "{", "[1,]", "nul", '{"a":}', "1 2", "1e999", '"\\ud800"', "01", "{a:1}"]
NUMBERS = [2**63 - 1, -(2**63), 2**64 - 1, 1e30, 1.5e-7, 0.1, -0.001, 12345.678, 70000, -129, 1e16]


def value(r, depth):
    kind = r.randrange(12 if depth else 6)
    if kind < 6:
        number = r.choice(NUMBERS) if r.random() < 0.15 else r.randint(-6, 6) / 2
        text = r.choice(STRINGS) * (150 if r.random() < 0.03 else 1)
        return [None, r.random() < 0.5, r.randint(-3, 9), r.randint(0, 3), number, text][kind]
    long = r.random() < 0.01
    items = [value(r, 1 if long else depth - 1) for _ in range(60 if long else r.randrange(5))]
    if kind < 9:
        return items
    return {f"n{i}" if i > 8 else r.choice(NAMES): it for i, it in enumerate(items)}


def text(r, depth=2):
    if r.random() < 0.03:
        return r.choice(INVALID)
    separators = r.choice([(",", ":"), (", ", ": ")])
    return json.dumps(value(r, depth), ensure_ascii=r.random() < 0.5, separators=separators)


def name_step(r, name):
    if re.fullmatch(r"[a-z0-9]+", name) and r.random() < 0.8:
        return f".{name}"
    return r.choice([f"[{json.dumps(name, ensure_ascii=False)}]", f"['{name}']", f".[ '{name}' ]"])


def condition(r, depth):
    def term():
        literal = r.choice(["1", "2", "-0.5", "1.0", '"a"', "'abc'", "true", "false", "null"])
        return r.choice(
            ["@", "@", "@.a", "@.b", "@[0]", "@.*", "@..a", "$.a", "$[0]", literal, literal]
        )

    kind = r.randrange(9 if depth else 6)
    if kind == 0:
        return term()
    if kind == 1:
        pattern = r.choice(['"^a"', '"(?i)ab[cd]$"', '"("', '"."', "@.a", r'"\\w"'])
        return f"{term()} =~ {pattern}"
    if kind < 6:
        return term() + r.choice(["==", " == ", "!=", "<", " <= ", ">", ">="]) + term()
    if kind == 6:
        return r.choice(["({})", "@[?({})]"]).format(condition(r, depth - 1))
    return condition(r, depth - 1) + r.choice([" && ", "||"]) + condition(r, depth - 1)


def wild_step(r):
    i, j = r.randint(-4, 4), r.randint(-4, 4)
    name = name_step(r, r.choice(NAMES))
    steps = [".*", "[*]", "..*", "..a", "..[0]", f"[{i}]", f"[{i},{j}]", f"[{i}:{j}]", f"[{i}:]"]
    steps += ["[::2]", f"[:{j}:3]", "['a','b']", name, name, f"..[?{condition(r, 1)}]"]
    return r.choice(steps + [f"[?({condition(r, 2)})]"] * 4)


def path(r, node, kinds=object):
    """Mostly leads to an existing value, preferably one of `kinds`."""
    for _ in range(6):
        steps, found = "", node
        while isinstance(found, (list, dict)) and found and r.random() < 0.7:
            key = r.choice(list(found)) if isinstance(found, dict) else r.randrange(len(found))
            step = (
                name_step(r, key)
                if isinstance(key, str)
                else f"[{key - r.choice([0, len(found)])}]"
            )
            steps += wild_step(r) if r.random() < 0.2 else step
            found = found[key]
        if isinstance(found, kinds):
            break
    if r.random() < 0.25:
        steps += wild_step(r)
    if r.random() < 0.04:
        at = r.randint(0, len(steps))
        steps = steps[:at] + r.choice(list(".[]'\" *?@,:-0(")) + steps[at + r.randrange(2) :]
    return r.choice(["$" + steps] * 3 + [steps or ".", steps.removeprefix(".") or "."])


def command(r, documents):
    key = r.choice("aaaaaabbbc")
    index = [r.choice([r.randint(-5, 5)] * 20 + [2**62, -(2**62), "x"]) for _ in range(2)]

    def at(kinds=object):
        return [key, path(r, documents.get(key), kinds)]

    def optional(*words):
        return list(words[: r.choice([len(words)] * 2 + [r.randint(0, len(words))])])

    def maybe(*choices):
        return list(r.choice(choices)) if r.random() < 0.2 else []

    numbers = ["1", "-2", "3", "0.5", "2.0", "0", "1e308", "9223372036854775807", "x", "null"]
    layout = ["INDENT", "\t", "NEWLINE", "\n", "SPACE", " "]
    formats = [["FORMAT", it] for it in ("EXPAND", "EXPAND1", "STRING", "STRINGS", "x")]
    options = [["NX"], ["XX"], ["nx"], ["NX", "XX"], ["FORMAT", "JSON"], ["FPHA", "x"], ["FPHA"]]
    new = [key, at(dict)[1] + name_step(r, r.choice(NAMES))]
    makers = [
        lambda: ["SET", *r.choice([at(), new]), text(r), *maybe(*options)],
        lambda: ["SET", *r.choice([at(), new]), text(r)],
        lambda: [
            "MSET",
            *at(),
            text(r),
            *r.choice([new, ["b", "$"], at()]),
            text(r),
            *maybe(["a"]),
        ],
        lambda: ["MERGE", *r.choice([at(), at(dict), new]), text(r, 3)],
        lambda: [r.choice(["DEL", "FORGET"]), *at()],
        lambda: ["CLEAR", *at(), *maybe([], [], ["x"])],
        lambda: [
            "GET",
            key,
            *maybe(layout, layout[:2], ["NOESCAPE"], *formats),
            *optional(at()[1]),
        ],
        lambda: ["GET", *at(), *maybe([at()[1]], layout[:3], *formats)],
        lambda: ["GET", key, "$" + wild_step(r) + r.choice(["", wild_step(r)])],
        lambda: ["MGET", "b", "c", *at()],
        lambda: [r.choice(["RESP", "TYPE"]), key, *optional(at()[1])],
        lambda: [
            r.choice(["NUMINCRBY", "NUMMULTBY", "NUMPOWBY"]),
            *at((int, float)),
            r.choice(numbers),
        ],
        lambda: ["TOGGLE", *at(bool)],
        lambda: ["STRAPPEND", key, *optional(at(str)[1]), r.choice(['"z"', '"\\t"', text(r, 0)])],
        lambda: ["STRLEN", key, *optional(at(str)[1])],
        lambda: ["ARRAPPEND", *at(list), text(r), *optional(text(r, 0))],
        lambda: ["ARRINSERT", *at(list), index[0], text(r), *optional(text(r, 0))],
        lambda: ["ARRPOP", key, *maybe(*formats), *optional(at(list)[1], index[0])],
        lambda: ["ARRTRIM", *at(list), *index],
        lambda: ["ARRINDEX", *at(list), text(r, r.choice([0, 0, 1])), *maybe(index, index[:1])],
        lambda: ["ARRLEN", key, *optional(at(list)[1])],
        lambda: [r.choice(["OBJKEYS", "OBJLEN"]), key, *optional(at(dict)[1])],
    ]
    name, *words = r.choice(makers)()
    return [f"JSON.{name}", *words]


def has_narrow_floats(node):
    """Whether Redis may round or misprint a float in an array that it stores as floats."""
    items = (
        list(node.values()) if isinstance(node, dict) else node if isinstance(node, list) else []
    )
    if isinstance(node, list) and all(isinstance(it, float) for it in items):
        return any(abs(it) > 100 or it * 4 % 1 for it in items)
    return any(map(has_narrow_floats, items))


def is_known_difference(words, raw, before, after):
    is_partial = raw.startswith(b"-") and before != after
    has_several_paths = (
        words[0] == b"JSON.GET" and re.match(rb'\$\d+\r\n\{"', raw) and len(words) > 3
    )
    has_unordered_map = re.search(rb"\r\n%([2-9]|\d\d)", raw)
    if has_several_paths and len(members := list(json.loads(raw.split(b"\r\n")[1]))) == 2:
        has_unordered_map = [it.encode() for it in members] == [words[3], words[2]]
    is_rounded = any(map(has_narrow_floats, after.values()))
    is_rounded |= words[0].startswith(b"JSON.NUM") and any(
        int(it) >> 63 for it in re.findall(rb"(?<![-.\d])\d{19,}", raw)
    )
    return is_partial or has_unordered_map or is_rounded or raw.startswith(b"-ERR bad object type")


def episode(session):
    r = session.random

    def documents():
        texts = {key: session.ask("JSON.GET", key) for key in "ab"}
        return {key: json.loads(it) for key, it in texts.items() if it}

    document = {}
    while len(json.dumps(document)) < 40 or has_narrow_floats(document):
        document = value(r, 3)
    session.call("JSON.SET", "a", "$", json.dumps(document, separators=(",", ":")))
    if r.random() < 0.1:
        floats = [round(r.uniform(-9, 9) * 10 ** r.randint(-3, 4), 5) for _ in range(4)]
        numbers = json.dumps(
            {"f": floats, "i": [r.randint(-(9**i), 9**i) for i in (1, r.randrange(19))]}
        )
        session.call(
            "JSON.SET", "b", "$", numbers, "FPHA", r.choice(["BF16", "FP16", "FP32", "FP64"])
        )
        session.call("JSON.GET", "b", "$.f")
        session.reload("b")
        session.call("JSON.GET", "b", "$.f")
        session.call("DEL", "b")
    if r.random() < 0.2:
        session.call("SET", "c", "a string")
    before = documents()
    for _ in range(25):
        words, raw, _ = session.exchange(command(r, before))
        after = documents()
        if is_known_difference(words, raw, before, after):
            return
        session.record(words, raw)
        before = after
    if r.random() < 0.3:
        session.reload("a")
    session.call("JSON.GET", "a")
    session.call("JSON.GET", "b")
