"""Random time series commands on single keys.

`a` is a source, `b` its destination, and `c` has no rule. The commands avoid what differs between
RedisTimeSeries 1.12 and 8.10, and the values are exact, so that their order in a sum is irrelevant.
"""

EXACT = ("avg", "sum", "min", "max", "range", "count")
# In TS.REVRANGE, 1.12 swaps the first two.
ORDERED = ("first", "last", "twa")
POLICIES = ("first", "last", "min", "max", "sum")
INVALID = ("x", "", "-1", "1.5")


def episode(session):
    random, call = session.random, session.call
    pick = random.choice
    clock = 100

    def maybe(chance, *words):
        return words if random.random() < chance else ()

    def value():
        return pick((random.randrange(10), random.randrange(-400, 400) / 4))

    def times():
        first, last = sorted(random.randrange(clock + 10) for _ in range(2))
        return pick(("-", first, first)), pick(("+", last, last))

    def query(aggregators):
        aggregator = pick(aggregators)
        # With a filter, Redis's time-weighted average can lie outside the range of all values.
        filter_chance = 0 if aggregator == "twa" else 0.2
        aggregation = (
            *maybe(0.3, "ALIGN", pick(("start", "end", 7))),
            *("AGGREGATION", aggregator, pick((7, 25, 60))),
            *maybe(0.2, "BUCKETTIMESTAMP", pick("-+~")),
        )
        return (
            *times(),
            *maybe(filter_chance, "FILTER_BY_TS", *random.sample(range(90, clock + 10), 9)),
            *maybe(filter_chance, "FILTER_BY_VALUE", -20, random.randrange(50)),
            *("COUNT", pick((1, 4, 9))),
            *maybe(0.8, *aggregation),
        )

    for key in "abc":
        encoding = pick(("COMPRESSED", "UNCOMPRESSED"))
        call("TS.CREATE", key, "ENCODING", encoding, "DUPLICATE_POLICY", pick(POLICIES))
    call("TS.CREATERULE", "a", "b", "AGGREGATION", pick(EXACT), 10, *maybe(0.5, 3))
    call("TS.ADD", "a", clock, 1)
    for _ in range(random.randint(30, 90)):
        key, roll = pick("aac"), random.randrange(100)
        clock += random.randrange(1, 6)
        if roll < 30:
            time = clock if roll < 22 else random.randrange(100, clock)
            call("TS.ADD", key, time, value(), *maybe(0.2, "ON_DUPLICATE", pick(POLICIES)))
        elif roll < 40:
            call("TS.MADD", "a", clock, value(), "c", clock, value(), "c", clock, value())
        elif roll < 46:
            call(pick(("TS.INCRBY", "TS.DECRBY")), key, value(), "TIMESTAMP", clock)
        elif roll < 49:
            call("TS.DEL", "c", *times())
        elif roll < 58:
            call("TS.GET", pick("abc"), *maybe(0.5, "LATEST"))
        elif roll < 75:
            call("TS.RANGE", key, *query(EXACT + ORDERED))
        elif roll < 83:
            call("TS.REVRANGE", key, *query(EXACT))
        elif roll < 92:
            call("TS.RANGE", "b", *times(), *maybe(0.5, "LATEST"))
        elif roll < 95:
            session.reload("c")
        else:
            wrong = pick(INVALID)
            call(*pick((("TS.ADD", key, wrong, 1), ("TS.RANGE", key, wrong, "+"))))
