// A writer with ioredis, for test_sentinel.py. The arguments are the password and the ports of the nodes.

const readline = require("node:readline");
const Redis = require("ioredis");

const [password, ...ports] = process.argv.slice(2);
const redis = new Redis({
  name: "mymaster",
  sentinels: ports.map((port) => ({ host: "127.0.0.1", port: Number(port) })),
  password,
  sentinelPassword: password,
  failoverDetector: true,
  sentinelCommandTimeout: 1000,
});
redis.on("error", () => {});

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    while (!(await redis.set(`ioredis:${line}`, "done").catch(() => false)));
    console.log(line);
  }
  redis.disconnect();
}

main();
