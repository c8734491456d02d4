// Actions: each one first states what will happen, and shows the equivalent command.

import { refresh } from "./api.js";
import { h } from "./dom.js";
import { button, command, notify } from "./widgets.js";

/**
 * @typedef {Object} Dialog
 * @property {string} title
 * @property {import("./dom.js").Content} text What will happen.
 * @property {import("./dom.js").Content} [details] Blocks below the text.
 * @property {Object[]} [fields] `name`, `label`, `hint`, and the attributes of an input. With `options`
 *   a menu, in which nothing is chosen unless it has a `value`; with `rows` a text area.
 * @property {string} verb The label of the button that confirms.
 * @property {boolean} [danger]
 * @property {(values: Object) => string} [line] The equivalent command, from `shell.js`.
 * @property {(values: Object) => Promise<*>} run Resolves to a sentence that reports the outcome, or to
 *   an element that the dialog then shows. If it rejects, the dialog stays open with the error.
 */

/**
 * A button that opens a dialog. A disabled one stays focusable, and gives its reason when pressed.
 * @param {string} label
 * @param {() => Dialog | Promise<Dialog>} describe
 * @param {{danger?: boolean, primary?: boolean, disabled?: string}} [options] `disabled` is the reason.
 * @returns {Node}
 */
export function action(label, describe, { danger, primary, disabled } = {}) {
  const press = async () => {
    try {
      if (disabled) notify(disabled, true);
      else ask(await describe());
    } catch (error) {
      notify(error.message, true);
    }
  };
  const kind = danger ? "danger" : primary && "primary";
  return button(label, press, { class: kind, "aria-disabled": disabled && "true", title: disabled || null });
}

function control(description) {
  const { options, ...props } = description;
  if (props.rows) return h("textarea", { spellcheck: "false", ...props, value: null }, props.value);
  if (!options) return h("input", { autocomplete: "off", ...props });
  return h("select", { ...props, value: null },
    props.value == null && h("option", { value: "" }, props.required ? "Choose…" : "None"),
    options.map((option) => {
      const [value, text = value] = [option].flat();
      return h("option", { value, selected: value === props.value }, text);
    }));
}

const field = ({ label, hint, ...props }) =>
  h("label", null, h("span", null, label), control(props), hint && h("small", null, hint));

/** @param {Dialog} description */
export function ask({ title, text, details, fields = [], verb, danger, line, run }) {
  const dialog = document.querySelector("dialog");
  const heading = h("h2", { id: "dialog-title" }, title);
  const values = () => Object.fromEntries(new FormData(form));
  const equivalent = h("div", { class: "equivalent" });
  const showCommand = () =>
    line && equivalent.replaceChildren(h("small", null, "In a terminal"), command(line(values())));
  const confirm = h("button", { class: danger ? "danger solid" : "primary" }, verb);
  // Enter must not confirm a dangerous action that was opened by mistake.
  const cancel = button("Cancel", () => dialog.close(), { autofocus: danger && fields.length === 0 });
  const failure = h("div", { role: "alert", class: "banner critical" });
  const isShown = () => dialog.open && form.isConnected;

  const submit = async (event) => {
    event.preventDefault();
    confirm.disabled = true;
    failure.textContent = "";
    try {
      const result = await run(values());
      if (result instanceof Node) {
        const close = button("Close", () => dialog.close());
        dialog.replaceChildren(h("form", null, heading, result, h("div", { class: "actions" }, close)));
        if (!dialog.open) dialog.showModal();
      } else {
        if (isShown()) dialog.close();
        notify(typeof result === "string" ? result : `Done: ${title}`);
      }
    } catch (error) {
      failure.textContent = error.message;
      confirm.disabled = false;
      if (!isShown()) notify(error.message, true);
    }
    refresh();
  };

  const form = h("form", { onsubmit: submit, oninput: showCommand },
    heading, h("p", null, text), details, fields.filter(Boolean).map(field), failure,
    h("div", { class: "actions" }, cancel, confirm), equivalent);
  dialog.replaceChildren(form);
  // A dialog may have shown a secret.
  dialog.onclose = () => dialog.open || dialog.replaceChildren();
  showCommand();
  if (!dialog.open) dialog.showModal();
}
