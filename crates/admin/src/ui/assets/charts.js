// Charts and sparklines of the history in `/status/traffic`.

import { live } from "./api.js";
import { draw, h, svg } from "./dom.js";
import { duration, number } from "./format.js";
import { card, muted } from "./widgets.js";

/**
 * @typedef {Object} Series
 * @property {string} label
 * @property {"requests" | "errors" | "latency"} kind
 * @property {(?number)[]} values One per interval, oldest first. Null leaves a gap.
 */

const POLL_MS = 2500;
/** The lengths of the time axis, which grows with the agent's history. */
const WINDOWS_S = [30, 60, 120, 240, 360, 480];

/** The interval under the pointer, counted back from the newest. All charts of a page share it. */
let cursor = null;
addEventListener("hashchange", () => (cursor = null));

/** @returns {import("./api.js").Entry} */
export const traffic = () => live("/status/traffic", Math.floor(Date.now() / POLL_MS));

/** At most three significant digits, but all of a whole number. */
const rounded = (value) => number(value >= 100 ? Math.round(value) : +value.toPrecision(3));

/** @type {(value: ?number) => string} */
export const milliseconds = (value) => (value == null ? "–" : `${rounded(value)} ms`);

/** @type {(value: ?number) => string} */
export const perSecond = (value) => (value == null ? "–" : `${rounded(value)}/s`);

/** @type {(figures: Object) => string} The rate of the last minute. The agent rounds it to tenths. */
export function recentRate({ rate, recent_errors, p50_ms }) {
  const hadRequests = recent_errors > 0 || p50_ms != null;
  return rate === 0 && hadRequests ? "<0.1/s" : perSecond(rate);
}

/** @type {(history: Object, counts: Object, label?: string) => Series[]} Requests and errors. */
export function rates({ interval_s }, { requests, errors }, label = "Requests") {
  const toRate = (count) => count / interval_s;
  return [
    { label, kind: "requests", values: requests.map(toRate) },
    { label: "Errors", kind: "errors", values: errors.map(toRate) },
  ];
}

/** Returns the number of intervals on the time axis. */
function windowOf({ interval_s, capacity, api }) {
  const windows = WINDOWS_S.map((seconds) => seconds / interval_s);
  return windows.find((intervals) => intervals >= api.requests.length - 1) ?? capacity;
}

/** Returns the end of a value axis: a number whose half is round too. */
function axisMax(values) {
  const max = Math.max(0, ...values) || 1;
  const power = 10 ** Math.floor(Math.log10(max));
  return [1, 2, 3, 4, 6, 8, 10].find((step) => step * power >= max) * power;
}

/** Splits values at their gaps, into runs of points in a square of 100. */
function runsOf(values, intervals, max) {
  const runs = [[]];
  values.forEach((value, index) => {
    const x = 100 - (100 * (values.length - 1 - index)) / intervals;
    if (value == null) runs.push([]);
    else runs.at(-1).push([x.toFixed(2), (100 - (100 * value) / max).toFixed(1)]);
  });
  return runs.filter((run) => run.length > 0);
}

function plot(series, intervals, max) {
  const paths = series.map(({ kind, values }) => {
    const runs = runsOf(values, intervals, max);
    // A path of length 0 is a dot, so that a single value shows.
    const line = runs.map((run) => `M${run.join("L")}h0`).join("");
    const area = runs.map((run) => `M${run[0][0]},100L${run.join("L")}V100z`).join("");
    return svg("g", { class: `series ${kind}${values.some(Boolean) ? "" : " flat"}` },
      svg("path", { class: "area", d: area }),
      svg("path", { class: "line", d: line }));
  });
  return svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, paths);
}

/** @type {(history: Object, series: Series, format: (value: number) => string) => Node} */
export function sparkline(history, series, format) {
  const peak = Math.max(0, ...series.values);
  const intervals = windowOf(history);
  const period = duration(intervals * history.interval_s);
  const label = `${series.label} in the last ${period}: ${peak ? `up to ${format(peak)}` : "none"}`;
  return svg("svg", { class: "sparkline", role: "img", "aria-label": label },
    svg("title", null, label),
    plot([series], intervals, peak || 1));
}

function axes(max, seconds) {
  const valueTicks = [0, 0.5, 1].map((share) => {
    const y = `${100 - 100 * share}%`;
    return [
      svg("line", { class: "grid", x2: "100%", y1: y, y2: y }),
      svg("text", { x: -8, y, dy: 4, "text-anchor": "end" }, tickLabel(max * share)),
    ];
  });
  const timeTicks = ["start", "middle", "end"].map((anchor, index) =>
    svg("text", { x: `${50 * index}%`, y: "100%", dy: 17, "text-anchor": anchor },
      anchor === "end" ? "now" : ageLabel(seconds * (1 - index / 2))));
  return [valueTicks, timeTicks];
}

const ageLabel = (seconds) => (seconds < 60 ? `−${seconds} s` : `−${seconds / 60} min`);

const tickLabel = (value) =>
  value.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 2 });

function crosshair(series, age, intervals, max) {
  const x = `${100 - (100 * age) / intervals}%`;
  const dots = series.map(({ kind, values }) => {
    const value = values.at(-1 - age);
    const y = `${100 - (100 * value) / max}%`;
    return value != null && svg("circle", { class: kind, cx: x, cy: y, r: 3.5 });
  });
  return svg("g", { class: "crosshair" }, svg("line", { x1: x, x2: x, y2: "100%" }), dots);
}

function moveCursor(age) {
  if (age === cursor) return;
  cursor = age;
  draw();
}

/** Returns the handlers with which the pointer and the arrow keys pick an interval. */
function cursorHandlers(intervals, count) {
  const moveTo = (age) => moveCursor(Math.max(0, Math.min(count - 1, Math.round(age))));
  const point = ({ clientX, currentTarget }) => {
    const { right, width } = currentTarget.firstChild.getBoundingClientRect();
    moveTo(((right - clientX) / width) * intervals);
  };
  const step = ({ key }) => {
    const direction = { ArrowLeft: 1, ArrowRight: -1 }[key];
    if (direction) moveTo((cursor ?? 0) + direction);
  };
  const leave = () => moveCursor(null);
  return { onpointermove: point, onpointerdown: point, onkeydown: step, onmouseleave: leave, onblur: leave };
}

/**
 * A card with a chart. Its legend has the newest values, or those under the pointer.
 * @param {Object} history
 * @param {{title: string, unit: string, series: Series[], format?: (value: ?number) => string}} spec
 * @returns {Node}
 */
export function chart(history, { title, unit, series, format = perSecond }) {
  const intervals = windowOf(history);
  const count = series[0].values.length;
  const max = axisMax(series.flatMap(({ values }) => values));
  const age = cursor ?? 0;
  const time = new Date(Date.parse(history.until) - age * history.interval_s * 1000);
  const legend = h("p", { class: "legend" },
    series.map(({ label, kind, values }) =>
      h("span", { class: kind }, h("i"), label, " ", h("b", null, format(values.at(-1 - age))))),
    cursor !== null && h("time", null, time.toLocaleTimeString("en-GB")));
  const label = `${title}, ${unit}. The arrow keys show earlier values.`;
  const props = { class: "plot", tabindex: 0, role: "img", "aria-label": label };
  return card({ key: title },
    h("div", { class: "chart" },
      h("h2", null, title, " ", muted(unit)),
      legend,
      h("div", { ...props, ...cursorHandlers(intervals, count) },
        svg("svg", null,
          axes(max, intervals * history.interval_s),
          plot(series, intervals, max),
          cursor !== null && crosshair(series, age, intervals, max)))));
}

/** @type {(...charts: Node[]) => Node} */
export const chartRow = (...charts) => h("div", { class: "charts", key: "charts" }, charts);
