"""Random indexes, documents and queries, without the known differences (see docs/differences.md).

Documents are written once, because Redis's scores count replaced ones until its garbage collection.
"""

import json
import re
import struct

WORDS = ("Red", "red", "blue", "green", "run", "runs", "running", "runner", "shoe", "shoes")
WORDS += ("fast", "faster", "café", "x_y", "42", "studies", "study", "CAFÉ")
STOP_WORDS = ("the", "a")
SEPARATORS = (" ", " ", " ", ", ", "-", ". ", "\\-")
TAGS = ("red", "Red", "blue", "dark blue", "a-b", "7", "the", "É", " pad ")
NUMBERS = (-3, 0, 1, 2, 2.5, 7, 10, 1000, 0.001, 1700000000)
PLACES = ("13.4,52.5", "13.5,52.4", "2.35,48.85", "-0.12,51.5")
PREFIXES = ("ru*", "sho*", "fas*")
PATTERNS = ("*er", "*un*", "%shoo%", "%%gren%%", "w'r?n*'", "w'*e'")
SCORERS = ("BM25STD", "BM25STD.NORM", "BM25STD.TANH")
OLDER_SCORERS = ("TFIDF", "TFIDF.DOCNORM", "BM25", "DISMAX", "DOCSCORE")
# Queries whose scores differ: with a pattern, a weight, ismissing, or an operator inside `~`.
UNSCORED = re.compile(r"\w\*|\*\w|%|w'|weight|ismissing|~.*[-~!]|-.*~")
# In dialect 1, Redis takes a word after a tag and `|` for a tag, and a stop word for an operand.
MISPARSED = re.compile(r"w'|\} ?\| ?[^ @(~]|(?<![\w\\{|])(a|the)\b(?!\\)|[|](a|the)\b(?!\\)")
REDUCERS = ("COUNT 0", "SUM 1 @n", "AVG 1 @n", "MIN 1 @n", "MAX 1 @n", "STDDEV 1 @k", "SUM 1 @u")
REDUCERS += ("COUNT_DISTINCT 1 @n", "QUANTILE 2 @k 0.5", "FIRST_VALUE 4 @n BY @k DESC")
DATES = ("minute", "hour", "day", "month", "year", "dayofweek", "dayofyear", "monthofyear")
# Commands that both servers reject, so that a transcript has errors to compare.
MISTAKES = (
    "FT.SEARCH none *",
    "FT.SEARCH i (red DIALECT 2",
    "FT.SEARCH i @none:red DIALECT 2",
    "FT.SEARCH i @t:{red} DIALECT 2",
    "FT.SEARCH i * BOGUS",
    "FT.SEARCH i * SORTBY none",
    "FT.AGGREGATE i * GROUPBY 1 @none",
    "FT.AGGREGATE i * APPLY bogus(1) AS x",
)


class Episode:
    def __init__(self, session):
        self.session, self.random, self.pick = session, session.random, session.random.choice
        self.is_json = self.chance(0.4)
        self.has_arrays = self.is_json and self.chance(0.5)
        # Redis's patterns also match the stems in its index.
        self.has_stems = self.chance(0.7)
        self.metric = self.pick(("L2", "IP", "COSINE"))

    def chance(self, probability):
        return self.random.random() < probability

    def some(self, probability, *options):
        """Returns the words of each option that is drawn."""
        return [word for it in options if self.chance(probability) for word in it.split(" ")]

    def several(self, make, low, high):
        return [make() for _ in range(self.random.randint(low, high))]

    def vector(self):
        return [self.random.randrange(-7001, 7000, 10) / 1000 for _ in range(2)]

    def blob(self):
        return struct.pack("<2f", *self.vector())

    def call_if_accepted(self, *words):
        """Redis rejects some queries that Ringfort answers."""
        if self.session.ask(*words) is not None:
            self.session.call(*words)

    def create(self):
        text = ["TEXT", *([] if self.has_stems else ["NOSTEM"]), *self.some(0.2, "WITHSUFFIXTRIE")]
        vector = f"{self.pick(('FLAT', 'HNSW'))} 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC {self.metric}"
        fields = {
            "t": [*text, *self.some(0.25, "WEIGHT 3"), "INDEXMISSING", *self.some(0.3, "SORTABLE")],
            "u": [*text, *self.some(0.3, "NOSTEM", "INDEXEMPTY", "SORTABLE")],
            "g": ["TAG", *self.some(0.3, "SEPARATOR ,", "CASESENSITIVE", "INDEXEMPTY", "SORTABLE")],
            "n": ["NUMERIC", "INDEXMISSING", *self.some(0.4, "SORTABLE")],
            "k": ["NUMERIC", *self.some(0.4, "SORTABLE")],
            "p": ["GEO"],
            "v": ["VECTOR", *vector.split()],
        }
        command = ["FT.CREATE", "i", "ON", "JSON" if self.is_json else "HASH", "PREFIX", 1, "d"]
        command += [*self.some(0.08, "STOPWORDS 0", "FILTER @k!=3", "SCORE 0.5"), "SCHEMA"]
        for name, options in fields.items():
            command += [f"$.{name}", "AS", name, *options] if self.is_json else [name, *options]
        self.session.call(*command)

    def text(self):
        words = self.several(lambda: self.pick(WORDS + STOP_WORDS), 0, 6)
        return "".join(word + self.pick(SEPARATORS) for word in words)

    def write(self, number):
        tags = self.several(lambda: self.pick(TAGS), int(self.has_arrays), 3)
        fields = {
            "t": self.several(self.text, 1, 2) if self.has_arrays else self.text(),
            "u": self.text(),
            "g": tags if self.has_arrays else ",".join(tags),
            "n": self.pick(NUMBERS),
            "p": self.pick(PLACES),
            "v": self.vector() if self.is_json else self.blob(),
        }
        fields = {"k": number} | {name: it for name, it in fields.items() if self.chance(0.85)}
        if self.is_json:
            command = "JSON.SET", f"d{number}", "$", json.dumps(fields, separators=(",", ":"))
        else:
            command = "HSET", f"d{number}", *(word for pair in fields.items() for word in pair)
        self.session.call(*command)

    def text_query(self, depth):
        roll = self.random.randrange(12 if depth else 7)
        if roll < 5:
            return self.pick(WORDS + STOP_WORDS)
        if roll == 5:
            return self.pick(PREFIXES if self.has_stems else PREFIXES + PATTERNS)
        if roll == 6:
            return '"' + " ".join(self.random.sample(WORDS[1:-1], self.pick((1, 2)))) + '"'
        if roll == 7:
            words = " ".join(self.random.sample(WORDS[1:4] + WORDS[10:15], 2))
            return f"({words})=>{{{self.pick(('$slop:1', '$slop:2; $inorder:true'))}}}"
        return self.combination(lambda: self.text_query(depth - 1))

    def combination(self, part):
        roll = self.random.randrange(10)
        if roll < 6:
            text = self.pick((" ", "|", " | ")).join(self.several(part, 2, 3))
            return f"({text})" if self.chance(0.6) else text
        return self.pick("--~") + part() if roll < 9 else f"({part()})=>{{$weight:2}}"

    def query(self, depth=2):
        pick, roll = self.pick, self.random.randrange(16 if depth else 10)
        if roll < 3:
            return self.text_query(depth)
        if roll < 5:
            return f"@{pick(('t', 'u', 't|u'))}:{self.text_query(depth)}"
        if roll < 7:
            tags = (
                pick(("red", "Red")),
                pick(("blue", "bl*")),
                "dark blue",
                "a\\-b",
                "7",
                "é",
                "pad",
            )
            return "@g:{" + "|".join(self.random.sample(tags, pick((1, 2)))) + "}"
        if roll == 7:
            low, high = sorted(self.random.sample(NUMBERS, 2))
            return f"@n:[{pick((low, f'({low}', '-inf'))} {pick((high, f'({high}', 'inf'))}]"
        if roll == 8:
            return f"@p:[13.3 52.5 {pick(('10 km', '30000 m', '560 mi', '1000 km'))}]"
        if roll == 9:
            comparison = f"@n{pick(('==', '!=', '>', '<='))}{pick(NUMBERS)}"
            return pick((comparison, comparison, "ismissing(@t)", "ismissing(@n)"))
        return self.combination(lambda: self.query(depth - 1))

    def scored_query(self, depth):
        while UNSCORED.search(query := self.query(depth)):
            pass
        return query

    def search(self):
        pick, roll = self.pick, self.random.randrange(20)
        query, dialect = self.scored_query(2), pick((1, 1, 2, 2, 3))
        if roll < 3:
            query, dialect = f"({self.query()})=>[KNN {pick((1, 3))} @v $q AS s]", 2
            if roll == 0:
                query = f"@v:[VECTOR_RANGE {pick((0.5, 30))} $q]=>{{$yield_distance_as:s}}"
            options = ["PARAMS", 2, "q", self.blob(), "SORTBY", "s", "RETURN", 1, "s"]
        elif roll < 8:
            query, options = self.query(), ["SORTBY", pick("kn"), *self.some(0.5, "DESC")]
            options += pick(
                (["NOCONTENT"], ["RETURN", 4, "g", "n", "AS", "x"], ["RETURN", 2, "u", "__key"])
            )
            options += self.some(0.1, "INKEYS 3 d1 d2 d4")
        elif roll < 10:
            options = ["SORTBY", pick("ugt"), *self.some(0.5, "DESC", "WITHSORTKEYS"), "NOCONTENT"]
        elif roll < 15:
            options = ["WITHSCORES", "NOCONTENT", *self.some(0.3, f"SCORER {pick(SCORERS)}")]
        elif roll < 17:
            query = pick((pick(WORDS), "@n:[0 7]", "@g:{red}", "*", "red blue"))
            options = ["WITHSCORES", "NOCONTENT", "VERBATIM", "SCORER", pick(OLDER_SCORERS)]
        elif roll < 18:
            query = " ".join(self.random.sample(WORDS[1:4] + WORDS[10:15], 2))
            options = ["NOCONTENT", *self.some(0.6, "SLOP 1", "INORDER")]
        else:
            options = [] if self.is_json else self.some(0.7, "RETURN 2 t u HIGHLIGHT")
        options += self.some(0.05, "VERBATIM", "INFIELDS 1 t", "LIMIT 1 2")
        if dialect > 1 or not MISPARSED.search(query):
            self.call_if_accepted("FT.SEARCH", "i", query, *options, "DIALECT", dialect)

    def number_expression(self, depth):
        """Redis prints and compares NaN differently, so it is never a result."""
        pick, roll = self.pick, self.random.randrange(10 if depth else 3)
        if roll < 3:
            return pick(("@k", "@n", "@n", str(pick(NUMBERS))))
        left, right = self.number_expression(depth - 1), self.number_expression(depth - 1)
        text = self.text_expression(depth - 1)
        if roll < 6:
            operator = pick(("+", "-", "*", "<", ">=", "==", "!=", "&&", "||"))
            return pick(("({} {} {})", "{} {} {}")).format(left, operator, right)
        if roll < 8:
            forms = "{} / 4", "{} % 3", "{} ^ 2", "abs({})", "ceil({})", "floor({})", "!({})"
            forms += "sqrt(abs({}))", "log(1 + abs({}))", "log2(1 + abs({}))", "to_number({})"
            return pick(forms).format(left)
        forms = f"strlen({text})", f"contains({text},'e')", f"startswith({text},'r')", f"{text}<'g'"
        forms += f"{pick(DATES)}(abs(@n))", f"case({left},{right},5)", "geodistance(@p,13,52)"
        return pick((*forms, "exists(@g)"))

    def text_expression(self, depth):
        if not depth or self.chance(0.3):
            return self.pick(("@u", "@u", "'Red fox'", "''"))
        text, number = self.text_expression(depth - 1), self.number_expression(depth - 1)
        forms = f"upper({text})", f"lower({text})", f"format('%s:%s',{text},{number})"
        forms += f"substr({text},{self.pick((0, 1))},{self.pick((2, 9))})", f"to_str({number})"
        return self.pick((*forms, "timefmt(abs(@n))"))

    def aggregate(self):
        pick, roll = self.pick, self.random.randrange(10)
        query = pick(("*", self.scored_query(1)))
        if roll < 5:
            steps = ["LOAD", 5, "@k", "@n", "@u", "@g", "@p"]
            steps += ["FILTER", "exists(@n) && exists(@u) && exists(@p)"]
            value = pick((self.number_expression, self.text_expression))(2)
            applied = ["APPLY", "split(@u,' ')" if self.chance(0.1) else value, "AS", "x"]
            steps += ["FILTER", value] if self.chance(0.25) else applied
            steps += ["SORTBY", 2, "@k", pick(("ASC", "DESC")), *self.some(0.2, "MAX 3")]
        elif roll < 9:
            steps = ["GROUPBY", *pick(([1, "@g"], [1, "@n"], [1, "@u"], [2, "@g", "@n"], [0]))]
            for name, reducer in zip("xy", self.random.sample(REDUCERS, 2)):
                steps += ["REDUCE", *reducer.split(), *self.some(0.8, f"AS {name}")]
            # Redis's order of groups is that of a hash table.
            order = [3, steps[2], pick(("ASC", "DESC"))] if steps[1] else [1]
            steps += ["REDUCE", "MIN", 1, "@k", "AS", "first", "SORTBY", *order, "@first"]
        else:
            steps = self.some(0.4, "ADDSCORES", "LOAD 1 @__key")
            steps += ["SORTBY", 3, pick(("@n", "@u", "@g")), pick(("ASC", "DESC")), "@k"]
        steps += [*self.some(0.1, "LIMIT 1 3"), "DIALECT", 2]
        self.call_if_accepted("FT.AGGREGATE", "i", query, *steps)

    def hybrid(self):
        command = ["SEARCH", self.scored_query(1), *self.some(0.3, "YIELD_SCORE_AS text")]
        clauses = "", "KNN 2 K 3", "KNN 2 K 3 FILTER @k>1", "RANGE 2 RADIUS 30"
        command += ["VSIM", "@v", "$q", *self.pick(clauses).split()]
        command += self.some(0.3, "YIELD_SCORE_AS vector")
        fusions = "RRF 4 CONSTANT 10 WINDOW 3", "LINEAR 4 ALPHA 0.4 BETA 0.6"
        command += self.some(0.7, f"COMBINE {self.pick(fusions)}")
        command += self.some(0.3, "LOAD 3 @k @__key @__score", "LIMIT 1 3")
        if self.metric != "IP" and "~@g" not in command[1]:
            self.call_if_accepted("FT.HYBRID", "i", *command, "PARAMS", 2, "q", self.blob())


def episode(session):
    it = Episode(session)
    session.ask("FLUSHALL")
    it.create()
    for number in range(it.random.randint(4, 9)):
        it.write(number)
    for _ in range(40):
        it.pick((it.search,) * 6 + (it.aggregate,) * 3 + (it.hybrid,))()
    session.call(*it.pick(MISTAKES).split())
