// Functions for the programs for Node.js: report lines of JSON, write, and end with standard input.
"use strict";

const fs = require("fs");

const PAUSE_MS = 20;
const LOOK_MS = 200;

const report = (fields) => console.log(JSON.stringify(fields));
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

process.stdin.resume();
process.stdin.on("end", () => process.exit(0));
process.stdout.on("error", () => process.exit(0));

// Reports repeatedly to which instance a handle is connected. `info` returns INFO server.
async function look(role, info) {
  for (;;) {
    try {
      report({ [role]: Number(/tcp_port:(\d+)/.exec(await info())[1]) });
    } catch (error) {
      report({ trouble: `${role}: ${error}` });
    }
    await sleep(LOOK_MS);
  }
}

// Writes one value after the other with `add`.
async function write(add) {
  for (let value = 1; ; value++) {
    try {
      await add(String(value));
      report({ wrote: value });
    } catch (error) {
      report({ failed: value, why: String(error) });
    }
    await sleep(PAUSE_MS);
  }
}

// The login on the nodes, and the CA of their certificates, if there are any.
const { NODES_USER: username, NODES_PASSWORD: password, NODES_CA } = process.env;
const access = { username, password, ca: NODES_CA && fs.readFileSync(NODES_CA) };

module.exports = { PAUSE_MS, report, look, write, access };
