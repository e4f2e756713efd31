// The cache of node-redis, and one on ioredis, which has none of its own and takes invalidations on a second connection.
// Run with the port of a node, or with those of a proxy and its node; prints "all held" if all held.

import assert from 'node:assert/strict';
import { createClient } from '@redis/client';
import { Redis } from 'ioredis';

const address = { host: '127.0.0.1', port: Number(process.argv[2]) };
const connect = () => new Redis({ ...address, maxRetriesPerRequest: 0, commandTimeout: 60_000 });

async function onNodeRedis() {
  const client = await createClient({ socket: address, RESP: 3, clientSideCache: {} }).connect();
  return { get: (key) => client.get(key), roundTrip: () => client.ping(), end: () => client.destroy() };
}

async function onIoredis(...options) {
  const [reader, listener, values] = [connect(), connect(), new Map()];
  const id = await listener.client('ID');
  listener.on('messageBuffer', (_, keys) => (keys ? keys.forEach((key) => values.delete(String(key))) : values.clear()));
  await listener.subscribe('__redis__:invalidate');
  await reader.client('TRACKING', 'ON', 'REDIRECT', id, ...options);
  return {
    // The promise is cached, so an invalidation that overtakes the reply still removes it.
    get: (key) => values.get(key) ?? values.set(key, reader.get(key)).get(key),
    roundTrip: () => listener.ping(),
    end: () => [reader, listener].forEach((client) => client.disconnect()),
  };
}

const writers = [0, 1, 2, 3].map(connect);
const node = new Redis({ ...address, port: Number(process.argv.at(-1)) });
const gets = async () => Number(/cmdstat_get:calls=(\d+)/.exec(await node.info('commandstats'))[1]);

for (const open of [onNodeRedis, onIoredis, () => onIoredis('BCAST', 'PREFIX', 'key')]) {
  const cache = await open();
  for (let turn = 0; turn < 100; turn++) {
    const key = `key${turn % 3}`;
    const [counts] = await Promise.all([Promise.all(writers.map((writer) => writer.incr(key))), cache.get(key)]);
    await cache.roundTrip();
    assert.equal(Number(await cache.get(key)), Math.max(...counts));
    const before = await gets();
    await cache.get(key);
    assert.equal(await gets(), before, 'the second read comes from the cache');
  }
  await writers[0].flushall();
  await cache.roundTrip();
  assert.equal(await cache.get('key0'), null);
  cache.end();
}
[...writers, node].forEach((client) => client.disconnect());
console.log('all held');
