// Runs one library at full speed, and prints the number of completed jobs or calls.
//
// usage: node run.js WORKLOAD PORT SECONDS

const [name, port, seconds] = process.argv.slice(2);
const server = { host: "127.0.0.1", port: Number(port) };

// The jobs or calls that are in progress at any time.
const CONCURRENCY = 100;
// The completed jobs that a queue keeps.
const KEPT = 100;

const payload = (id) => ({ id, to: `user${id}@example.org`, subject: "Welcome", attempts: [1, 2, 3] });
const processJob = async () => ({ sent: true });

// Each workload returns a function that starts one task. It calls `done` when a task has ended, with
// the number of its jobs.
const workloads = {
  async bullmq(done) {
    const { Queue, Worker } = await import("bullmq");
    const queue = new Queue("mail", { connection: server });
    const worker = new Worker("mail", processJob, { connection: server, concurrency: CONCURRENCY });
    worker.on("completed", () => done(1)).on("error", fail);
    return (id) => queue.add("send", payload(id), { removeOnComplete: KEPT });
  },

  async "bullmq-flows"(done) {
    const { FlowProducer, Worker } = await import("bullmq");
    const CHILDREN = 3;
    const flows = new FlowProducer({ connection: server });
    const options = { connection: server, concurrency: CONCURRENCY };
    new Worker("parts", processJob, options).on("error", fail);
    new Worker("orders", processJob, options).on("completed", () => done(1 + CHILDREN)).on("error", fail);
    const job = (queueName, id) => ({ name: "step", queueName, data: payload(id), opts: { removeOnComplete: KEPT } });
    return (id) => flows.add({ ...job("orders", id), children: Array(CHILDREN).fill(job("parts", id)) });
  },

  async bull(done) {
    const { default: Queue } = await import("bull");
    const queue = new Queue("mail", { redis: server });
    queue.process(CONCURRENCY, processJob);
    queue.on("completed", () => done(1)).on("error", fail);
    return (id) => queue.add(payload(id), { removeOnComplete: KEPT });
  },

  async "bee-queue"(done) {
    const { default: Queue } = await import("bee-queue");
    const queue = new Queue("mail", { redis: server, removeOnSuccess: true });
    queue.process(CONCURRENCY, processJob);
    queue.on("succeeded", () => done(1)).on("error", fail);
    return (id) => queue.createJob(payload(id)).save();
  },

  async "rate-limiter-flexible"(done) {
    const { RateLimiterRedis } = await import("rate-limiter-flexible");
    const { Redis } = await import("ioredis");
    const limiter = new RateLimiterRedis({ storeClient: new Redis(server), points: 1e9, duration: 60 });
    return (id) => limiter.consume(`user${id % 1000}`).then(() => done(1));
  },
};

function fail(error) {
  console.log(error);
  process.exit(1);
}

let [started, running, jobs] = [0, 0, 0];

function startTask() {
  running += 1;
  start(started++).catch(fail);
}

const start = await workloads[name]((count) => {
  running -= 1;
  jobs += count;
  if (performance.now() < deadline) {
    startTask();
  } else if (running === 0) {
    console.log(jobs);
    process.exit(0);
  }
});
const deadline = performance.now() + 1000 * Number(seconds);
while (running < CONCURRENCY) startTask();
