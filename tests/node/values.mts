// The TypeScript recipe stores a value unchanged or refuses it. tests/python/stock_queries.py runs this beside
// recipe.mts, which is the recipe without its example.

import assert from "node:assert/strict";
import { query } from "./recipe.mjs";

const write = (column: string, value: unknown) => query(`UPDATE app.kinds SET ${column} = ? WHERE k = 1`, [value]);

async function read(column: string) {
  return (await query<{ v: any }>(`SELECT ${column} AS v FROM app.kinds WHERE k = 1`)).rows[0].v;
}

const stored: [string, unknown, unknown][] = [
  ["n", 2n ** 63n - 1n, "9223372036854775807"],
  ["n", -0, "0"],
  ["real", -0, -0],
  ["real", -Infinity, "-Infinity"],
  ["real", "1e300", 1e300],
  ["words", new Set(["a"]), ["a"]],
  ["points", new Float32Array([0.5, 2]), [0.5, 2]],
  ["bytes", Buffer.from("0xcafe01", "base64"), "0xcafe01"],
  ["moments", new Map([[new Date(0), NaN]]), { "1970-01-01T00:00:00.000Z": "NaN" }],
];
for (const [column, value, expected] of stored) {
  await write(column, value);
  assert.deepEqual(await read(column), expected);
}

for (const date of [new Date("+010000-01-01T00:00:00Z"), new Date("-000001-01-01T00:00:00Z"), new Date(8.64e15)]) {
  await write("at", date);
  assert.deepEqual(new Date(await read("at")), date);
}
for (const [column, kind, text] of [
  ["day", Temporal.PlainDate, "+010000-01-01"],
  ["span", Temporal.Duration, "-P1Y2M3DT4H5M6.7S"],
] as const) {
  await write(column, kind.from(text));
  assert.equal(String(kind.from(await read(column))), text);
}

const refused: [string, unknown][] = [
  ["at", new Date(NaN)],
  ["at", undefined],
  ["at", () => 0],
  ["n", 2 ** 60],
  ["words", ["a", undefined]],
  ["words", new Array(1)],
  ["moments", Promise.resolve({})],
  ["moments", new Map([[2 ** 60, 1]])],
  ["moments", new Map([[0, undefined]])],
  ["moments", new Map([new Date(0), new Date(0)].map((key, item) => [key, item]))],
];
for (const [column, value] of refused) {
  const before = await read(column);
  await assert.rejects(write(column, value), TypeError);
  assert.deepEqual(await read(column), before);
}

await assert.rejects(query("UPDATE app.kinds SET at = ? WHERE k = 1", { at: new Date(NaN) }), TypeError);
await query("UPDATE app.kinds SET n = ?, real = ? WHERE k = 1", { n: undefined, real: null });
assert.deepEqual([await read("n"), await read("real")], ["0", null]);
