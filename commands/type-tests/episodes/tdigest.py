"""Random t-digest commands.

A read follows each write, because Redis merges its buffer only then. No digest has just one
observation, for which Redis has no estimates. Values repeat only in digests that never join them,
because Redis orders equal means arbitrarily.
"""

from decimal import Decimal

INVALID = ("x", "", "nan", "inf", "-inf", "-1", "1.5")


def is_shortest(reply):
    """Redis prints a few doubles with more digits than they need."""
    if isinstance(reply, list):
        return all(map(is_shortest, reply))
    if not isinstance(reply, bytes) or reply == b"nan":
        return True
    return Decimal(reply.decode()) == Decimal(repr(float(reply)))


def episode(session):
    random, call = session.random, session.call
    pick = random.choice
    repeats = random.random() < 0.3
    compressions = (20000, 50000) if repeats else (1, 3, 10, 20, 100)
    seen = [0]

    def value():
        seen.append(random.randint(-5, 9) if repeats else round(random.gauss(50, 100), 9))
        return seen[-1]

    def maybe_invalid(valid):
        return pick(INVALID) if random.random() < 0.04 else valid

    def several(generate):
        return [maybe_invalid(generate()) for _ in range(random.randint(1, 4))]

    def fraction():
        return pick((0, 1, 0.5, 0.01, 0.99, round(random.random(), 3), round(random.random(), 2)))

    def compression():
        return ["COMPRESSION", maybe_invalid(pick(compressions))]

    def estimate(name, key, *words):
        if is_shortest(session.ask(f"TDIGEST.{name}", key, *words)):
            call(f"TDIGEST.{name}", key, *words)

    def create(key):
        call("TDIGEST.CREATE", key, *pick([compression()] * 3 + [[]] * (not repeats)))

    create("a")
    create("b")
    merges = 0
    for _ in range(random.randint(10, 50)):
        key, roll = pick("aaabbc"), random.randrange(100)
        if roll < 4:
            create(key)
        elif roll < 26:
            values = [value() for _ in range(pick((2, 2, 3, 8) if repeats else (2, 3, 8, 30)))]
            call("TDIGEST.ADD", key, *values, *pick([[]] * 20 + [["x"], ["inf"], ["nan"]]))
            call("TDIGEST.CDF", key, "inf")
        elif roll < 36 and merges < 3:
            merges += 1
            sources = random.choices("aaabbbc", k=random.randint(1, 2))
            options = pick(([], compression())) + pick(([], [], ["OVERRIDE"]))
            if not repeats:
                sources = [
                    it for it in dict.fromkeys(sources) if it != key or "OVERRIDE" in options
                ]
            call("EXPIRE", key, 1000)
            call("TDIGEST.MERGE", key, maybe_invalid(len(sources)), *sources, *options)
            call("PERSIST", key)
            for source in sources:
                if not repeats and source != key:
                    call("TDIGEST.RESET", source)
            call("TDIGEST.CDF", key, "inf")
        elif roll < 46:
            estimate("QUANTILE", key, *several(fraction))
        elif roll < 62:
            name = pick(("CDF", "RANK", "REVRANK"))
            estimate(name, key, *several(lambda: pick(seen) + pick((0, 0, 0.5, -7))))
        elif roll < 72:
            name = pick(("BYRANK", "BYREVRANK"))
            estimate(name, key, *several(lambda: random.randrange(pick((4, 60)))))
        elif roll < 80:
            low, high = map(maybe_invalid, sorted((fraction(), fraction())))
            estimate("TRIMMED_MEAN", key, low, high)
        elif roll < 85:
            estimate(pick(("MIN", "MAX")), key)
        elif roll < 90:
            call(pick(["TDIGEST.INFO"] * 4 + ["TDIGEST.RESET"]), key)
        elif roll < 94:
            session.reload(key)
        elif roll < 95:
            call("SET", "c", "text")
        else:
            name = pick(["CREATE", "ADD", "MERGE", "INFO", "CDF", "RESET", "TRIMMED_MEAN"])
            words = ("x", "COMPRESSION", "OVERRIDE", "inf")
            call(f"TDIGEST.{name}", key, *random.choices(words, k=random.randint(0, 3)))
            call(
                "TDIGEST.MERGE", key, *pick(((0, "a"), (3, "a"), (1, "a", "x"), (1, "a", words[1])))
            )
