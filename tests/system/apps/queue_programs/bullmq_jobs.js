// A queue and a worker of BullMQ. Each line of input becomes a job, and each job that is done becomes a line of output.
// Every third job is delayed, has a priority, or fails at its first attempt.

const readline = require("node:readline");
const { Queue, QueueEvents, Worker } = require("bullmq");

const connection = { host: "127.0.0.1", port: Number(process.argv[2]) };
const OPTIONS = [{ delay: 50 }, { priority: 3 }, { attempts: 2 }];

async function work(job) {
  if (job.opts.attempts === 2 && job.attemptsMade === 0) throw new Error("the first attempt fails");
  await job.updateProgress(50);
  return 2 * job.data.number;
}

async function main() {
  const queue = new Queue("shop", { connection });
  const events = new QueueEvents("shop", { connection, lastEventId: "0" });
  const worker = new Worker("shop", work, { connection, concurrency: 2 });
  for (const part of [queue, events, worker]) part.on("error", (error) => console.error(error));
  await events.waitUntilReady();
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const number = Number(line);
    const job = await queue.add("work", { number }, OPTIONS[number % OPTIONS.length]);
    // The result comes through the stream of events.
    job.waitUntilFinished(events).then((result) => console.log(result / 2));
  }
  console.log(JSON.stringify(await queue.getJobCounts("completed", "failed", "waiting", "active")));
  await Promise.all([worker.close(), events.close(), queue.close()]);
}

main();
