// The data explorer: runs a statement, and pages through its result.

import { execute, messageOf } from "./api.js";
import { element, fill, find, muted, notice, table } from "./dom.js";
import * as format from "./format.js";
import { link } from "./report.js";
import { definitionOf, showSchema } from "./schema.js";

/** A longer value is cut, in characters: laying out megabytes of text stalls the page. */
const VALUE_LENGTH_MAX = 10_000;

/** Run ignores an unchanged form for this long after it was last pressed, in milliseconds. */
const REPEAT_MS = 500;

/** How the error of a traced statement names its trace. */
const TRACE_IN_ERROR = /.*`trefoil traces ([\da-f-]{36})`/s;

const form = find("query", HTMLFormElement);
const statement = find("statement", HTMLTextAreaElement);
const definition = find("definition", HTMLDetailsElement);
const [run, previous, next] = ["run", "previous", "next"].map((id) => find(id, HTMLButtonElement));

/** The keyspace of the last USE. @type {string | null} */
let keyspace = null;
/** The query of each page up to the one that is shown. @type {Query[]} */
let visited = [];
/** The query of the page after it. @type {Query | null} */
let following = null;
/** Counts the requests, so that a slow answer does not replace a later one. */
let requests = 0;
/** When Run was last pressed, unless the form has changed since. */
let pressedAt = -Infinity;

/** @param {string | null} value */
function cell(value) {
  if (value === null) {
    return muted("null");
  }
  const rest = value.length - VALUE_LENGTH_MAX;
  const note = rest > 0 ? muted(` … and ${format.count(rest)} more characters`) : "";
  return element("div", "value", value.slice(0, VALUE_LENGTH_MAX), note);
}

/** @param {string | null | undefined} id */
function traceLink(id) {
  return id ? [element("p", "", link("traces", { id }, "Show the trace"))] : [];
}

/** @param {ResultPage} page */
function render({ columns, rows, warnings }) {
  const headings = columns.map(({ name, type }) => element("span", "", name, element("small", "", type)));
  const result = columns.length > 0 ? table(headings, rows.map((row) => row.map(cell))) : notice("good", "Done.");
  return [...warnings.map((warning) => notice("warn", warning)), result];
}

/**
 * Runs the last of the queries, and shows its page.
 * @param {Query[]} queries
 */
async function show(queries) {
  const [query, request, started] = [queries[queries.length - 1], ++requests, performance.now()];
  run.disabled = previous.disabled = next.disabled = true;
  fill("outcome", "Running…");
  const page = await execute(query).catch(messageOf);
  if (request !== requests) {
    return;
  }
  if (typeof page === "string") {
    // Next then retries a later page. A first page may be a write, so only Run repeats it.
    [visited, following] = queries.length > 1 ? [queries.slice(0, -1), query] : [[], null];
    fill("outcome");
    fill("result", ...traceLink(page.match(TRACE_IN_ERROR)?.[1]), notice("bad", page));
  } else {
    visited = queries;
    following = page.paging_state === null ? null : { ...query, paging_state: page.paging_state };
    keyspace = page.keyspace ?? keyspace;
    const rows = `${format.count(page.rows.length)} ${page.rows.length === 1 ? "row" : "rows"}`;
    const position = page.columns.length > 0 ? `Page ${queries.length} · ${rows} · ` : "";
    fill("outcome", position + format.latency((performance.now() - started) * 1000));
    fill("keyspace", keyspace === null ? "" : `in keyspace ${keyspace}`);
    fill("result", ...traceLink(page.trace_id), ...render(page));
    if (page.schema_changed) {
      refreshSchema();
    }
  }
  [run.disabled, previous.disabled, next.disabled] = [false, visited.length < 2, following === null];
}

function runStatement() {
  const consistency = find("consistency", HTMLSelectElement).value;
  const rows = Number(find("page-rows", HTMLSelectElement).value);
  const trace = find("trace", HTMLInputElement).checked;
  definition.hidden = true;
  return show([{ text: statement.value, keyspace, consistency, page_rows: rows, trace }]);
}

/**
 * Shows the first rows of a table, and its definition.
 * @param {string} name
 */
async function browse(name) {
  statement.value = `SELECT * FROM ${name}`;
  const [shown, request] = [runStatement(), requests];
  const text = await definitionOf(name).catch(messageOf);
  await shown;
  if (request === requests) {
    fill("definition-text", text);
    definition.hidden = false;
  }
}

export function refreshSchema() {
  void showSchema(browse);
}

/**
 * Makes a double click, a doubled shortcut or a held key run the statement once. Disabling Run during the request is
 * not enough, because a write usually ends before the second press.
 */
function listenForRun() {
  form.addEventListener("input", () => (pressedAt = -Infinity));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const isRepeat = event.timeStamp - pressedAt < REPEAT_MS;
    pressedAt = event.timeStamp;
    if (!isRepeat) {
      void runStatement();
    }
  });

  // The system's intervals for a double click and a key's first repeat can be longer than REPEAT_MS.
  run.addEventListener("click", (event) => event.detail > 1 && event.preventDefault());
  form.addEventListener("keydown", (event) => {
    const isNewLine = event.target === statement && !event.ctrlKey && !event.metaKey;
    if (event.key !== "Enter" || isNewLine) {
      return;
    }
    if (event.repeat) {
      event.preventDefault();
    } else if (event.target === statement) {
      run.click();
    }
  });
}

export function startExplorer() {
  listenForRun();
  previous.addEventListener("click", () => show(visited.slice(0, -1)));
  next.addEventListener("click", () => following && show([...visited, following]));
}
