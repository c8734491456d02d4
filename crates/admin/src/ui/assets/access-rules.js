// The editor for a policy's rules, which numbers the lines and marks the one with an error.

import { h } from "./dom.js";

/** Returns the index of the line that an error of the agent refers to, or -1. */
function findErrorLine(message, lines) {
  const position = /ACL rules: (?:At|line) (\d+):/.exec(message);
  if (position) return Math.min(Number(position[1]), lines.length) - 1;
  // The error for a wrong level has no position, but quotes the rule.
  const quoted = /Invalid (\w+) policy: (".*") is given (".*"), not one of/.exec(message);
  if (!quoted) return -1;
  const [, resource, name, level] = quoted;
  const code = lines.map((line) => line.replace(/^\s*(#|\/\/).*/, ""));
  const rule = code.findIndex((line) => line.includes(resource) && line.includes(name));
  return level === '""' ? rule : code.findIndex((line, at) => at >= rule && line.includes(level));
}

/**
 * Returns the field `Rules` of a dialog, and a function that shows an error at its line.
 * @type {(rules: string) => {field: Node, markError: (error: Error) => void}}
 */
export function rulesEditor(rules) {
  // A text area cannot style its lines, so it lies over an invisible copy that wraps the same way.
  const backdrop = h("div", { class: "lines", "aria-hidden": "true" });
  const placeholder = 'service "web" {\n  policy = "read"\n}';
  const input = h("textarea", { name: "Rules", spellcheck: "false", placeholder, oninput: copyLines }, rules);

  function copyLines() {
    input.ariaInvalid = null;
    backdrop.replaceChildren(...input.value.split("\n").map((line) => h("div", null, line)));
  }

  function markError({ message }) {
    const lines = input.value.split("\n");
    const at = findErrorLine(message, lines);
    if (at < 0) return;
    const end = lines.slice(0, at + 1).join("\n").length;
    input.ariaInvalid = "true";
    input.setSelectionRange(end, end);
    input.focus();
    backdrop.children[at].className = "critical";
    backdrop.children[at].scrollIntoView({ block: "center" });
  }

  copyLines();
  const editor = h("div", { class: "rules" }, h("div", null, backdrop, input));
  return { field: h("label", null, h("span", null, "Rules, in HCL or JSON"), editor), markError };
}
