"""The cache of redis-py while other clients write: run with the port of a node, or with those of a proxy and its
node; prints "all held" if all held."""

import pathlib
import sys
from concurrent.futures import ThreadPoolExecutor

# Debian's redis-py has no cache yet.
sys.path.insert(0, str(pathlib.Path(__file__).parents[1] / "suites" / "redis-py"))

import redis
from redis.cache import CacheConfig

address = {"host": "127.0.0.1", "port": int(sys.argv[1]), "socket_timeout": 60}
cached = redis.Redis(**address, protocol=3, cache_config=CacheConfig())
writers = [redis.Redis(**address) for _ in range(4)]
node = redis.Redis(**{**address, "port": int(sys.argv[-1])})


def gets():
    return node.info("commandstats")["cmdstat_get"]["calls"]


with ThreadPoolExecutor(len(writers)) as threads:
    for turn in range(100):
        key = f"key{turn % 3}"
        counts = threads.map(lambda writer: writer.incr(key), writers)
        cached.get(key)
        confirmed = max(counts)
        cached.ping()
        assert int(cached.get(key)) == confirmed
        before = gets()
        cached.get(key)
        assert gets() == before, "the second read comes from the cache"

writers[0].flushall()
cached.ping()
assert cached.get("key0") is None
print("all held")
