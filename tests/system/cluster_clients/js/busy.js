// Twenty writers share one client of ioredis, with automatic pipelines or without.
// Usage: node busy.js LIBRARY {pipelines | singly} PORT
const [library, mode, port] = process.argv.slice(2);
const { Cluster } = require(library);
const client = new Cluster([{ host: "127.0.0.1", port }], { enableAutoPipelining: mode === "pipelines" });
let failed = 0, isOver = false;

async function write(writer) {
  for (let number = 0; !isOver; number++) {
    await client.set(`key:${writer}:${number % 5}`, number).catch((error) => {
      failed++;
      console.error(error.message);
    });
  }
}

client.once("ready", async () => {
  process.stdin.on("end", () => (isOver = true)).resume();
  console.log("ready");
  await Promise.all(Array.from({ length: 20 }, (_, writer) => write(writer)));
  console.log(JSON.stringify({ failed }));
  process.exit(0);
});
