// Requests to this agent, and what the page knows of it.

/** The fields of `/status`, kept up to date by one stream. */
export const status = {};
/** When the agent was last heard, and why it is not. */
export const link = { heard: 0, error: "" };

let token = sessionStorage.getItem("token") ?? "";
let listener = () => {};
let stream = new AbortController();
const known = new Map();

export const hasToken = () => token !== "";

/** Keeps the token for this tab alone, and reads everything anew. */
export function setToken(secret) {
  token = secret;
  if (secret) sessionStorage.setItem("token", secret);
  else sessionStorage.removeItem("token");
  known.clear();
  stream.abort();
}

/** Where a path takes the token: etcd's API does not know Consul's header. */
const tokenHeader = (path) => (path.startsWith("/v3/") ? "Grpc-Metadata-Token" : "X-Consul-Token");

export async function request(method, path, body, signal) {
  const headers = token ? { [tokenHeader(path)]: token } : {};
  const isEncoded = body == null || typeof body === "string" || body instanceof Uint8Array;
  const response = await fetch(path, { method, headers, body: isEncoded ? body : JSON.stringify(body), signal, cache: "no-store" });
  if (response.ok) return response;
  const error = new Error((await response.text()).trim() || `HTTP status ${response.status}`);
  throw Object.assign(error, { status: response.status });
}

export const json = async (...call) => (await request(...call)).json();

/** The command line that sends the same request. */
export function curl(method, path, body) {
  const quoted = (text) => `'${text.replaceAll("'", "'\\''")}'`;
  const text = typeof body === "string" ? body : JSON.stringify(body);
  return ["curl", method === "GET" ? "" : `-X ${method}`,
    token && `-H "${tokenHeader(path)}: $REMORA_TOKEN"`, body != null && `-d ${quoted(text)}`,
    quoted(location.origin + path)].filter(Boolean).join(" ");
}

/** A command of `remora` for this agent. Arguments are quoted where a shell needs it. */
export function remora(...args) {
  const bare = /^[\w@%+=:,./-]+$/;
  const word = (arg) => (bare.test(arg) ? arg : `'${String(arg).replaceAll("'", "'\\''")}'`);
  const { protocol, host } = location;
  const usual = ["localhost:8500", "127.0.0.1:8500"].includes(host);
  const address = protocol === "https:" ? `https://${host}` : host;
  return ["remora", ...args.map(word), ...(usual ? [] : ["--http-addr", address])].join(" ");
}

/**
 * What a path returned last: `data`, or `error`. Reads it again when `version` has changed, and
 * the page is drawn once the answer is there.
 */
export function live(path, version, read = (response) => response.json()) {
  const entry = known.get(path) ?? {};
  known.set(path, entry);
  entry.used = Date.now();
  const due = entry.version !== version || (entry.error && entry.used - entry.asked > 3000);
  if (due && !entry.busy) {
    entry.busy = true;
    entry.asked = entry.used;
    request("GET", path).then(read).then(
      (data) => Object.assign(entry, { data, error: undefined }),
      // What the agent refuses to show now must not look fresh. Its silence is shown elsewhere.
      (error) => Object.assign(entry, { error, data: error.status ? undefined : entry.data }),
    ).finally(() => {
      Object.assign(entry, { version, busy: false });
      listener();
    });
  }
  return entry;
}

/** Forgets what no page has used for a minute. */
function forget() {
  for (const [path, entry] of known) if (Date.now() - entry.used > 60000) known.delete(path);
}

/** Yields the lines of a response that does not end. */
export async function* lines(path, signal, timeout) {
  const response = await request("GET", path, null, signal);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    let timer;
    const silence = new Promise((_, reject) => {
      if (timeout) timer = setTimeout(() => reject(new Error("The agent does not answer")), timeout);
    });
    const { done, value } = await Promise.race([reader.read(), silence]).finally(() => clearTimeout(timer));
    if (done) return;
    const parts = (rest + value).split("\n");
    rest = parts.pop();
    yield* parts;
  }
}

/** Takes fields of the status over; all of them if the answer is `whole`. */
function take(fields, whole) {
  if (whole) for (const name of Object.keys(status)) delete status[name];
  Object.assign(status, fields);
  Object.assign(link, { heard: Date.now(), error: "" });
  forget();
  listener();
}

/** Waits, but no longer than until the signal comes. */
const pause = (milliseconds, signal) =>
  new Promise((resolve) => {
    setTimeout(resolve, milliseconds);
    signal.addEventListener("abort", resolve);
  });

/** Follows the agent's status for ever. Calls `changed` after each line and each failure. */
export async function follow(changed) {
  listener = changed;
  document.addEventListener("visibilitychange", () => stream.abort());
  for (;;) {
    stream = new AbortController();
    const { signal } = stream;
    try {
      // A browser opens six connections to a host. Tabs that nobody sees leave them to the others.
      while (document.hidden && !signal.aborted) {
        take(await json("GET", "/status", null, signal), true);
        await pause(10000, signal);
      }
      let whole = true;
      for await (const line of lines("/status/stream", signal, 10000)) {
        take(JSON.parse(line), whole);
        whole = false;
      }
      link.error = "The agent has stopped";
    } catch (error) {
      if (signal.aborted) continue;
      link.error = error.status ? error.message : "The agent does not answer";
    }
    // Closes a connection that is silent.
    stream.abort();
    changed();
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}
