// The held locks of Consul's sessions and of etcd's leases.

import { live, request, status } from "./api.js";
import { action } from "./dialog.js";
import { h } from "./dom.js";
import { duration, plural } from "./format.js";
import { keyUrl } from "./key-store.js";
import { noLeader } from "./permissions.js";
import { href } from "./route.js";
import { curl } from "./shell.js";
import { table } from "./table.js";
import { card, link, loaded, mono, muted, pageHeader } from "./widgets.js";

const kind = ({ session }) => (session ? "session" : "lease");
const holderId = ({ session, lease }) => session ?? lease;
const nodeLink = (node) => link(href("node", node), node);

async function load(path) {
  const response = await request("GET", path);
  return { rows: await response.json(), complete: response.headers.get("X-Remora-Complete") !== "false" };
}

function consequences({ session, waiting, release }) {
  const others = release.keys - 1;
  const keys = others > 0 ? `The lock's key and ${plural(others, "other key")} are` : "The lock's key is";
  const delay = release.lock_delay < 1 ? "under a second" : duration(release.lock_delay);
  return [
    `${keys} ${release.deletes_keys ? "deleted" : "unlocked, and no value changes"}.`,
    release.lock_delay > 0 && `Nobody can acquire the lock for ${delay}, the session's lock delay.`,
    !session && (waiting > 0 ? "The next waiter acquires the lock at once." : "Nobody is waiting."),
    "The holder's process is not stopped, and may keep working until it notices.",
  ].filter(Boolean);
}

async function releaseDialog(shown) {
  // The dialog states the effect as it is now, and only for the holder that the user saw.
  const { rows } = await load("/status/locks");
  const lock = rows.find((row) => row.key64 === shown.key64 && holderId(row) === holderId(shown));
  if (!lock?.release) throw new Error(`The holder of ${shown.name} has changed. Nothing was done.`);
  const { name, holder, session, lease } = lock;
  /** @type {import("./api.js").Call} */
  const call = session
    ? ["PUT", `/v1/session/destroy/${session}`]
    : ["POST", "/v3/lease/revoke", { ID: lease }];
  return {
    title: `Release ${name}`,
    text: `This ${session ? "destroys" : "revokes"} the ${kind(lock)} ${holderId(lock)}`
      + `${holder && ` of ${holder}`}, with every lock that it holds.`,
    details: h("ul", { class: "consequences" }, consequences(lock).map((text) => h("li", null, text))),
    danger: true,
    verb: "Release",
    line: () => curl(...call),
    run: async () => {
      await request(...call);
      return `Released ${name}`;
    },
  };
}

function release(lock) {
  const right = lock.session ? "session:write on the holder's node" : "key:write on all keys of the lease";
  const disabled = lock.release ? noLeader() : `Not permitted: this needs ${right}`;
  return action("Release", () => releaseDialog(lock), { danger: true, disabled });
}

const COLUMNS = [
  { title: "Name", sort: (lock) => lock.name, cell: (lock) => link(keyUrl(atob(lock.key64)), lock.name) },
  {
    title: "Holder",
    sort: (lock) => lock.holder,
    cell: (lock) => [h("div", null, lock.holder), muted(`${kind(lock)} `, mono(holderId(lock)))],
  },
  { title: "Node", sort: ({ node = "" }) => node, cell: ({ node }) => node && nodeLink(node) },
  { title: "TTL", kind: "number", sort: ({ ttl = 0 }) => ttl, cell: ({ ttl }) => ttl && duration(ttl) },
  { title: "Fencing token", id: "fence", kind: "number", sort: (row) => row.fence, cell: (row) => row.fence },
  {
    title: "Waiting",
    kind: "number",
    sort: ({ waiting = -1 }) => waiting,
    cell: ({ waiting }) => waiting ?? muted("unknown"),
  },
  { cell: release },
];

/** @returns {import("./dom.js").Content} */
export function locks() {
  const entry = live("/status/locks", `${status.index} ${status.revision}`, { every: 1000, load });
  return [
    pageHeader({ title: "Locks", lead: "Keys that a session holds, and etcd's locks and elections." }),
    loaded(entry, ({ rows, complete }) => card({ key: "locks" }, table({
      noun: "lock",
      columns: COLUMNS,
      rows,
      key: (lock) => `${kind(lock)} ${lock.key64}`,
      sort: "name",
      search: (lock) => [lock.name, lock.holder, lock.node ?? "", holderId(lock)],
      filters: [{
        id: "kind",
        label: "Any kind",
        options: ["session", "lease"],
        test: (lock, value) => kind(lock) === value,
      }],
      empty: "No lock is held.",
      hidden: !complete && "Not permitted to see every lock: those on keys without key:read are not listed.",
    }))),
  ];
}
