"""Random cuckoo filter commands."""

INVALID = ("x", "", "-1", "0", "1.5", "3", "4294967296", "65536")


def episode(session):
    random, call = session.random, session.call
    pick = random.choice
    universe = pick((3, 20, 200))

    def item():
        return f"item{random.randrange(universe)}"

    def items():
        return [item() for _ in range(pick((1, 2, 5, 12)))]

    def maybe_invalid(*valid):
        return pick(INVALID) if random.random() < 0.06 else pick(valid)

    def capacity():
        return maybe_invalid(4, 8, 10, 16, 50, 100)

    def options(*choices):
        chosen = random.sample(choices, random.randint(0, len(choices)))
        return [word for it in chosen for word in it]

    def reserve(key):
        size = ("BUCKETSIZE", maybe_invalid(1, 2, 3, 4))
        iterations = ("MAXITERATIONS", maybe_invalid(1, 3, 50))
        # Repeated items would make a filter with a higher expansion grow without end.
        expansion = ("expansion", pick((0, 1, -1, "x", *[2, 3] * (universe > 100))))
        call("CF.RESERVE", key, capacity(), *options(size, iterations, expansion))

    def transfer(source, target):
        iterator, chunks = 0, []
        while (reply := call("CF.SCANDUMP", source, iterator)) and (iterator := reply[0]):
            chunks.append(reply)
        call("DEL", target)
        for iterator, data in chunks:
            call("CF.LOADCHUNK", target, iterator, data)

    reserve("a")
    reserve("b")
    for _ in range(random.randint(10, 80)):
        key, roll = pick("aaaabbc"), random.randrange(100)
        if roll < 4:
            reserve(key)
        elif roll < 28:
            chosen = options(("CAPACITY", capacity()), ["NOCREATE"])
            call(pick(("CF.INSERT", "CF.INSERTNX")), key, *chosen, "ITEMS", *items())
        elif roll < 40:
            call(pick(("CF.ADD", "CF.ADDNX")), key, item())
        elif roll < 60:
            call("CF.DEL", key, item())
        elif roll < 70:
            call(pick(("CF.EXISTS", "CF.COUNT")), key, item())
        elif roll < 76:
            call("CF.MEXISTS", key, *items())
        elif roll < 86:
            call(pick(("CF.INFO", "CF.DEBUG", "CF.COMPACT")), key)
        elif roll < 91:
            session.reload(key)
        elif roll < 92:
            transfer(key, pick("bc"))
        elif roll < 93:
            call("SET", "c", "text")
        elif roll < 95:
            call("CF.LOADCHUNK", key, pick((-1, 0, 1, 2, 5, 10**9, "x")), pick(("", "abcd")))
        elif roll < 96:
            call("CF.SCANDUMP", key, pick((-1, 10**9, "x")))
        else:
            name = pick(
                [
                    "RESERVE",
                    "INSERT",
                    "INSERTNX",
                    "ADD",
                    "ADDNX",
                    "EXISTS",
                    "COUNT",
                    "DEL",
                    "INFO",
                    "COMPACT",
                ]
            )
            words = (*INVALID, "ITEMS", "CAPACITY", "NOCREATE")
            call(f"CF.{name}", key, *random.choices(words, k=random.randint(0, 3)))
