// The story of tests/system/test_redis_cluster_languages.py, for ioredis and node-redis.
// Usage: node story.js LIBRARY PORT [CA USER PASSWORD]
const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");

const [library, port, caFile, username, password] = process.argv.slice(2);
const host = "127.0.0.1";
const ca = caFile && readFileSync(caFile);
const SCRIPT = "redis.call('set', KEYS[1], ARGV[1]) return redis.call('incr', KEYS[2])";

const libraries = {
  async ioredis() {
    const { Cluster } = require("ioredis");
    const open = (options) =>
      new Cluster([{ host, port }], { redisOptions: { username, password, tls: ca && { ca } }, ...options })
        .on("error", () => {});
    const [client, reader, listener] = [open(), open({ scaleReads: "slave" }), open()];
    return {
      call: (name, key, ...rest) => client.call(name, key, ...rest),
      read: (key) => reader.get(key),
      script: (keys, value) => client.eval(SCRIPT, keys.length, ...keys, value),
      publish: (channel, text) => client.publish(channel, text),
      subscribe(channel, hear) {
        listener.on("message", (_, text) => hear(text));
        return listener.subscribe(channel);
      },
      keys: async (pattern) => (await Promise.all(client.nodes("master").map((one) => one.keys(pattern)))).flat(),
    };
  },

  async "node-redis"() {
    const { createCluster } = require("redis");
    const open = (options) =>
      createCluster({
        rootNodes: [{ socket: { host, port } }],
        defaults: { username, password, socket: ca && { tls: true, ca } },
        topologyRefreshOnReconnectionAttemptStrategy: 1,
        ...options,
      }).on("error", () => {}).connect();
    const [client, reader] = [await open(), await open({ useReplicas: true })];
    const keysAt = async (master, pattern) => (await client.nodeClient(master)).keys(pattern);
    return {
      call: (name, key, ...rest) => client.sendCommand(key, false, [name, key, ...rest]),
      read: (key) => reader.get(key),
      script: (keys, value) => client.eval(SCRIPT, { keys, arguments: [value] }),
      publish: (channel, text) => client.publish(channel, text),
      subscribe: (channel, hear) => client.subscribe(channel, (text) => hear(text)),
      keys: async (pattern) => (await Promise.all(client.masters.map((one) => keysAt(one, pattern)))).flat(),
    };
  },
};

async function check(client) {
  const keys = Array.from({ length: 200 }, (_, number) => `text:${number}`);
  await Promise.all(keys.map((key) => client.call("SET", key, key)));
  assert.deepEqual(await Promise.all(keys.map(client.read)), keys);
  assert.deepEqual((await client.keys("text:*")).sort(), keys.sort());
  assert.equal(await client.call("HSET", "hash", "a", "1", "b", "2"), 2);
  assert.equal(await client.call("SADD", "set", "a", "b"), 2);
  assert.equal(await client.call("ZADD", "sorted", "2", "b", "1", "a"), 2);
  assert.deepEqual(await client.call("ZRANGE", "sorted", "0", "-1"), ["a", "b"]);
  assert.equal(await client.script(["{cart}:owner", "{cart}:items"], "Ada"), 1);
  assert.deepEqual(await client.call("MGET", "{cart}:owner", "{cart}:items"), ["Ada", "1"]);
  const { promise: heard, resolve: hear } = Promise.withResolvers();
  await client.subscribe("news", hear);
  await client.publish("news", "hello");
  assert.equal(await heard, "hello");
}

async function main() {
  const client = await libraries[library]();
  await check(client);
  let isOver = false;
  process.stdin.on("end", () => (isOver = true)).resume();
  console.log("ready");
  let failed = 0, pause = 0, last = Date.now();
  for (let number = 0; !isOver; number++) {
    try {
      await client.call("SET", `key:${number % 1000}`, `${number}`);
      pause = Math.max(pause, Date.now() - last);
      last = Date.now();
    } catch (error) {
      failed++;
      console.error(error.message);
    }
  }
  console.log(JSON.stringify({ failed, pause_ms: pause }));
  process.exit(0);
}

main();
