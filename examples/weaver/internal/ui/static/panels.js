// The summary, and the list and details beside the graph of hosts.
import { count, element, replace, row, table } from "./dom.js";
import { absenceOf, hosts, isExcused, labelOf, matches, matchesContainer, nameOf, presenceOf, problems, rate } from "./state.js";

const maxEntries = 200;

const byId = (id) => document.getElementById(id);

const compare = (a, b) => nameOf(a.peer).localeCompare(nameOf(b.peer), undefined, { numeric: true });

// entries returns what matches the search: hosts, and their containers if there is a text.
function entries(text) {
  const list = [];
  for (const host of [...hosts.values()].sort(compare)) {
    const own = !text || matches(host, text);
    const containers = text ? (host.containers || []).filter((c) => matchesContainer(c, text)) : [];
    if (own || containers.length) list.push({ host });
    for (const container of containers) list.push({ host, container });
  }
  return list;
}

let shown = ""; // what the list was built from, so that it is not built again without a change

export function showList(search, selected, select) {
  const text = search.trim().toLowerCase();
  const found = entries(text);
  const rows = found.slice(0, maxEntries);
  const key = JSON.stringify([selected, found.length, rows.map(({ host, container }) => [host.peer, host.nickname, absenceOf(host), isExcused(host.peer), host.troubled, container?.id, container ? 0 : host.containers?.length])]);
  if (key === shown) return;
  shown = key;
  replace(byId("list"), ...rows.map(({ host, container }) => {
    const current = selected === host.peer && !container;
    const absence = absenceOf(host);
    const state = absence || (host.troubled ? "!" : "");
    const button = element("button", { type: "button", title: container ? container.id : host.peer, onclick: () => select(host.peer) },
      element("span", { className: absence === "gone" ? "gone" : "" }, container ? labelOf(container) : nameOf(host.peer)),
      element("span", { className: container || isExcused(host.peer) ? "note" : "bad" }, container ? `on ${nameOf(host.peer)}` : state),
      container ? undefined : element("span", { className: "note", title: "containers" }, String(host.containers?.length || 0)));
    button.dataset.key = host.peer + (container?.id || "");
    button.className = container ? "container" : "host";
    if (current) button.setAttribute("aria-current", "true");
    if (host.troubled && !absence && !container) button.setAttribute("aria-label", `${nameOf(host.peer)}, ${host.containers?.length || 0} containers, has problems`);
    return element("li", {}, button);
  }));
  byId("more").hidden = found.length <= maxEntries;
  byId("more").textContent = `${found.length - maxEntries} more; use the search to find them`;
}

// showSummary describes the cluster. connected is undefined until the first connection succeeds or fails.
export function showSummary(connected) {
  if (connected === undefined) return;
  const present = [...hosts.values()].filter((h) => !absenceOf(h));
  const containers = present.reduce((n, h) => n + (h.containers?.length || 0), 0);
  const troubled = present.filter((h) => h.troubled).length;
  const range = present.find((h) => h.range)?.range;
  const used = present.reduce((n, h) => n + (h.range?.used || 0), 0);
  const absent = new Map(); // the number of hosts by state
  for (const state of [...hosts.values()].map(absenceOf).sort()) {
    if (state && state !== "gone") absent.set(state, (absent.get(state) || 0) + 1);
  }
  const text = [count(present.length, "host"), ...[...absent].map(([state, n]) => `${n} ${state}`), count(containers, "container"), range && `${used} of ${range.size} addresses in ${range.all} in use`,
    troubled && `${count(troubled, "host")} with problems`, !connected && "CONNECTION LOST, reconnecting"].filter(Boolean).join(", ");
  if (byId("summary").textContent !== text) byId("summary").textContent = text;
}

// addressName returns the name of the container or host with an address, or the address.
function addressName(address) {
  for (const host of hosts.values()) {
    for (const c of host.containers || []) if (c.addresses?.some((a) => a.startsWith(address + "/"))) return labelOf(c);
    if (host.addresses?.some((a) => a.startsWith(address + "/"))) return nameOf(host.peer);
  }
  return address;
}

function describeLink(link) {
  const cost = [link.rtt && `${link.rtt} ms`, link.loss && `${link.loss} % lost`];
  if (link.detour) {
    const path = [link.detour, ...cost].filter(Boolean).join(", ");
    return link.why ? `${path}: ${link.why}` : link.reason || path; // the reason begins with the detour
  }
  if (!link.overlay) return link.works ? "unknown" : "down";
  return [link.overlay, link.encrypted ? "encrypted" : "unencrypted", ...cost, link.why].filter(Boolean).join(", ");
}

// describePresence says since when a host has been in its state, and what an absent host still owns.
function describePresence(host) {
  const { state, since, owns } = presenceOf(host);
  return [since ? `${state} since ${new Date(since).toLocaleString()}` : state, absenceOf(host) && owns && `owns ${owns.join(", ")}`];
}

export function showDetails(peer) {
  const host = hosts.get(peer);
  if (!host) {
    byId("details").replaceChildren(element("p", { className: "note" }, "Select a host in the list or the graph."));
    return;
  }
  const facts = [...describePresence(host), !host.gone && host.version && `weaver ${host.version}`, host.leaf && "leaf", host.mode && `mode ${host.mode}`,
    host.mtu && `MTU ${host.mtu}`, host.addresses?.join(" "), host.range && `${(100 * host.range.owned / host.range.size).toFixed(1)} % of the address range`];
  const wrong = problems(host);
  replace(byId("details"),
    element("h2", {}, nameOf(peer)), element("p", { className: "note" }, [peer, ...facts].filter(Boolean).join(" · ")),
    ...(wrong.length ? [element("h3", {}, "Problems"), element("ul", { className: "bad" }, ...wrong.map((p) => element("li", {}, p)))] : []),
    ...table("Links", ["to", "", "sent", "received"], [...(host.links || []), ...(host.relayed || [])].map((l) => row(nameOf(l.peer), describeLink(l), rate(l.sent), rate(l.received)))),
    ...table("Containers", ["", "address", "sent", "received"],
      (host.containers || []).slice(0, maxEntries).map((c) => row(labelOf(c), c.addresses?.map((a) => a.split("/")[0]).join(" "), rate(c.sent), rate(c.received)))),
    ...table("Traffic by address", ["from", "to", "rate"], (host.talks || []).map((t) => row(addressName(t.from), addressName(t.to), rate(t.bytes)))),
    ...table("Multicast groups joined on this host", ["group"], (host.groups || []).map((g) => row(g))),
  );
}
