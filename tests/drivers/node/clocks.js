// Takes and releases locks while the driver's clock is wrong, and prints the faults that it saw; see ../README.md.
// The arguments are a host, a port and the error of the clock in milliseconds.

import cassandra from "cassandra-driver";

const PATIENCE_MS = 60_000;
const TRIALS = 200;

const [host, port, error] = process.argv.slice(2);
const aheadMs = Number(error);
const trueNow = Date.now;
Date.now = () => trueNow() + aheadMs;

const client = new cassandra.Client({
  contactPoints: [host],
  localDataCenter: "local",
  protocolOptions: { port: Number(port) },
  socketOptions: { connectTimeout: PATIENCE_MS, readTimeout: PATIENCE_MS },
  policies: { retry: new cassandra.policies.retry.FallthroughRetryPolicy() },
  queryOptions: { consistency: cassandra.types.consistencies.quorum, prepare: true },
});

async function claim(name, owner) {
  const result = await client.execute("INSERT INTO app.locks (name, owner) VALUES (?, ?) IF NOT EXISTS", [name, owner]);
  return result.wasApplied();
}

async function release(name) {
  await client.execute("DELETE FROM app.locks WHERE name = ?", [name]);
}

async function ownerOf(name) {
  return (await client.execute("SELECT owner FROM app.locks WHERE name = ?", [name])).first()?.owner;
}

// Each trial returns its fault, if it has one.
async function claimAfterRelease(name) {
  await release(name);
  const applied = [await claim(name, 1), await claim(name, 2)];
  const owner = await ownerOf(name);
  return applied[0] && !applied[1] && owner === 1 ? null : `applied: ${applied}; owner: ${owner}`;
}

async function releaseAfterClaim(name) {
  const applied = await claim(name, 1);
  await release(name);
  const owner = await ownerOf(name);
  return applied && owner === undefined ? null : `applied: ${applied}; owner after DELETE: ${owner}`;
}

const trial = aheadMs > 0 ? claimAfterRelease : releaseAfterClaim;
const faults = {};
for (let number = 0; number < TRIALS; number++) {
  const fault = await trial(`${aheadMs} ${number}`).catch((failure) => `failed: ${failure.message}`);
  if (fault) {
    faults[fault] = (faults[fault] ?? 0) + 1;
  }
}
console.log(JSON.stringify({ trials: TRIALS, faults }));
await client.shutdown();
