// Names and values of keys are bytes. The pages hold them as byte strings, with one character per
// byte as `atob` returns them, and decode them only for display.

/** @typedef {string} Bytes A string whose characters are all below U+0100. */

/** @type {(bytes: Bytes) => Uint8Array<ArrayBuffer>} */
export const toArray = (bytes) => Uint8Array.from(bytes, (char) => char.charCodeAt(0));

/** @type {(text: string) => Bytes} */
export const fromText = (text) =>
  Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

/**
 * Decodes UTF-8 and keeps a byte order mark. Returns null for other bytes.
 * @type {(bytes: Bytes) => string | null}
 */
export function toText(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(toArray(bytes));
  } catch {
    return null;
  }
}

const hex = (char) => char.charCodeAt(0).toString(16).padStart(2, "0");

/**
 * Returns a name for display. Invisible characters and bytes that are not UTF-8 become `\xNN`.
 * @type {(name: Bytes) => string}
 */
export function label(name) {
  const escape = (bytes) => bytes.replace(/[^ -~]/g, (char) => `\\x${hex(char)}`);
  return toText(name)?.replace(/[\p{Cc}\p{Cf}]/gu, (char) => escape(fromText(char))) ?? escape(name);
}

/**
 * Encodes a name for a URL. Slashes are escaped too, so that no browser resolves `a/../b`.
 * @type {(name: Bytes) => string}
 */
export const percentEncode = (name) => name.replace(/[^\w.-]/g, (char) => `%${hex(char)}`);

/**
 * Returns a hex dump with 16 bytes per line.
 * @type {(bytes: Bytes) => string}
 */
export function hexDump(bytes) {
  return bytes.replace(/[^]{1,16}/g, (line, offset) => {
    const digits = Array.from(line, hex).join(" ").padEnd(47);
    return `${offset.toString(16).padStart(6, "0")}  ${digits}  ${line.replace(/[^ -~]/g, ".")}\n`;
  });
}
