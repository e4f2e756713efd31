// Increments a key through a sentinel until it is killed. Arguments: library, port, group.

import { setTimeout } from 'node:timers/promises';
import { createSentinel } from '@redis/client';
import { Redis } from 'ioredis';

const [library, port, name] = process.argv.slice(2);
const sentinels = [{ host: '127.0.0.1', port: Number(port) }];
const isIoredis = library === 'ioredis';
const client = isIoredis ? new Redis({ sentinels, name }) : createSentinel({ sentinelRootNodes: sentinels, name });
client.on('error', (error) => console.log(error.message));
if (!isIoredis) await client.connect();
for (;;) {
  await client.incr('count').catch((error) => console.log(error.message));
  await setTimeout(20);
}
