// The map of services, with a line for the calls from each caller to each callee.

import { milliseconds, perSecond } from "./charts.js";
import { h, svg } from "./dom.js";
import { number, plural } from "./format.js";
import { layOut } from "./graph.js";
import { href } from "./route.js";

/** On a phone, a service with its callers and callees fits the screen, and the table has the figures. */
const WIDE = { boxWidth: 148, gap: 160, maxChars: 18, hasLabels: true };
const NARROW = { boxWidth: 84, gap: 24, maxChars: 10, hasLabels: false };
const BOX_HEIGHT = 36;
const MARGIN = 2;
/** The places for a label, as fractions of a line's first curve, and the room that it needs. */
const LABEL_PLACES = [0.5, 0.68, 0.32];
const LABEL_ROOM = { x: 62, y: 15 };
/** The lines of a legible map of all services, and of each side of a single one. */
const MAX_LINES = 30;
const MAX_LINES_PER_SIDE = 10;

/** @type {(ratio: number) => string} */
export const percent = (ratio) => (ratio > 0 && ratio < 0.001 ? "<0.1%" : `${+(ratio * 100).toFixed(1)}%`);

/** @type {(row: {caller: string, callee: string}) => string} */
export const callsUrl = ({ caller, callee }) => href("calls", "", { caller, callee });

/** @type {(row: Object) => string} A word or two for the badge of a row with figures of calls. */
export function callState(row) {
  const { level, requests, errors, hosts_without_instance, has_instance, ejected_by } = row;
  if (hosts_without_instance > 0 || has_instance === false) return "no instance";
  if (ejected_by > 0) return `ejected by ${plural(ejected_by, "host")}`;
  if (level === "warning" && row.hosts_failing_open > 0) return "fails open";
  if (level === "warning" && row.hosts_with_suspect > 0) return "silent instance";
  if (level === "warning" && errors === 0) return "degraded";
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

const size = () => (innerWidth <= 600 ? NARROW : WIDE);
const leftOf = ({ column }) => MARGIN + column * (size().boxWidth + size().gap);

function outline(path) {
  const { boxWidth, gap } = size();
  const curves = path.slice(1).map((slot, at) => {
    const [start, end] = [path[at], leftOf(slot)];
    const middle = end - gap / 2;
    return `H${end - gap}C${middle},${start.y} ${middle},${slot.y} ${end - (slot.id ? 7 : 0)},${slot.y}`;
  });
  return `M${leftOf(path[0]) + boxWidth},${path[0].y}${curves.join("")}`;
}

/** Returns the point of a line's first curve at the parameter `t`, as `outline` draws it. */
function pointAt([start, next], t) {
  const along = 1.5 * t * (1 - t) + t ** 3;
  return { x: leftOf(next) - size().gap * (1 - along), y: start.y + (next.y - start.y) * t * t * (3 - 2 * t) };
}

/** Gives each line a `label` where it covers no other. Failing lines choose first. */
function placeLabels(lines) {
  const taken = [];
  const isFree = ({ x, y }) =>
    taken.every((other) => Math.abs(x - other.x) >= LABEL_ROOM.x || Math.abs(y - other.y) >= LABEL_ROOM.y);
  for (const line of lines.toReversed()) {
    line.label = LABEL_PLACES.map((t) => pointAt(line.path, t)).find(isFree);
    if (line.label) taken.push(line.label);
  }
}

function labelText(row) {
  if (row.errors > 0 && isFailing(row)) return `${percent(row.error_ratio)} errors`;
  return isFailing(row) || row.requests === 0 ? callState(row) : perSecond(row.rate);
}

function drawLine({ row, path }, maxRate) {
  const figures = `${perSecond(row.rate)}, ${percent(row.error_ratio)} errors, p99 ${milliseconds(row.p99_ms)}`;
  const title = `${row.caller} to ${row.callee}: ${callState(row)}, ${figures}`;
  const [d, end] = [outline(path), path.at(-1)];
  return svg("a", { class: `line ${callLevel(row)}`, href: callsUrl(row), key: callsUrl(row), "aria-label": title },
    svg("title", null, title),
    svg("path", { class: "target", d }),
    svg("path", { class: "stroke", d, "stroke-width": (1.5 + 2 * row.rate / (maxRate || 1)).toFixed(1) }),
    svg("path", { class: "arrow", d: `M${leftOf(end)},${end.y}l-9,-5v10z` }));
}

/** Labels are a layer of their own, so that no line crosses one. */
const drawLabel = ({ row, label }) =>
  label && svg("text", { class: `label ${callLevel(row)}`, x: label.x, y: label.y + 4 }, labelText(row));

function drawBox(slot, service) {
  const { boxWidth: width, maxChars } = size();
  const [name, isNode, side] = JSON.parse(slot.id);
  const characters = [...name];
  const text = characters.length > maxChars ? `${characters.slice(0, maxChars - 1).join("")}…` : name;
  // A box of several services, or of another datacenter, leads to the first name.
  const url = isNode ? href("node", name) : href("traffic", name.split(/, |@/)[0]);
  const kind = isNode ? "node" : name === service && !side ? "focus" : "";
  const [x, title] = [leftOf(slot), isNode ? `node ${name}` : name];
  return svg("a", { class: `vertex ${kind}`, href: url, "aria-label": title },
    svg("title", null, title),
    svg("rect", { x, y: slot.y - BOX_HEIGHT / 2, width, height: BOX_HEIGHT, rx: isNode ? 2 : 8 }),
    svg("text", { x: x + width / 2, y: slot.y + 4.5 }, text));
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
  const width = leftOf({ column: columns }) - size().gap + MARGIN;
  const maxRate = Math.max(...lines.map(({ row }) => row.rate));
  // Failing lines are drawn last, over the others.
  const placed = lines.map(({ row }, at) => ({ row, path: paths[at] }))
    .sort((a, b) => Number(isFailing(a.row)) - Number(isFailing(b.row)));
  if (size().hasLabels) placeLabels(placed);
  const map = h("div", { class: "scroll call-map", tabindex: 0, role: "group", "aria-label": "Map of calls" },
    svg("svg", { width, height, viewBox: `0 0 ${width} ${height}` },
      svg("g", null, placed.map((line) => drawLine(line, maxRate))),
      svg("g", { "aria-hidden": "true" }, placed.map(drawLabel)),
      svg("g", null, boxes.map((slot) => drawBox(slot, service)))));
  return { map, note };
}
