"""Random Top-K commands.

Redis's decay is random, so buckets here decay always or never.
"""

INVALID = ("x", "", "-1", "0", "1.5", "4294967296")


def episode(session):
    random, call = session.random, session.call
    pick = random.choice
    universe = pick((4, 12, 40))

    def item():
        return "n" * pick((0, 0, 5)) + str(random.randrange(universe))

    def maybe_invalid(*valid):
        return pick(INVALID) if random.random() < 0.04 else pick(valid)

    def reserve(key):
        sizes = maybe_invalid(1, 2, 3, 7, 10), maybe_invalid(1, 4, 8, 20), maybe_invalid(1, 2, 3)
        call("TOPK.RESERVE", key, *sizes, maybe_invalid(1, 1e-30))

    call("TOPK.RESERVE", "c", 3)
    call("TOPK.ADD", "c", "only", "only")
    call("TOPK.INFO", "c")
    call("DEL", "c")
    reserve("a")
    reserve("b")
    for _ in range(random.randint(10, 60)):
        key, roll = pick("aaaabbc"), random.randrange(100)
        items = [item() for _ in range(pick((1, 2, 6)))]
        if roll < 4:
            reserve(key)
        elif roll < 30:
            call("TOPK.ADD", key, *items)
        elif roll < 48:
            words = [word for it in items for word in (it, pick((0, 1, 2, 5, 300)))]
            # Redis never finishes its reply if an earlier increment is invalid.
            call("TOPK.INCRBY", key, *words[:-1], pick((1, 3, 3, 3, 3, -1, 100001, "x")))
        elif roll < 68:
            call(pick(("TOPK.QUERY", "TOPK.COUNT")), key, *items)
        elif roll < 85:
            call("TOPK.LIST", key, *pick(([], ["WITHCOUNT"], ["withcount"], ["with"], ["x"])))
        elif roll < 88:
            call("TOPK.INFO", key)
        elif roll < 94:
            session.reload(key)
        elif roll < 95:
            call("SET", "c", "text")
        else:
            name = pick(["RESERVE", "INCRBY", "QUERY", "COUNT", "LIST", "INFO"])
            call(f"TOPK.{name}", key, *random.choices(("x", "-1", "0"), k=random.randint(0, 3)))
