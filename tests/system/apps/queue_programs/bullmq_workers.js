// A worker of BullMQ at each port. The output has the workers that a queue finds at the first port.

const { Queue, Worker } = require("bullmq");

const connections = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));

async function main() {
  const workers = connections.map((connection, at) => new Worker("shop", async () => {}, { connection, name: `w${at}` }));
  await Promise.all(workers.map((worker) => worker.waitUntilReady()));
  const queue = new Queue("shop", { connection: connections[0] });
  let found = [];
  // A worker names its connection a moment after it is ready.
  for (const until = Date.now() + 20_000; found.length < workers.length && Date.now() < until; ) {
    found = await queue.getWorkers();
  }
  console.log(JSON.stringify(found.map((one) => one.rawname.split(":").pop()).sort()));
  process.exit(0);
}

main();
