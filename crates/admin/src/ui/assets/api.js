// Requests to this agent, and the latest responses.

import { draw } from "./dom.js";

const UNREACHABLE = "The agent is unreachable";
const UNCERTAIN = "the request may or may not have taken effect";
const TIMEOUT = /timed out|deadline exceeded|leader changed|leadership lost/i;
const RETRY_MS = 3000;
const CACHE_MS = 60000;
const STREAM_TIMEOUT_MS = 10000;

/** The fields of `/status`, kept up to date by one stream. */
export const status = {};
/** When the last status arrived, and why the next one does not. */
export const connection = { updated: 0, error: "" };

let token = sessionStorage.getItem("token") ?? "";
let stream = new AbortController();
let generation = 0;
const cache = new Map();

/** @returns {boolean} */
export const hasToken = () => token !== "";

/** @param {string} secret Is kept for this tab alone. Pages drop their own state on `tokenchange`. */
export function setToken(secret) {
  token = secret;
  if (secret) sessionStorage.setItem("token", secret);
  else sessionStorage.removeItem("token");
  cache.clear();
  connection.updated = 0;
  stream.abort();
  dispatchEvent(new Event("tokenchange"));
  draw();
}

/** @type {(path: string) => string} etcd's API does not know Consul's header. */
export const tokenHeader = (path) => (path.startsWith("/v3/") ? "Grpc-Metadata-Token" : "X-Consul-Token");

function errorMessage(text, code) {
  try {
    const { message, Errors } = JSON.parse(text);
    return message ?? Errors.map(({ What }) => What).join("; ");
  } catch {
    return text.trim() || `The agent rejected the request without a reason (${code})`;
  }
}

/** @typedef {[method: string, path: string, body?: *]} Call The arguments of `request` and `curl`. */

/**
 * Sends a request. An error has the `status` of the response, if there was one.
 * @param {string} method
 * @param {string} path
 * @param {*} [body] Text and bytes are sent unchanged, anything else as JSON.
 * @param {{signal?: AbortSignal, secret?: string}} [options]
 * @returns {Promise<Response>}
 */
export async function request(method, path, body, { signal, secret = token } = {}) {
  const isRaw = body == null || typeof body === "string" || body instanceof Uint8Array;
  const response = await fetch(path, {
    method,
    headers: secret ? { [tokenHeader(path)]: secret } : {},
    body: isRaw ? body : JSON.stringify(body),
    cache: "no-store",
    signal,
  }).catch((cause) => {
    const effect = method === "GET" ? "" : `: ${UNCERTAIN}`;
    throw new Error(UNREACHABLE + effect, { cause });
  });
  if (response.ok) return response;
  const message = errorMessage(await response.text(), response.status).replace(/^etcdserver: /, "");
  const isUncertain = method !== "GET" && response.status >= 500 && TIMEOUT.test(message);
  const error = new Error(isUncertain ? `The cluster did not respond in time: ${UNCERTAIN}` : message);
  throw Object.assign(error, { status: response.status });
}

/** @type {(...args: Parameters<typeof request>) => Promise<any>} */
export const json = async (...args) => (await request(...args)).json();

/**
 * @typedef {Object} Entry
 * @property {*} [data] Undefined until the first response, and after the agent has refused.
 * @property {Error & {status?: number}} [error]
 * @property {boolean} [stale] True while `data` belongs to an earlier path of the same slot.
 */

/**
 * Returns the latest response for a path. Requests it again when `version` changes and after each
 * action, and draws the page when it arrives.
 * @param {string} path
 * @param {*} version
 * @param {Object} [options]
 * @param {number} [options.every] Minimum milliseconds between requests for new versions.
 * @param {string} [options.slot] Paths of one slot replace each other without a blank page between.
 * @param {(path: string) => Promise<*>} [options.load] Replaces the GET request for JSON.
 * @returns {Entry}
 */
export function live(path, version, { every = 0, slot = path, load = (url) => json("GET", url) } = {}) {
  // Pages may load one path into different shapes, so the loader's source is part of the key.
  const key = `${slot} ${load}`;
  const entry = cache.get(key) ?? {};
  cache.set(key, entry);
  entry.used = Date.now();
  entry.stale = entry.path !== path;
  const age = entry.used - entry.requested;
  const isDue = entry.stale || entry.generation !== generation
    || (entry.version !== version && age >= every) || (entry.error && age > RETRY_MS);
  if (isDue && !entry.busy) {
    const loaded = { path, version, generation, busy: false };
    Object.assign(entry, { busy: true, requested: entry.used });
    load(path).then(
      (data) => ({ data, error: undefined }),
      // Data survives an outage, which the header reports, but not a refusal.
      (error) => ({ error, data: error.status || entry.stale ? undefined : entry.data }),
    ).then((result) => {
      Object.assign(entry, loaded, result);
      draw();
    });
  }
  return entry;
}

/** Requests everything on the page again. */
export function refresh() {
  generation += 1;
  draw();
}

/**
 * Yields the lines of a streamed response, in batches as they arrive.
 * @type {(path: string, signal: AbortSignal) => AsyncGenerator<string[]>}
 */
export async function* lines(path, signal) {
  const response = await request("GET", path, null, { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read().catch((cause) => {
      throw new Error(UNREACHABLE, { cause });
    });
    if (done) return;
    const batch = (rest + value).split("\n");
    rest = batch.pop();
    yield batch;
  }
}

function update(fields, isComplete) {
  if (isComplete) Object.keys(status).forEach((name) => delete status[name]);
  Object.assign(status, fields);
  Object.assign(connection, { updated: Date.now(), error: "" });
  for (const [slot, entry] of cache) {
    if (Date.now() - entry.used > CACHE_MS) cache.delete(slot);
  }
  draw();
}

const pause = (milliseconds, signal) =>
  new Promise((resolve) => {
    setTimeout(resolve, milliseconds);
    signal.addEventListener("abort", resolve);
  });

async function readStatus(controller) {
  const { signal } = controller;
  // A browser opens six connections to a host. Hidden tabs leave them to the others.
  if (document.hidden) {
    update(await json("GET", "/status", null, { signal }), true);
    return pause(STREAM_TIMEOUT_MS, signal);
  }
  const expire = () => {
    connection.error = UNREACHABLE;
    controller.abort();
  };
  let timer = setTimeout(expire, STREAM_TIMEOUT_MS);
  let isFirst = true;
  try {
    for await (const batch of lines("/status/stream", signal)) {
      clearTimeout(timer);
      timer = setTimeout(expire, STREAM_TIMEOUT_MS);
      for (const line of batch) {
        update(JSON.parse(line), isFirst);
        isFirst = false;
      }
    }
  } finally {
    clearTimeout(timer);
  }
  throw new Error("The agent has stopped");
}

/** Follows the agent's status for as long as the page is open. */
export async function follow() {
  document.addEventListener("visibilitychange", () => stream.abort());
  for (;;) {
    stream = new AbortController();
    try {
      await readStatus(stream);
    } catch (error) {
      if (stream.signal.aborted) continue;
      connection.error = error.message;
      draw();
      await pause(1000, stream.signal);
    }
  }
}
