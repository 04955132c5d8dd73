// A queue of BullMQ with a backlog. The arguments are the port, the name of a story below, and the number of jobs.
// The output is one JSON document. The first error of the queue or of its worker ends the program.

const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const [port, story, count] = [Number(process.argv[2]), process.argv[3], Number(process.argv[4])];
const settings = { connection: { host: "127.0.0.1", port } };
const queue = new Queue("shop", settings).on("error", fail);
const DELAY_MS = 100;
const PORTION = 1000;

function fail(error) {
  console.error(error.stack);
  process.exit(1);
}

async function add(jobs, opts) {
  for (let first = 0; first < jobs; first += PORTION) {
    const length = Math.min(PORTION, jobs - first);
    await queue.addBulk(Array.from({ length }, (_, place) => ({ name: "work", data: { number: first + place }, opts })));
  }
}

// Runs a worker until so many jobs are completed. Tells how often it ran a job, and how many of the jobs differed.
async function work(jobs) {
  const numbers = [];
  const worker = new Worker("shop", async (job) => numbers.push(job.data.number), { ...settings, concurrency: 10 });
  worker.on("error", fail).on("failed", (_, error) => fail(error));
  let completed = 0;
  await new Promise((resolve) => worker.on("completed", () => ++completed === jobs && resolve()));
  await worker.close();
  return { runs: numbers.length, different: new Set(numbers).size };
}

const SCENARIO_TESTS = {
  async plain() {
    await add(count);
    return work(count);
  },
  // All jobs are due when the worker starts, so its first script moves them all.
  async delayed() {
    await add(count, { delay: DELAY_MS });
    await sleep(2 * DELAY_MS);
    return { due: await queue.getDelayedCount(), ...(await work(count)) };
  },
  // Plain and delayed jobs come by scripts with different first keys, which take their ids from one counter.
  async producers() {
    const queues = [queue, new Queue("shop", settings).on("error", fail)];
    const produce = async (one, place) => {
      for (let number = 0; number < count; number++) await one.add("work", { number }, { delay: place * 3_600_000 });
    };
    await Promise.all(queues.map(produce));
    await queues[1].close();
    return { different: new Set((await queue.getJobs()).map((job) => job.id)).size };
  },
  async clean() {
    await SCENARIO_TESTS.plain();
    await add(count);
    await sleep(10);
    const [completed, waiting] = [await queue.clean(0, 0, "completed"), await queue.clean(0, 0, "wait")];
    return { cleaned: [completed.length, waiting.length] };
  },
  async obliterate() {
    await SCENARIO_TESTS.plain();
    await add(count);
    await add(count, { delay: 3_600_000 });
    await queue.obliterate();
    return {};
  },
};

async function main() {
  const found = await SCENARIO_TESTS[story]();
  const counts = Object.entries(await queue.getJobCounts()).filter(([, jobs]) => jobs > 0);
  console.log(JSON.stringify({ ...found, left: Object.fromEntries(counts) }));
  await queue.close();
}

main().catch(fail);
