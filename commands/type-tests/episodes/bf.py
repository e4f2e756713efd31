"""Random Bloom filter commands."""

INVALID = ("x", "", "-1", "0", "1.5", "1", "4294967296", "32769", "nan")


def episode(session):
    random, call = session.random, session.call
    pick = random.choice
    universe = pick((10, 100, 3000))

    def item():
        return "n" * pick((0, 0, 3, 7, 20)) + str(random.randrange(universe))

    def items():
        return [item() for _ in range(pick((1, 2, 5, 12)))]

    def maybe_invalid(*valid):
        return pick(INVALID) if random.random() < 0.06 else pick(valid)

    def rate():
        return maybe_invalid(0.01, 0.1, 0.25, 0.9, 1e-5, round(random.uniform(0.001, 0.3), 4))

    def capacity():
        return maybe_invalid(1, 2, 5, 30, 100, random.randint(1, 300))

    def options(*choices):
        return [word for it in random.sample(choices, random.randint(0, 2)) for word in it]

    def transfer(source, target):
        iterator, chunks = 0, []
        while (reply := call("BF.SCANDUMP", source, iterator)) and (iterator := reply[0]):
            chunks.append(reply)
        call("DEL", target)
        for iterator, data in chunks:
            call("BF.LOADCHUNK", target, iterator, data)

    for _ in range(random.randint(10, 60)):
        key, roll = pick("aaabbc"), random.randrange(100)
        expansion = ("EXPANSION", maybe_invalid(0, 1, 2, 3))
        if roll < 14:
            call("BF.RESERVE", key, rate(), capacity(), *options(expansion, ["NONSCALING"]))
        elif roll < 24:
            choices = [("CAPACITY", capacity()), ("ERROR", rate()), expansion]
            choices += [["NOCREATE"], ["nonscaling"]]
            call("BF.INSERT", key, *options(*choices), "ITEMS", *items())
        elif roll < 36:
            call("BF.ADD", key, item())
        elif roll < 52:
            call("BF.MADD", key, *items())
        elif roll < 60:
            call("BF.EXISTS", key, item())
        elif roll < 70:
            call("BF.MEXISTS", key, *items())
        elif roll < 76:
            call(
                "BF.INFO",
                key,
                *options(*[[it] for it in ["capacity", "SIZE", "filters", "items", "x"]]),
            )
        elif roll < 84:
            call(*pick((["BF.CARD", key], ["BF.DEBUG", key], ["BF.INFO", key, "EXPANSION"])))
        elif roll < 88:
            session.reload(key)
        elif roll < 90:
            transfer(key, pick("bc"))
        elif roll < 91:
            call("SET", "c", "text")
        elif roll < 94:
            call("BF.LOADCHUNK", key, pick((-1, 0, 1, 2, 5, 9, 145, 9999, "x")), pick(("", "abcd")))
        else:
            name = pick(
                [
                    "RESERVE",
                    "INSERT",
                    "ADD",
                    "MADD",
                    "EXISTS",
                    "MEXISTS",
                    "CARD",
                    "INFO",
                    "SCANDUMP",
                    "DEBUG",
                ]
            )
            words = (*INVALID, "0.1", "ITEMS", "EXPANSION", "CAPACITY", "ERROR", "NOCREATE")
            call(f"BF.{name}", key, *random.choices(words, k=random.randint(0, 4)))
