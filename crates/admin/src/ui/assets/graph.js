// Lays out a small directed graph from left to right, by Sugiyama's method: break the cycles, put each
// box into a column behind its callers, and order the columns so that few lines cross.

/** @typedef {{from: string, to: string}} Edge */
/** @typedef {{id?: string, column: number, height: number, y: number, before: Slot[], after: Slot[]}} Slot */

const BOX_SLOT = 64;
/** A line that skips a column gets a slot in it, so that it passes between the boxes. */
const LINE_SLOT = 30;
const SWEEPS = 4;
/** Ends the ID of a box that repeats another, at the end of a cycle. */
const COPY = "\n";

/** Redirects each edge that closes a cycle to a copy of its target, so that all lines point right. */
function breakCycles(edges) {
  const targets = new Map();
  const open = new Set();
  const done = new Set();
  const visit = (id) => {
    if (done.has(id)) return;
    done.add(id);
    open.add(id);
    for (const edge of edges.filter(({ from }) => from === id)) {
      targets.set(edge, open.has(edge.to) ? edge.to + COPY : edge.to);
      visit(edge.to);
    }
    open.delete(id);
  };
  const isCalled = (id) => edges.some(({ to }) => to === id);
  const callers = edges.map(({ from }) => from);
  [...callers.filter((id) => !isCalled(id)), ...callers].forEach(visit);
  return edges.map((edge) => ({ from: edge.from, to: targets.get(edge) }));
}

/** Returns the column of each box. One that nobody calls stands just before its nearest callee. */
function assignColumns(edges) {
  const columns = new Map();
  const columnOf = (id) => {
    if (!columns.has(id)) {
      const callers = edges.filter(({ to }) => to === id);
      columns.set(id, Math.max(0, ...callers.map(({ from }) => columnOf(from) + 1)));
    }
    return columns.get(id);
  };
  edges.forEach(({ to }) => columnOf(to));
  for (const [id] of [...columns].filter(([, column]) => column === 0)) {
    columns.set(id, Math.min(...edges.filter(({ from }) => from === id).map(({ to }) => columns.get(to))) - 1);
  }
  return columns;
}

const heightOf = (slots) => slots.reduce((sum, slot) => sum + slot.height, 0);

/** Centres the slots of a column, in their order. */
function stack(slots, height) {
  let top = (height - heightOf(slots)) / 2;
  for (const slot of slots) {
    slot.y = top + slot.height / 2;
    top += slot.height;
  }
}

/** Moves each slot toward the mean of its neighbours, from the left and from the right in turn. */
function reduceCrossings(columns, height) {
  for (let sweep = 0; sweep < SWEEPS; sweep += 1) {
    const side = sweep % 2 === 0 ? "after" : "before";
    const mean = (slot) =>
      slot[side].length > 0 ? slot[side].reduce((sum, { y }) => sum + y, 0) / slot[side].length : slot.y;
    for (const slots of side === "after" ? columns.toReversed() : columns) {
      stack(slots.sort((a, b) => mean(a) - mean(b)), height);
    }
  }
}

/**
 * Returns the boxes, and for each edge the slots that its line passes. The same edges in the same
 * order always give the same layout.
 * @type {(edges: Edge[]) => {boxes: Slot[], paths: Slot[][], columns: number, height: number}}
 */
export function layOut(edges) {
  const acyclic = breakCycles(edges);
  const columns = [];
  const addSlot = (column, id) => {
    const slot = { id, column, height: id ? BOX_SLOT : LINE_SLOT, y: 0, before: [], after: [] };
    (columns[column] ??= []).push(slot);
    return slot;
  };
  const boxes = new Map([...assignColumns(acyclic)].map(([id, column]) =>
    [id, addSlot(column, id.endsWith(COPY) ? id.slice(0, -COPY.length) : id)]));
  const paths = acyclic.map(({ from, to }) => {
    const path = [boxes.get(from)];
    const end = boxes.get(to);
    while (path.at(-1) !== end) {
      const last = path.at(-1);
      const next = last.column + 1 === end.column ? end : addSlot(last.column + 1);
      last.after.push(next);
      next.before.push(last);
      path.push(next);
    }
    return path;
  });
  const height = Math.max(...columns.map(heightOf));
  columns.forEach((slots) => stack(slots, height));
  reduceCrossings(columns, height);
  return { boxes: [...boxes.values()], paths, columns: columns.length, height };
}
