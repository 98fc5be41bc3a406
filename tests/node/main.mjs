// Runs statements with typed values through stock stubs; see docs/grpc.md. It needs protobufjs.
//
// proto-loader silently drops unknown fields and enum names, and wraps large integers, so `check` throws instead. Pass
// 64-bit integers as BigInt or strings. JSON.parse rounds large numbers, so avoid ROW_FORM_JSON.

import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import protobuf from "protobufjs";

const form = { includeDirs: ["proto"], longs: String, enums: String, defaults: true };
const { v1 } = grpc.loadPackageDefinition(loadSync("trefoil/v1/cql.proto", form)).trefoil;
const { Status } = protobuf.parse(`syntax = "proto3";
  message Status { repeated Any details = 3; } message Any { string url = 1; bytes value = 2; }`).root;

const { TREFOIL_ENDPOINT, TREFOIL_TLS_DIR, TREFOIL_USER, TREFOIL_PASSWORD } = process.env;
const file = (name) => readFileSync(`${TREFOIL_TLS_DIR}/${name}`);
const metadata = new grpc.Metadata();
let tls = grpc.credentials.createInsecure();
if (TREFOIL_TLS_DIR && TREFOIL_USER) {
  tls = grpc.credentials.createSsl(file("ca.crt"));
  metadata.set("authorization", `Basic ${Buffer.from(`${TREFOIL_USER}:${TREFOIL_PASSWORD}`).toString("base64")}`);
} else if (TREFOIL_TLS_DIR) {
  tls = grpc.credentials.createSsl(file("ca.crt"), file("tls.key"), file("tls.crt"));
}
const authority = TREFOIL_TLS_DIR ? String(file("server-name")).trim() : "trefoil";
const statements = new v1.Statements(`ipv4:${TREFOIL_ENDPOINT}`, tls, {
  "grpc.service_config": readFileSync("proto/service-config.json", "utf8"),
  "grpc.default_authority": authority,
  "grpc.ssl_target_name_override": authority,
  "grpc.keepalive_time_ms": 2000,
  "grpc.keepalive_timeout_ms": 3000,
  "grpc.max_reconnect_backoff_ms": 1000,
});

function check(given, sent, path) {
  const isValue = /\.(values|namedValues|items|keys)\.[^.]+$/.test(path);
  if (isValue && !Object.keys(sent ?? {}).length) throw new TypeError(`${path}.${Object.keys(given)} has no value`);
  if (given instanceof Uint8Array && sent instanceof Uint8Array) return;
  if (given instanceof Object && sent instanceof Object) {
    return Object.keys(given).forEach((key) => check(given[key], sent[key], `${path}.${key}`));
  }
  const rounded = typeof given === "number" && typeof sent === "string" && !Number.isSafeInteger(given);
  const isNearest = path.endsWith(".float") && sent === Math.fround(given) && sent !== 0 && Number.isFinite(sent);
  const changed = String(sent) !== String(given) && !isNearest;
  if (rounded || changed || given instanceof Object) throw new TypeError(`${path} cannot be set to ${given}`);
}

let answeredUs = 0; // the time of the last request, as far as a node has confirmed it
export async function execute(text, fields) {
  const clockUs = Number(Temporal.Now.instant().epochNanoseconds / 1000n);
  answeredUs = answeredUs - clockUs > 300e6 ? 0 : answeredUs + 1;
  const nowUs = Math.max(clockUs, answeredUs);

  const request = { text, defaultTimestampUs: nowUs, requestId: randomBytes(16), ...fields };
  check(request, v1.ExecuteRequest.deserialize(v1.ExecuteRequest.serialize(request)), "request");
  const options = { deadline: Date.now() + 20_000 };
  const response = await promisify(statements.executeIdempotent).call(statements, request, metadata, options);
  answeredUs = Math.max(answeredUs, Math.min(nowUs, Number(response.stamp)));
  return response;
}

export function outcome(error) {
  const details = error.metadata?.get("grpc-status-details-bin").flatMap((bytes) => Status.decode(bytes).details);
  const detail = details?.find(({ url }) => url.endsWith("/trefoil.v1.ErrorDetail"));
  const name = detail && v1.ErrorDetail.deserialize(detail.value).outcome;
  return name === "OUTCOME_NOT_APPLIED" ? "NOT_APPLIED" : "UNKNOWN";
}

await execute("INSERT INTO app.users (id, name) VALUES (?, ?)", { values: [{ integer: 3 }, { text: "Edsger" }] });
console.log((await execute("SELECT name FROM app.users WHERE id = 3")).rows[0].values[0].text);
