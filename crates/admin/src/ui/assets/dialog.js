// Actions: each one first states what will happen, and shows the equivalent command.

import { refresh } from "./api.js";
import { h } from "./dom.js";
import { button, command, notify } from "./widgets.js";

/** A longer command is not offered: Linux limits one argument to 128 KiB. */
const MAX_COMMAND = 32000;
const CHANGED = "Nothing was done: the situation has changed since the dialog opened. Read it again.";

/**
 * @typedef {Object} Dialog
 * @property {string} title
 * @property {import("./dom.js").Content} text What will happen.
 * @property {import("./dom.js").Content} [details] Blocks below the text.
 * @property {Object[]} [fields] `name`, `label`, `hint`, and the attributes of an input. With `options`
 *   a menu, in which nothing is chosen unless it has a `value`; with `rows` a text area. Or an element.
 * @property {string} verb The label of the button that confirms.
 * @property {boolean} [danger]
 * @property {(values: Object) => string} [line] The equivalent command, from `shell.js`.
 * @property {(values: Object) => Promise<*>} run Resolves to a sentence that reports the outcome, or to
 *   an element that the dialog then shows. If it rejects, the dialog stays open with the error.
 * @property {(error: Error) => void} [onError] Points to the cause of that error in the fields.
 */

/**
 * A button that opens a dialog. A disabled one stays focusable, and gives its reason when pressed.
 * @param {string} label
 * @param {() => Dialog | Promise<Dialog>} describe
 * @param {{danger?: boolean, primary?: boolean, disabled?: string}} [options] `disabled` is the reason.
 * @returns {Node}
 */
export function action(label, describe, { danger, primary, disabled } = {}) {
  // As a handler, this is replaced with each drawing, so an open dialog can get the current state.
  const ondescribe = () => (disabled ? Promise.reject(new Error(disabled)) : describe());
  const press = async ({ currentTarget: source }) => {
    try {
      ask(await ondescribe(), () => source.ondescribe());
    } catch (error) {
      notify(error.message, true);
    }
  };
  const kind = danger ? "danger" : primary && "primary";
  return button(label, press,
    { ondescribe, class: kind, "aria-disabled": disabled && "true", title: disabled || null });
}

/** @type {(description: Dialog) => string} What a dialog says will happen. */
const statement = ({ title, text, details }) =>
  [title, text, details].flat(Infinity).map((part) => part?.textContent ?? part).join("\n");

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

/** @type {(description: Object) => Node} One of the `fields` of a `Dialog`. */
export function field(description) {
  if (description instanceof Node) return description;
  const { label, hint, ...props } = description;
  return h("label", null, h("span", null, label), control(props), hint && h("small", null, hint));
}

/**
 * @param {Dialog} description
 * @param {() => Dialog | Promise<Dialog>} describeAgain A dangerous action runs only if its effect is
 *   still the one that the user has read.
 * @param {string} [warning]
 */
function ask(description, describeAgain, warning) {
  const { title, text, details, fields = [], verb, danger, line, run, onError } = description;
  const promised = statement(description);
  const dialog = document.querySelector("dialog");
  const heading = h("h2", { id: "dialog-title" }, title);
  const values = () => Object.fromEntries(new FormData(form));
  const equivalent = h("div", { class: "equivalent" });
  const showCommand = () => {
    const words = line?.(values());
    const parts = words?.length <= MAX_COMMAND ? [h("small", null, "In a terminal"), command(words)] : [];
    equivalent.replaceChildren(...parts);
  };
  const confirm = h("button", { class: danger ? "danger solid" : "primary" }, verb);
  // Enter must not confirm a dangerous action that was opened by mistake.
  const cancel = button("Cancel", () => dialog.close(), { autofocus: danger && fields.length === 0 });
  const failure = h("div", { role: "alert", class: "banner critical" }, warning);
  const isShown = () => dialog.open && form.isConnected;

  const submit = async (event) => {
    event.preventDefault();
    confirm.disabled = true;
    failure.textContent = "";
    try {
      const current = danger && fields.length === 0 ? await describeAgain() : description;
      if (current !== description && statement(current) !== promised) {
        if (isShown()) ask(current, describeAgain, CHANGED);
        return;
      }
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
      onError?.(error);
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
  else if (danger) cancel.focus();
}
