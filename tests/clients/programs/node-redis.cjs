// node-redis: one sentinel object, whose reads go to replicas. Arguments: the group, the key to write, the ports of the nodes.
"use strict";

const { createSentinel } = require("redis");
const { report, look, write, access } = require("./report.cjs");

// The library prints errors to the console. Turns them into reports.
console.log = ((print) => (first) => print(typeof first === "string" ? first : JSON.stringify({ trouble: String(first) })))(
  console.log.bind(console),
);

async function main() {
  const [name, key, ...ports] = process.argv.slice(2);
  const sentinelRootNodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  report({ client: "node-redis", version: require("redis/package.json").version });
  const { username, password, ca } = access;
  const sentinelClientOptions = { username, password, socket: ca ? { tls: true, ca } : {} };
  // By default, a client that notices a dead primary before the nodes do reconnects to it forever, also with Sentinel.
  const nodeClientOptions = { socket: { reconnectStrategy: false } };
  const sentinel = createSentinel({ name, sentinelRootNodes, replicaPoolSize: 1, sentinelClientOptions, nodeClientOptions });
  sentinel.on("error", (error) => report({ trouble: String(error) }));
  await sentinel.connect();
  look("primary", () => sentinel.use((primary) => primary.info("server")));
  look("replica", () => sentinel.info("server"));
  write((value) => sentinel.sAdd(key, value));
}

main().catch((error) => {
  report({ trouble: `the end: ${error.stack}` });
  process.exit(1);
});
