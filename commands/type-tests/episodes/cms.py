"""Random count-min sketch commands."""

INVALID = ("x", "", "-1", "0", "1.5", "1", "9223372036854775807")


def episode(session):
    random, call = session.random, session.call
    pick = random.choice
    dimensions = (pick((1, 3, 10, 20, 20, 2500)), random.randint(1, 4))
    increments = pick(((0, 1, 2, 50), (1, 7, 1000), (1, 2**31, 2**32 - 1, 2**32, 2**62)))

    def item():
        return "n" * pick((0, 1, 2, 9)) + str(random.randrange(12))

    def maybe_invalid(*valid):
        return pick(INVALID) if random.random() < 0.03 else pick(valid)

    for key in "ab":
        call("CMS.INITBYDIM", key, *dimensions)
    for _ in range(random.randint(10, 50)):
        key, roll, count = pick("aaabbc"), random.randrange(100), random.randint(1, 3)
        if roll < 4:
            call("CMS.INITBYDIM", key, *pick((dimensions, (5, 2), (0, 1), (1, "x"), (2**62, 4))))
        elif roll < 10:
            error = pick((0.5, 0.1, 0.03, 0, 1, "x"))
            probability = pick((0.5, 0.25, 0.125, 0.01, 2**-10, 0.99999999, 1, random.random()))
            call("DEL", "c")
            call("CMS.INITBYPROB", "c", error, probability)
            call("CMS.INFO", "c")
        elif roll < 45:
            pairs = [(item(), maybe_invalid(*increments)) for _ in range(count)]
            call("CMS.INCRBY", key, *[word for pair in pairs for word in pair])
        elif roll < 65:
            call("CMS.QUERY", key, *[item() for _ in range(count)])
        elif roll < 80:
            weights = ["WEIGHTS", *[maybe_invalid(1, 1, 2, 0, -1) for _ in range(count)]]
            sources = random.choices("aaabbbc", k=count)
            call("CMS.MERGE", key, maybe_invalid(count), *sources, *pick(([], weights)))
        elif roll < 88:
            call("CMS.INFO", key)
        elif roll < 94:
            session.reload(key)
        elif roll < 95:
            call("SET", "c", "text")
        else:
            name = pick(["INCRBY", "QUERY", "MERGE", "INFO"])
            words = (*INVALID, "a", "WEIGHTS")
            call(f"CMS.{name}", key, *random.choices(words, k=random.randint(0, 4)))
