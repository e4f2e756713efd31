"""Uses RedisVL's index, filters and semantic cache. The argument is the node's port."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "suites" / "redisvl"))

from redisvl.extensions.cache.llm import SemanticCache
from redisvl.index import SearchIndex
from redisvl.query import CountQuery, TextQuery, VectorQuery
from redisvl.query.filter import Num, Tag
from redisvl.utils.vectorize import CustomVectorizer

url = f"redis://127.0.0.1:{sys.argv[1]}"
vector = {"algorithm": "hnsw", "dims": 2, "distance_metric": "cosine", "datatype": "float32"}
fields = [
    {"name": "job", "type": "text"},
    {"name": "city", "type": "tag"},
    {"name": "age", "type": "numeric"},
    {"name": "embedding", "type": "vector", "attrs": vector},
]
schema = {"index": {"name": "users", "prefix": "user", "storage_type": "json"}, "fields": fields}
index = SearchIndex.from_dict(schema, redis_url=url)
index.create()
users = [
    {"id": "ann", "job": "teaches physics", "city": "New York", "age": 30, "embedding": [1, 0]},
    {"id": "bob", "job": "teaching music", "city": "Oslo", "age": 50, "embedding": [1, 1]},
    {"id": "eve", "job": "builds bridges", "city": "New York", "age": 40, "embedding": [0, 1]},
]
index.load(users, id_field="id")

wanted = (Tag("city") == "New York") & (Num("age") > 20)
found = index.query(VectorQuery([0.1, 1.0], "embedding", filter_expression=wanted))
assert [it["id"] for it in found] == ["user:eve", "user:ann"], found
found = index.query(TextQuery("teach", "job", stopwords=None))
assert {it["id"] for it in found} == {"user:ann", "user:bob"}, found
assert SearchIndex.from_existing("users", redis_url=url).query(CountQuery(Num("age") < 45)) == 2
index.delete(drop=True)
assert index.client.dbsize() == 0

vowels = CustomVectorizer(lambda text, **_: [1.0 + text.count(vowel) for vowel in "aeiou"])
cache = SemanticCache("answers", redis_url=url, vectorizer=vowels, distance_threshold=0.01)
cache.store("what is a banana", "a fruit")
assert [it["response"] for it in cache.check("a banana is what")] == ["a fruit"]
assert cache.check("who owns our old house") == []
print("all held")
