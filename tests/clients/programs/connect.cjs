// Runs an example of docs/start/connect.md, and writes with the client that it defines.
// Arguments: the library, the source of the example. A job of BullMQ counts as written once the worker has run it.
"use strict";

const { setTimeout: sleep } = require("timers/promises");
const { PAUSE_MS, report, write } = require("./report.cjs");

const [library, source] = process.argv.slice(2);

async function runBullmq() {
  const sendEmail = async (job) => report({ wrote: job.data.value });
  const queue = new Function("require", "sendEmail", `${source}\nreturn queue;`)(require, sendEmail);
  for (let value = 1; ; value++) {
    await queue.add("email", { value }).catch((error) => report({ failed: value, why: String(error) }));
    await sleep(PAUSE_MS);
  }
}

if (library === "BullMQ") {
  runBullmq();
} else {
  const redis = new Function("require", `${source}\nreturn redis;`)(require);
  write((value) => redis.set("of-ioredis", value));
}
