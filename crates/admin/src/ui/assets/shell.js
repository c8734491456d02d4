// Command lines for the user to copy. Every word is quoted here.

import { hasToken, tokenHeader } from "./api.js";

const PLAIN = /^[\w@%+:,./-][\w@%+=:,./-]*$/;
/** Characters that a terminal would act on, or that hide what a line does. */
const INVISIBLE = /[\p{Cc}\p{Cf}\u2028\u2029]/u;
const DEFAULT_HOSTS = ["localhost:8500", "127.0.0.1:8500"];

function escape(character) {
  if (!INVISIBLE.test(character)) return character.replace(/['\\]/, "\\$&");
  const encoded = [...new TextEncoder().encode(character)];
  return encoded.map((byte) => `\\${byte.toString(8).padStart(3, "0")}`).join("");
}

/** @type {(word: string | number) => string} One word of a shell's command line. */
export function quote(word) {
  const text = String(word);
  if (PLAIN.test(text)) return text;
  if (INVISIBLE.test(text)) return `$'${[...text].map(escape).join("")}'`;
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/** @returns {string} The value of `--http-addr` for this agent, or "" if it is the default. */
function address() {
  const { protocol, host, origin, port } = location;
  if (protocol === "http:" && DEFAULT_HOSTS.includes(host)) return "";
  if (!port) return `${origin}:${protocol === "https:" ? 443 : 80}`;
  return protocol === "https:" ? origin : host;
}

function flag([name, value]) {
  if (value === true) return [`--${name}`];
  if (!value && value !== 0) return [];
  return [String(value).startsWith("-") ? `--${name}=${quote(value)}` : `--${name} ${quote(value)}`];
}

/**
 * A command of `remora` for this agent: `remora("kv get", ["a/b"], { json: true })`.
 * @param {string} command The subcommand, which is not quoted.
 * @param {Array<string | number>} [args]
 * @param {Object} [flags] An empty or false value is left out, and an array repeats its flag.
 * @returns {string}
 */
export function remora(command, args = [], flags = {}) {
  const options = Object.entries({ ...flags, "http-addr": address() })
    .flatMap(([name, values]) => [values].flat().flatMap((value) => flag([name, value])));
  const words = args.map(quote);
  const looksLikeFlag = args.some((arg) => /^-./s.test(String(arg)));
  return ["remora", command, ...(looksLikeFlag ? [...options, "--", ...words] : [...words, ...options])]
    .join(" ");
}

/** @type {(line: string) => string} Directs a command that the agent has quoted at this agent. */
export const forThisAgent = (line) =>
  line.replace(/ -- |$/, (end) => flag(["http-addr", address()]).map((text) => ` ${text}`).join("") + end);

/** @type {(method: string, path: string, body?: *) => string} The same request with curl. */
export function curl(method, path, body) {
  const text = typeof body === "string" ? body : JSON.stringify(body);
  return [
    "curl",
    method !== "GET" && `-X ${method}`,
    /[[\]{}]/.test(path) && "--globoff",
    hasToken() && `-H "${tokenHeader(path)}: $REMORA_TOKEN"`,
    body != null && `--data-raw ${quote(text)}`,
    quote(location.origin + path),
  ].filter(Boolean).join(" ");
}
