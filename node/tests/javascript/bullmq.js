// Queues of BullMQ, all of whose steps are Lua scripts: run with the port of a node; prints "all held" if every job was
// done as often as it should be, in its order, and has its result.

import assert from 'node:assert/strict';
import { FlowProducer, Queue, QueueEvents, Worker } from 'bullmq';

const connection = { host: '127.0.0.1', port: Number(process.argv[2]) };
const prefix = process.env.QUEUE_PREFIX ?? 'bull';
const open = [];
let current;

function giveUp(why) {
  console.error(why);
  process.exit(1);
}
setTimeout(() => giveUp(`two minutes were not enough, in ${current.name}`), 120_000).unref();

function track(closable) {
  open.push(closable);
  closable.on('error', giveUp);
  return closable;
}

const openQueue = (name) => track(new Queue(name, { connection, prefix }));

// Does the jobs of a queue until `count` have come to an end, and gives their names in the order in which they began.
async function work(name, count, options, run = () => null) {
  const order = [];
  let ended = 0;
  await new Promise((allEnded) => {
    const end = () => ++ended === count && allEnded();
    for (let number = 0; number < (options.workers ?? 1); number++) {
      const begin = (job) => {
        order.push(job.name);
        return run(job);
      };
      const worker = track(new Worker(name, begin, { connection, prefix, ...options }));
      worker.on('completed', end);
      worker.on('failed', (job) => job.finishedOn && end());
    }
  });
  return order;
}

async function assertCounts(queue, expected) {
  const none = { active: 0, completed: 0, delayed: 0, failed: 0, prioritized: 0, waiting: 0, 'waiting-children': 0 };
  assert.deepEqual(await queue.getJobCounts(...Object.keys(none)), { ...none, ...expected }, queue.name);
}

// Three hundred jobs between three workers, each done once and told of once.
async function many() {
  const queue = openQueue('many');
  const events = track(new QueueEvents('many', { connection, prefix, lastEventId: '0' }));
  const told = new Map();
  const allTold = new Promise((resolve) => {
    events.on('completed', ({ jobId, returnvalue }) => {
      assert(!told.has(jobId), jobId);
      told.set(jobId, returnvalue);
      if (told.size === 300) resolve();
    });
  });
  const wanted = Array.from({ length: 300 }, (_, n) => ({ name: `${n}`, data: { n, text: 'grün' } }));
  const jobs = await queue.addBulk(wanted);
  const order = await work('many', 300, { workers: 3, concurrency: 10 }, async ({ data }) => ({ twice: 2 * data.n }));
  assert.equal(new Set(order).size, 300);
  assert.equal(order.length, 300);
  await allTold;
  for (const [n, job] of jobs.entries()) assert.deepEqual(told.get(job.id), { twice: 2 * n });
  await assertCounts(queue, { completed: 300 });
  const last = await queue.getJob(jobs[299].id);
  assert.deepEqual([last.data, last.returnvalue], [{ n: 299, text: 'grün' }, { twice: 598 }]);
}

// Jobs without a priority go first, then 1, 2 and so on; equals in the order in which they came.
async function priorities() {
  const queue = openQueue('priorities');
  const jobs = Array.from({ length: 60 }, (_, n) => ({ name: `${n}`, data: {}, opts: { priority: (n * 7) % 5 } }));
  await queue.addBulk(jobs);
  await assertCounts(queue, { waiting: 12, prioritized: 48 });
  const sorted = [...jobs].sort((one, other) => one.opts.priority - other.opts.priority);
  assert.deepEqual(await work('priorities', 60, {}), sorted.map(({ name }) => name));
}

async function delays() {
  const queue = openQueue('delays');
  const delays = [300, 100, 250, 150, 200];
  const due = (delay) => ({ name: `${delay}`, data: { due: Date.now() + delay }, opts: { delay } });
  await queue.addBulk(delays.map(due));
  await assertCounts(queue, { delayed: 5 });
  const early = [];
  const order = await work('delays', 5, {}, ({ name, data }) => Date.now() < data.due && early.push(name));
  assert.deepEqual([order, early], [['100', '150', '200', '250', '300'], []]);
  await assertCounts(queue, { completed: 5 });
}

async function retries() {
  const queue = openQueue('retries');
  const opts = { attempts: 3, backoff: { type: 'exponential', delay: 10 } };
  await queue.addBulk([
    { name: 'at once', data: { failures: 0 }, opts },
    { name: 'at last', data: { failures: 2 }, opts },
    { name: 'never', data: { failures: 3 }, opts },
    { name: 'one try', data: { failures: 1 } },
  ]);
  const order = await work('retries', 4, { concurrency: 4 }, async (job) => {
    if (job.attemptsMade < job.data.failures) throw new Error(`attempt ${job.attemptsMade}`);
  });
  assert.deepEqual(order.sort(), ['at last', 'at last', 'at last', 'at once', 'never', 'never', 'never', 'one try']);
  await assertCounts(queue, { completed: 2, failed: 2 });
  const reasons = (await queue.getFailed()).map((job) => `${job.name}: ${job.failedReason}`);
  assert.deepEqual(reasons.sort(), ['never: attempt 2', 'one try: attempt 0']);
}

// A parent waits for its children, one of which has children of its own; these are in another queue.
async function flow() {
  const leaf = (n) => ({ name: `leaf ${n}`, queueName: 'leaves', data: { n } });
  const branch = { name: 'branch', queueName: 'trees', children: [leaf(100), leaf(200)] };
  const children = [branch, ...Array.from({ length: 20 }, (_, n) => leaf(n))];
  const trees = openQueue('trees');
  const producer = track(new FlowProducer({ connection, prefix }));
  const { job: root } = await producer.add({ name: 'root', queueName: 'trees', children });
  assert.equal(await root.getState(), 'waiting-children');
  const sum = async (job) => Object.values(await job.getChildrenValues()).reduce((one, other) => one + other, 0);
  const [order] = await Promise.all([
    work('trees', 2, {}, sum),
    work('leaves', 22, { concurrency: 5 }, async ({ data }) => data.n),
  ]);
  assert.deepEqual(order, ['branch', 'root']);
  assert.equal((await trees.getJob(root.id)).returnvalue, 490);
  await assertCounts(trees, { completed: 2 });
}

// A job that comes again by itself.
async function schedules() {
  const queue = openQueue('schedules');
  await queue.upsertJobScheduler('tick', { every: 50, limit: 4 }, { name: 'tick' });
  assert.deepEqual(await work('schedules', 4, {}), ['tick', 'tick', 'tick', 'tick']);
}

for (const check of [many, priorities, delays, retries, flow, schedules]) {
  current = check;
  await check();
}
await Promise.all(open.map((closable) => closable.close()));
console.log('all held');
