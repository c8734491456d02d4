// The log of this agent: its recent lines, and then each new one.

import { lines, status } from "./api.js";
import { draw, h } from "./dom.js";
import { plural } from "./format.js";
import { denied } from "./permissions.js";
import { route, setParams } from "./route.js";
import { remora } from "./shell.js";
import { banner, button, card, command, empty, pageHeader, searchBox, select } from "./widgets.js";

const LEVELS = ["error", "warn", "info", "debug", "trace"];
const TONES = { error: "critical", warn: "warning", debug: "neutral", trace: "neutral" };
const MAX_LINES = 1000;
const RETRY_MS = 3000;
/** A busy log is drawn this often, not for each line. */
const DRAW_MS = 100;

/** The open stream with its lines. It ends when the page is left. */
let stream = null;
let nextKey = 0;

function parse(line) {
  const { "@timestamp": time, "@level": level, "@module": module, "@message": message, ...fields } =
    JSON.parse(line);
  const details = Object.entries(fields).map(([name, value]) => ` ${name}=${value}`).join("");
  const text = `${time.slice(0, 23)}Z ${level.toUpperCase().padEnd(5)} ${module}: ${message}${details}`;
  return { key: nextKey++, level, text };
}

async function read(current) {
  const path = `/v1/agent/monitor?loglevel=${current.level}&logjson&recent`;
  let received = [];
  let timer = null;
  try {
    for await (const batch of lines(path, current.controller.signal)) {
      received = [...received, ...batch.map(parse)].slice(-MAX_LINES);
      Object.assign(current, { lines: received, error: "" });
      timer ??= setTimeout(() => {
        timer = null;
        draw();
      }, DRAW_MS);
    }
    current.error = "The log stream has ended";
  } catch (error) {
    if (current.controller.signal.aborted) return;
    current.error = error.message;
  }
  draw();
  setTimeout(() => stream === current && read(current), RETRY_MS);
}

function close() {
  stream?.controller.abort();
  stream = null;
}

addEventListener("hashchange", () => route().page !== "log" && close());
addEventListener("tokenchange", close);
// A browser opens six connections to a host. Hidden tabs leave them to the others.
document.addEventListener("visibilitychange", () => stream?.isPaused || close());

/** Resuming opens a new stream, which starts with the recent lines. */
function togglePause() {
  if (stream.isPaused) close();
  else {
    stream.isPaused = true;
    stream.controller.abort();
  }
  draw();
}

/** @type {(route: import("./route.js").Route) => import("./dom.js").Content} */
export function log({ params }) {
  const header = pageHeader({ title: "Log", lead: `The recent lines of ${status.node}, newest first.` });
  const reason = denied("operator", "", "read");
  if (reason) return [header, card({}, empty(reason))];
  if (document.hidden && !stream) return header;
  const level = LEVELS.find((known) => known === params.get("level")) ?? "info";
  if (stream?.level !== level) {
    close();
    stream = { level, controller: new AbortController(), lines: [], error: "", isPaused: false };
    read(stream);
  }
  const query = params.get("q") ?? "";
  const found = stream.lines
    .filter(({ text }) => text.toLowerCase().includes(query.toLowerCase()))
    .reverse();
  return [
    header,
    card({ key: "log" },
      h("div", { class: "toolbar" },
        searchBox("Search lines", query, (q) => setParams({ q })),
        select("Level", level, LEVELS, (next) => setParams({ level: next })),
        button(stream.isPaused ? "Resume" : "Pause", togglePause),
        h("span", { class: "count" }, plural(found.length, "line"))),
      banner("critical", stream.error),
      h("div", { class: "log mono", key: "lines", tabindex: 0, role: "group", "aria-label": "Log lines" },
        found.map((line) => h("div", { key: line.key, class: TONES[line.level] }, line.text)),
        found.length === 0 && empty(query ? "No line matches." : "No line at this level yet."))),
    command(remora("monitor", [], { "log-level": level, recent: true })),
  ];
}
