"""Connects with each certificate of a folder that is named (none for an empty name), and prints who was served."""

import sys

import redis

port, folder, *names = sys.argv[1:]
for name in names:
    own = {"ssl_certfile": f"{folder}/{name}.crt", "ssl_keyfile": f"{folder}/{name}.key"} if name else {}
    client = redis.Redis("127.0.0.1", int(port), ssl=True, ssl_ca_certs=f"{folder}/ca.crt", socket_timeout=60, **own)
    value = bytes(range(256)) * 1000
    try:
        client.set("python", value)
        assert client.get("python") == value
        print("served")
    except redis.ConnectionError:
        print("refused")
