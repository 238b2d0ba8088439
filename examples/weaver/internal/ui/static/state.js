// The hosts and links that the server has described. Nothing here touches the page.

export const hosts = new Map(); // by peer: the host as described, with gone set to the time at which it has left
export const links = new Map(); // by both peers: { a, b, ends: Map of peer to its description of the link }
const presence = new Map();     // by peer: how the daemon that serves the page sees the host
export const events = [];       // the oldest first

const keptEvents = 2000;
const keptGone = 10 * 60 * 1000; // how long a host is shown that has left and owns nothing, in ms

// Characters that can hide or reorder text. Some scripts and emoji need the zero-width joiners.
const unsafe = /(?![\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
const escapeCharacter = (c) => c.split("").map((unit) => "\\u" + unit.charCodeAt(0).toString(16).padStart(4, "0")).join("");

// parse decodes a message from the server and escapes unsafe characters in all its strings. A
// reviver makes parsing several times slower, so messages in plain ASCII skip it.
export function parse(json) {
  if (!/[^ -~]|\\[^"]/.test(json)) return JSON.parse(json);
  return JSON.parse(json, (_, value) => (typeof value === "string" ? value.replace(unsafe, escapeCharacter) : value));
}

const linkKey = (a, b) => (a < b ? a + b : b + a);

export const nameOf = (peer) => hosts.get(peer)?.nickname || peer;

// labelOf returns the first name of a container, or its ID, of which 12 characters are enough if it is that of a runtime.
export const labelOf = (container) => container.names?.[0] || (container.id.length === 64 ? container.id.slice(0, 12) : container.id);

// presenceOf returns the state of a host, since when it has lasted, and whether the host is expected to be present.
// The server reports none of that for its own host, for a host that has left and owns nothing, and without a daemon.
export function presenceOf(host) {
  return presence.get(host.peer) || (host.gone ? { state: "gone", since: host.gone, expected: true } : { state: "present", expected: true });
}

// absenceOf returns the state of a host that is not present, and otherwise "".
export function absenceOf(host) {
  const { state } = presenceOf(host);
  return state === "present" ? "" : state;
}

// isExcused reports whether a host is not present and need not be, like a laptop that is switched off.
export function isExcused(peer) {
  const known = presence.get(peer);
  return !!known && known.state !== "present" && !known.expected;
}

const isTroubled = (host) => problems(host).length > 0;

// setPresence replaces the list of presences. It returns whether it has added hosts, which cannot describe themselves.
function setPresence(list, now) {
  let added = false;
  presence.clear();
  for (const known of list) {
    presence.set(known.peer, known);
    if (hosts.has(known.peer) || known.state === "present") continue;
    hosts.set(known.peer, { peer: known.peer, nickname: known.nickname, leaf: known.leaf, gone: now });
    added = true;
  }
  for (const host of hosts.values()) host.troubled = isTroubled(host);
  return added;
}

// update merges changed hosts. It returns whether hosts have come or gone.
export function update({ hosts: changed, gone, presence: list }, now = Date.now()) {
  let moved = !!list && setPresence(list, now);
  for (const host of changed || []) {
    const before = hosts.get(host.peer);
    moved ||= !before || !!before.gone || before.nickname !== host.nickname;
    unlink(before);
    host.troubled = isTroubled(host);
    hosts.set(host.peer, host);
    for (const link of host.links || []) {
      const key = linkKey(host.peer, link.peer);
      if (!links.has(key)) links.set(key, { a: host.peer, b: link.peer, ends: new Map() });
      links.get(key).ends.set(host.peer, link);
    }
  }
  for (const peer of gone || []) {
    const host = hosts.get(peer);
    if (!host || host.gone) continue;
    unlink(host);
    host.gone = now;
    host.links = [];
    moved = true;
  }
  for (const [peer, host] of hosts) {
    if (host.gone && !presence.has(peer) && now - host.gone > keptGone) {
      hosts.delete(peer);
      moved = true;
    }
  }
  return moved;
}

function unlink(host) {
  for (const link of host?.links || []) {
    const key = linkKey(host.peer, link.peer);
    const both = links.get(key);
    both?.ends.delete(host.peer);
    if (both?.ends.size === 0) links.delete(key);
  }
}

export function addEvents(list) {
  const last = events.at(-1)?.id || 0;
  events.push(...list.filter((e) => e.id > last));
  events.splice(0, events.length - keptEvents);
}

// problems returns everything that is wrong with a host, with the reasons.
export function problems(host) {
  if (isExcused(host.peer)) return [];

  const list = [...(host.problems || [])];
  if (host.silent) list.push(host.silent);
  for (const link of host.links || []) {
    if (isExcused(link.peer)) continue;
    if (!link.works && !host.silent) list.push(`link to ${nameOf(link.peer)} is down: ${link.reason || "not established yet"}`);
    else if (link.reason) list.push(`link to ${nameOf(link.peer)}: ${link.reason}`);
  }
  return list;
}

// matches reports whether a host or one of its containers has the text in its names or addresses.
export function matches(host, text) {
  return [host.nickname, host.peer, ...(host.addresses || [])].some((s) => s?.toLowerCase().includes(text));
}

export function matchesContainer(container, text) {
  return [container.id, ...(container.names || []), ...(container.addresses || [])].some((s) => s.toLowerCase().includes(text));
}

// rate formats bytes per second as a bit rate.
export function rate(bytes = 0) {
  let value = bytes * 8;
  for (const unit of ["bit/s", "kbit/s", "Mbit/s"]) {
    if (value < 1000) return `${Number(value.toPrecision(3))} ${unit}`;
    value /= 1000;
  }
  return `${Number(value.toPrecision(3))} Gbit/s`;
}

// size formats a number of bytes.
export function size(bytes) {
  const step = Math.min(4, Math.floor(Math.log10(Math.max(1, bytes)) / 3));
  return `${Number((bytes / 1000 ** step).toPrecision(3))} ${["B", "kB", "MB", "GB", "TB"][step]}`;
}
