// Compares, edits and formats text values without changing what the user did not change.

/** Maximum added and removed lines that a comparison looks for. Its memory grows with the square. */
const MAX_EDITS = 2000;
/** Maximum nesting of JSON that is formatted. Indentation multiplies its size. */
const MAX_DEPTH = 64;

/**
 * Returns the index pairs of the lines that two lists share, by Myers' algorithm. Returns none if
 * the lists differ in more than `MAX_EDITS` lines.
 * @type {(old: string[], now: string[]) => number[][]}
 */
function commonLines(old, now) {
  // For each diagonal: how far the best path reaches in `old`, and its last run of equal lines.
  const paths = new Map([[1, { end: 0, run: null }]]);
  for (let edits = 0; edits <= MAX_EDITS; edits++) {
    for (let diagonal = -edits; diagonal <= edits; diagonal += 2) {
      const removal = paths.get(diagonal - 1);
      const insertion = paths.get(diagonal + 1);
      const inserts = !removal || (insertion && removal.end < insertion.end);
      const start = inserts ? insertion.end : removal.end + 1;
      let end = start;
      while (end < old.length && old[end] === now[end - diagonal]) end++;
      const previous = (inserts ? insertion : removal).run;
      const run = end > start ? { start, end, diagonal, previous } : previous;
      if (end >= old.length && end - diagonal >= now.length) return pairsOf(run);
      paths.set(diagonal, { end, run });
    }
  }
  return [];
}

function pairsOf(lastRun) {
  const pairs = [];
  for (let run = lastRun; run; run = run.previous) {
    for (let at = run.end - 1; at >= run.start; at--) pairs.push([at, at - run.diagonal]);
  }
  return pairs.reverse();
}

/**
 * Compares two texts by lines. The lines keep their endings, so a change of those is a difference.
 * @type {(before: string, after: string) => {mark: string, line: string}[]}
 */
export function difference(before, after) {
  const split = (text) => text.match(/[^\n]*\n|[^\n]+/g) ?? [];
  const old = split(before);
  const now = split(after);
  const lines = [];
  let i = 0;
  let j = 0;
  for (const [oldAt, nowAt] of [...commonLines(old, now), [old.length, now.length]]) {
    while (i < oldAt) lines.push({ mark: "-", line: old[i++] });
    while (j < nowAt) lines.push({ mark: "+", line: now[j++] });
    if (i < old.length) lines.push({ mark: " ", line: old[i] });
    i++;
    j++;
  }
  return lines;
}

const BOM = "\ufeff";
const LINE_ENDING = /\r\n|\r|\n/g;

/**
 * Returns a text as a `textarea` holds it: with LF alone, and without a byte order mark.
 * @type {(text: string) => string}
 */
export const toEditable = (text) => text.replace(/^\ufeff/, "").replace(LINE_ENDING, "\n");

/**
 * Undoes `toEditable` for an edited text. Each line keeps its ending, a changed line has that of the
 * line it replaces, and a new line that of its neighbor.
 * @type {(original: string, edited: string) => string}
 */
export function fromEditable(original, edited) {
  const endings = original.match(LINE_ENDING) ?? [];
  const old = toEditable(original).split("\n");
  const now = edited.split("\n");
  const origins = [];
  let next = 0;
  for (const [oldAt, nowAt] of [...commonLines(old, now), [old.length, now.length]]) {
    while (origins.length < nowAt) origins.push(Math.max(0, Math.min(next++, oldAt - 1)));
    origins.push(oldAt);
    next = oldAt + 1;
  }
  let ending = "";
  const lines = now.slice(0, -1).map((line, at) => {
    const own = endings[origins[at]] ?? endings.at(-1) ?? "\n";
    // CR and then an empty line with LF would read as one CRLF.
    const wouldMerge = ending === "\r" && line === "" && own === "\n";
    if (!wouldMerge) ending = own;
    return line + ending;
  });
  return (original.startsWith(BOM) ? BOM : "") + lines.join("") + now.at(-1);
}

/**
 * Names the invisible properties of a text, such as "CRLF, final newline".
 * @type {(text: string) => string}
 */
export function describeText(text) {
  const names = { "\r\n": "CRLF", "\n": "LF", "\r": "CR" };
  const endings = [...new Set(text.match(LINE_ENDING))].map((ending) => names[ending]).join(" and ");
  const last = /[\r\n]$/.test(text) ? "final newline" : "no final newline";
  return [text.startsWith(BOM) ? "UTF-8 with BOM" : "UTF-8", endings, last].filter(Boolean).join(", ");
}

/**
 * Parses JSON into a tree of its source tokens, or throws. `JSON.parse` would round numbers,
 * reorder numeric names and drop duplicate ones.
 */
function parseTokens(text) {
  const source = text.replace(/^\ufeff/, "");
  const tokens = source.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{}]|[^\s,:[\]{}]+/g);
  const next = () => tokens.next().value[0];
  const parse = (token, depth) => {
    if (depth > MAX_DEPTH) throw new RangeError("nested too deeply");
    const close = { "[": "]", "{": "}" }[token];
    const children = [];
    for (let inner; close && (inner = next()) !== close;) {
      const name = token === "{" ? inner : undefined;
      children.push({ name, ...parse(name ? next() : inner, depth + 1) });
    }
    return { token, close, children };
  };
  JSON.parse(source);
  return parse(next(), 0);
}

function writeJson({ token, close = "", children }, indent) {
  if (children.length === 0) return token + close;
  const inner = `${indent}  `;
  const write = (child) => inner + (child.name ? `${child.name}: ` : "") + writeJson(child, inner);
  return `${token}\n${children.map(write).join(",\n")}\n${indent}${close}`;
}

/** Drops the quotes of a string only if no YAML version reads it as something else. */
function yamlScalar(token) {
  const isPlain = /^"[a-z/]([\w /.-]*\w)?"$/i.test(token);
  const isKeyword = /^"(true|false|null|yes|no|on|off|y|n)"$/i.test(token);
  return isPlain && !isKeyword ? token.slice(1, -1) : token;
}

function writeYaml({ token, close = "", children }, indent) {
  if (children.length === 0) return yamlScalar(token) + close;
  const inner = `${indent}  `;
  const write = (child) => {
    const value = writeYaml(child, inner);
    if (!child.name) return `- ${value}`;
    return `${yamlScalar(child.name)}:${child.children.length > 0 ? `\n${inner}` : " "}${value}`;
  };
  return children.map(write).join(`\n${indent}`);
}

/**
 * Indents JSON, or writes it as YAML. Numbers, escapes and the order of names stay as they are.
 * Returns null if the text is not JSON, or is nested too deeply.
 * @type {(text: string, format: "JSON" | "YAML") => string | null}
 */
export function formatJson(text, format) {
  try {
    return (format === "JSON" ? writeJson : writeYaml)(parseTokens(text), "");
  } catch {
    return null;
  }
}
