"""An application that writes through redis-py's RedisCluster: run with the port of a node, and with the number of replicas
that are to have a write before it counts. On SIGTERM it looks for all that counted, and exits 0 if it is there."""

import logging
import signal
import sys
import time

import redis
import redis.cluster

PORT, COPIES = int(sys.argv[1]), int(sys.argv[2])
ROUND = 16

# What it does about errors it also logs, with tracebacks.
logging.disable()


class Cluster(redis.cluster.RedisCluster):
    """Counts the connections that it opens: WAIT means the writes of its own connection."""

    opened = 0

    def on_connect(self, connection):
        self.opened += 1
        super().on_connect(connection)

    def __deepcopy__(self, _):
        # redis-py 4.3 copies its options, this object among them, when the node is gone that it was given first.
        return self


REFUSED = (redis.RedisError, redis.exceptions.RedisClusterException)


class Stop:
    asked = False


def stop(*_):
    Stop.asked = True


def write(cluster, key, value):
    """Whether the write has been confirmed."""
    cluster.set(key, value)
    if not COPIES:
        return True
    opened = cluster.opened
    node = cluster.get_node_from_key(key)
    copies = node.redis_connection.execute_command("WAIT", COPIES, 1000)
    return copies >= COPIES and cluster.opened == opened


def read(cluster, key):
    """Again where the cluster is not ready yet."""
    for _ in range(60):
        try:
            return cluster.get(key)
        except REFUSED as error:
            last = error
            time.sleep(0.1)
    raise last


signal.signal(signal.SIGTERM, stop)
cluster = Cluster(host="127.0.0.1", port=PORT, socket_timeout=5)
confirmed, refused, number = [], {}, 0
while not Stop.asked:
    # Consecutive numbers lie in slots far apart.
    for number in range(number, number + ROUND):
        try:
            if write(cluster, f"key:{number}", number):
                confirmed.append(number)
        except REFUSED as error:
            refused[type(error).__name__] = refused.get(type(error).__name__, 0) + 1
    number += 1
    is_complete = confirmed[-ROUND:] == list(range(number - ROUND, number))
    print("round: complete" if is_complete else "round", flush=True)

lost = [number for number in confirmed if read(cluster, f"key:{number}") != str(number).encode()]
print(f"{len(confirmed)} writes confirmed; refused: {refused}")
if lost:
    sys.exit(f"{len(lost)} of them are lost, from {lost[0]} to {lost[-1]}")
print("all there")
