// Writes with a function `setConfirmed` for ioredis or node-redis.
// Arguments: the library, the source of the function, the group, the prefix of the keys, the ports of the nodes.
"use strict";

const { report, write } = require("./report.cjs");

const [library, source, name, prefix, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));

/** @type {(error: Error) => void} */
const trouble = (error) => report({ trouble: String(error) });

/** @returns {Promise<object>} */
async function connect() {
  if (library === "ioredis") {
    const Redis = require("ioredis");
    // With the default limit, a failover that takes over ten seconds would fail a pending WAIT before ioredis can resend it.
    return new Redis({ sentinels: nodes, name, maxRetriesPerRequest: null }).on("error", trouble);
  }
  const nodeClientOptions = { socket: { reconnectStrategy: false } };
  // node-redis counts WAIT as a read, and must not send it to the pool of replicas.
  const sentinel = require("redis").createSentinel({ name, sentinelRootNodes: nodes, replicaPoolSize: 1, nodeClientOptions });
  await sentinel.on("error", trouble).connect();
  return sentinel;
}

/** @type {(client: object, key: string, value: string) => Promise<void>} */
const setConfirmed = new Function(`${source}\nreturn setConfirmed;`)();
connect().then((client) => write((value) => setConfirmed(client, prefix + value, value)));
