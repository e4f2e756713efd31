"""Increments a key through a sentinel until it is killed. Arguments: library, port, group."""

import sys
import time

import redis

_, _, port, group = sys.argv
client = redis.Sentinel([("127.0.0.1", int(port))]).master_for(group)
while True:
    try:
        client.incr("count")
    except redis.RedisError as error:
        print(error, flush=True)
    time.sleep(0.02)
