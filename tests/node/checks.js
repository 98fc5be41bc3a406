// Checks main.mjs; tests/python/stock_tls.py runs it.
// The arguments are a command that kills one of the three nodes.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { execute, outcome } from "./main.mjs";

const WRITERS = 32;
const INSERT = "INSERT INTO app.samples (k, n) VALUES (0, ?)";

async function select(columns, fields) {
  return (await execute(`SELECT ${columns} FROM app.samples WHERE k = 0`, fields)).rows[0];
}

test("what the library would drop or change is refused by name", async () => {
  const integers = [2 ** 53, 2n ** 63n, "9223372036854775808", 1.5, NaN, "12 apples", new Date()];
  for (const [fields, message] of [
    [{ consistency: "ALL" }, /request.consistency .* ALL/],
    [{ batch: { kind: "UNLOGGED" } }, /request.batch.kind/],
    [{ page_rows: 1 }, /request.page_rows/],
    [{ pageRows: -1 }, /request.pageRows/],
    [{ namedValues: { n: { bigint: 1 } } }, /request.namedValues.n.bigint/],
    [{ values: [{ boolean: "false" }] }, /request.values.0.boolean/],
    [{ values: [{ text: {} }] }, /request.values.0.text/],
    [{ values: [{ float: 1e39 }] }, /request.values.0.float/],
    [{ values: [{ float: 1e-60 }] }, /request.values.0.float/],
    ...integers.map((integer) => [{ values: [{ integer }] }, /request.values.0.integer/]),
  ]) {
    await assert.rejects(execute(INSERT, fields), { name: "TypeError", message });
  }
});

test("a value that is undefined deletes nothing", async () => {
  await execute(INSERT, { values: [{ integer: 1 }] });
  for (const value of [undefined, {}, { integer: undefined }]) {
    await assert.rejects(execute(INSERT, { values: [value] }), TypeError);
  }
  assert.deepEqual((await select("n")).values, [{ integer: "1" }]);
});

test("64-bit integers are exact", async () => {
  for (const integer of [2n ** 63n - 1n, -(2n ** 63n), "9007199254740993", Number.MAX_SAFE_INTEGER, 0]) {
    await execute(INSERT, { values: [{ integer }], consistency: "CONSISTENCY_ALL" });
    assert.deepEqual((await select("n")).values, [{ integer: String(integer) }]);

    const { json } = await select("CAST(n AS text) AS n", { rowForm: "ROW_FORM_JSON" });
    assert.deepEqual(JSON.parse(json), { n: String(integer) });
  }
});

test("null, floats and bytes pass the check", async () => {
  const blob = Buffer.from([0, 255]);
  const values = [{ null: {} }, { float: 0.1 }, { blob }];
  await execute("INSERT INTO app.samples (k, n, f, b) VALUES (0, ?, ?, ?)", { values });
  assert.deepEqual((await select("n, f, b")).values, [{ null: {} }, { float: Math.fround(0.1) }, { blob }]);
});

test("a refused write was not applied", async () => {
  const error = await execute(INSERT, { values: [{ text: "many" }] }).catch((error) => error);
  assert.deepEqual([error.code, outcome(error)], [grpc.status.INVALID_ARGUMENT, "NOT_APPLIED"]);
});

test("no write fails when a node is killed, except at ALL, where retries make the outcome unknown", async () => {
  const values = [{ integer: 1 }];
  let killed = false;
  const writers = Array.from({ length: WRITERS }, async () => {
    while (!killed) await execute(INSERT, { values });
  });
  const kill = promisify(execFile)(process.argv[2], process.argv.slice(3)).finally(() => (killed = true));
  await Promise.all([kill, ...writers]);

  const error = await execute(INSERT, { values, consistency: "CONSISTENCY_ALL" }).catch((error) => error);
  assert.deepEqual([error.code, outcome(error)], [grpc.status.UNAVAILABLE, "UNKNOWN"]);
});
