// The map of services, with a line for the calls from each caller to each callee.

import { milliseconds, perSecond } from "./charts.js";
import { h, svg } from "./dom.js";
import { number, plural } from "./format.js";
import { layOut } from "./graph.js";
import { href } from "./route.js";

const BOX_WIDTH = 148;
const BOX_HEIGHT = 36;
const GAP = 132;
const MARGIN = 4;
const MAX_LABEL_CHARS = 18;
/** With more lines, only those that fail have a label. */
const MAX_LABELLED = 20;
/** The lines of a legible map of all services, and of each side of a single one. */
const MAX_LINES = 30;
const MAX_LINES_PER_SIDE = 10;

/** @type {(ratio: number) => string} */
export const percent = (ratio) => (ratio > 0 && ratio < 0.001 ? "<0.1%" : `${+(ratio * 100).toFixed(1)}%`);

/** @type {(row: {caller: string, callee: string}) => string} */
export const callsUrl = ({ caller, callee }) => href("calls", "", { caller, callee });

/** @type {(row: Object) => string} A word or two for the badge of a row with figures of calls. */
export function callState({ level, requests, hosts_without_instance, has_instance, ejected_by }) {
  if (hosts_without_instance > 0 || has_instance === false) return "no instance";
  if (ejected_by > 0) return `ejected by ${plural(ejected_by, "host")}`;
  return { critical: "failing", warning: "errors", passing: requests > 0 ? "passing" : "idle" }[level];
}

/** @type {(row: Object) => string} */
export const callLevel = ({ level, requests }) => (level === "passing" && requests === 0 ? "neutral" : level);

const isFailing = ({ level }) => level !== "passing";
const boxId = (name, { isNode = false, side = "" } = {}) => JSON.stringify([name, isNode, side]);

/** Returns the lines of all services if they fit, or else the failing ones, or else the busiest. */
function selectFromAll(calls) {
  const toLine = (row) => ({ row, from: boxId(row.caller, { isNode: row.caller_is_node }), to: boxId(row.callee) });
  if (calls.length <= MAX_LINES) return { lines: calls.map(toLine), note: "" };
  const failing = calls.filter(isFailing);
  const rows = (failing.length > 0 ? failing : calls).slice(0, MAX_LINES / 2);
  const kind = failing.length > 0 ? `worst of ${number(failing.length)} failing` : `busiest of ${number(calls.length)}`;
  return { lines: rows.map(toLine), note: `The ${rows.length} ${kind}. Choose a service to see all of its own. ` };
}

/** Returns the lines to and from one service. Its callers stay on the left, even if it calls them too. */
function selectAround(calls, service) {
  const incoming = calls.filter(({ callee }) => callee === service || callee.startsWith(`${service}@`));
  const outgoing = calls.filter((row) => row.caller_services.includes(service) && !incoming.includes(row));
  const callerId = (row, side) => boxId(row.caller, { isNode: row.caller_is_node, side });
  const lines = [
    ...incoming.slice(0, MAX_LINES_PER_SIDE).map((row) => ({ row, from: callerId(row, "in"), to: boxId(row.callee) })),
    ...outgoing.slice(0, MAX_LINES_PER_SIDE)
      .map((row) => ({ row, from: callerId(row), to: boxId(row.callee, { side: "out" }) })),
  ];
  const total = incoming.length + outgoing.length;
  return { lines, note: lines.length < total ? `The ${lines.length} worst and busiest of ${number(total)}. ` : "" };
}

const leftOf = ({ column }) => MARGIN + column * (BOX_WIDTH + GAP);

function outline(path) {
  const curves = path.slice(1).map((slot, at) => {
    const [start, end] = [path[at], leftOf(slot)];
    const middle = end - GAP / 2;
    return `H${end - GAP}C${middle},${start.y} ${middle},${slot.y} ${end - (slot.id ? 7 : 0)},${slot.y}`;
  });
  return `M${leftOf(path[0]) + BOX_WIDTH},${path[0].y}${curves.join("")}`;
}

/** Puts a label where its line is farthest from its neighbours: at the end with fewer lines. */
function label(row, [start, next]) {
  const [along, down] = start.after.length > next.before.length ? [0.68, 0.8] : [0.32, 0.2];
  const [x, y] = [leftOf(next) - GAP * (1 - along), start.y + (next.y - start.y) * down];
  if (row.errors > 0 && isFailing(row)) return svg("text", { x, y: y - 6 }, `${percent(row.error_ratio)} errors`);
  return svg("text", { x, y: y - 6 }, isFailing(row) || row.requests === 0 ? callState(row) : perSecond(row.rate));
}

function line(row, path, { maxRate, hasLabel }) {
  const figures = `${perSecond(row.rate)}, ${percent(row.error_ratio)} errors, p99 ${milliseconds(row.p99_ms)}`;
  const title = `${row.caller} to ${row.callee}: ${callState(row)}, ${figures}`;
  const [d, end] = [outline(path), path.at(-1)];
  return svg("a", { class: `line ${callLevel(row)}`, href: callsUrl(row), key: callsUrl(row), "aria-label": title },
    svg("title", null, title),
    svg("path", { class: "target", d }),
    svg("path", { class: "stroke", d, "stroke-width": (1.5 + 2.5 * row.rate / (maxRate || 1)).toFixed(1) }),
    svg("path", { class: "arrow", d: `M${leftOf(end)},${end.y}l-9,-5v10z` }),
    (hasLabel || isFailing(row)) && label(row, path));
}

function box(slot, service) {
  const [name, isNode, side] = JSON.parse(slot.id);
  const characters = [...name];
  const text = characters.length > MAX_LABEL_CHARS ? `${characters.slice(0, MAX_LABEL_CHARS - 1).join("")}…` : name;
  // A box of several services, or of another datacenter, leads to the first name.
  const url = isNode ? href("node", name) : href("traffic", name.split(/, |@/)[0]);
  const kind = isNode ? "node" : name === service && !side ? "focus" : "";
  const [x, title] = [leftOf(slot), isNode ? `node ${name}` : name];
  return svg("a", { class: `vertex ${kind}`, href: url, "aria-label": title },
    svg("title", null, title),
    svg("rect", { x, y: slot.y - BOX_HEIGHT / 2, width: BOX_WIDTH, height: BOX_HEIGHT, rx: isNode ? 2 : 8 }),
    svg("text", { x: x + BOX_WIDTH / 2, y: slot.y + 4.5 }, text));
}

/**
 * Draws all calls, or those of one service, as far as they are legible. The note says what is left out.
 * @type {(calls: Object[], service: string) => {map: import("./dom.js").Content, note: string}}
 */
export function callMap(calls, service) {
  const { lines, note } = service ? selectAround(calls, service) : selectFromAll(calls);
  if (lines.length === 0) return { map: null, note };
  // By name, so that the boxes stay in place while the rates change.
  lines.sort((a, b) => (a.from + a.to).localeCompare(b.from + b.to));
  const { boxes, paths, columns, height } = layOut(lines);
  const width = leftOf({ column: columns }) - GAP + MARGIN;
  const style = { maxRate: Math.max(...lines.map(({ row }) => row.rate)), hasLabel: lines.length <= MAX_LABELLED };
  // Failing lines are drawn last, over the others.
  const drawn = [false, true].flatMap((fails) =>
    lines.map(({ row }, at) => isFailing(row) === fails && line(row, paths[at], style)));
  const map = h("div", { class: "scroll call-map", tabindex: 0, role: "group", "aria-label": "Map of calls" },
    svg("svg", { width, height, viewBox: `0 0 ${width} ${height}` },
      svg("g", null, drawn),
      svg("g", null, boxes.map((slot) => box(slot, service)))));
  return { map, note };
}
