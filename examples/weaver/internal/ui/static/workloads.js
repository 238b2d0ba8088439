// Turns containers and flow records into the nodes and edges of the workload map. Nothing here touches
// the page.
import { hosts, labelOf, nameOf } from "./state.js";

const maxNodes = 48;       // the remaining groups share one node
const maxEdges = 200;
const rateWindow = 30000;  // in ms; the daemons read the kernel's counters only every few seconds
export const recent = 15;  // how long a connection stays on the map, in minutes

let flows = [];     // traffic from one address to one port, as the server has described it
const samples = []; // { at, bytes: Map by flow key }, the oldest first

const bytesOf = (flow) => flow.sent.bytes + flow.received.bytes;
const endKey = (end) => [end.addr, end.namespace, end.name].join("/"); // containers reuse addresses
const keyOf = (f) => [f.protocol, endKey(f.source), endKey(f.destination), f.destination.port, f.service?.addr].join(" ");

// Every interface announces its multicast groups (IGMP and MLD), whatever its application does.
const isHousekeeping = (f) => f.protocol === 2 || (f.protocol === 58 && f.destination.addr.startsWith("ff"));

// setFlows replaces the flows, and gives each a rate in bytes per second.
export function setFlows(all, now = Date.now()) {
  const list = all.filter((f) => !isHousekeeping(f));
  while (samples.length > 1 && now - samples[0].at > rateWindow) samples.shift();
  const oldest = samples[0], bytes = new Map();
  for (const flow of list) {
    flow.key = keyOf(flow);
    flow.bytes = bytesOf(flow);
    bytes.set(flow.key, flow.bytes);
    flow.rate = oldest?.bytes.has(flow.key) ? Math.max(0, flow.bytes - oldest.bytes.get(flow.key)) / ((now - oldest.at) / 1000) : 0;
  }
  samples.push({ at: now, bytes });
  flows = list;
}

const protocols = { 1: "icmp", 6: "tcp", 17: "udp", 58: "icmp", 132: "sctp" };

// portOf returns a flow's protocol and port as `weaver trace` takes them.
export function portOf({ protocol, destination }) {
  const name = protocols[protocol] || `protocol ${protocol}`;
  return destination.port && name !== "icmp" ? `${name}/${destination.port}` : name;
}

// stem removes the suffix by which the replicas of a workload differ: a number, or the random characters
// that Kubernetes appends, which include no vowels.
const stem = (name) => name.replace(/(-[b-df-hj-np-tv-xz2-9]{8,10})?-[b-df-hj-np-tv-xz2-9]{5}$|[-_.]\d+$/, "") || name;

// namespaceOf returns a container's Kubernetes namespace or Compose project, or else its named network.
const namespaceOf = (c) => c.namespace || c.compose?.split("/")[0] || c.network;

// Each grouping returns the label of a container's group, and the namespace that frames the group.
export const groupings = {
  container: (c) => [c.name, namespaceOf(c)],
  name: (c) => [stem(c.name), ""],
  workload: (c) => [(c.compose || c.workload)?.split("/")[1] || stem(c.name), namespaceOf(c)],
  namespace: (c) => [namespaceOf(c) || "no namespace", ""],
  network: (c) => [stem(c.name), c.network || "default network"],
};

// containers returns the present and former owners of all addresses, and the owner of each end of a flow.
// Only flow records tell the workload of a container, so an idle container gets the workload of a replica
// with traffic.
function containers() {
  const byAddress = new Map(), all = [];
  for (const host of hosts.values()) {
    for (const c of (!host.gone && host.containers) || []) {
      const label = labelOf(c), pod = /^([a-z0-9-]+)\/([a-z0-9.-]+)$/.exec(label);
      const addresses = (c.addresses || []).map((a) => a.split("/")[0]);
      const short = c.network ? label.split(".")[0] : label.replace(/^([^.]+)\.[a-z]+\.local\.?$/, "$1"); // without the overlay's domain
      const container = { name: pod ? pod[2] : short, namespace: pod?.[1], network: c.network, host: nameOf(host.peer), addresses };
      all.push(container);
      for (const address of addresses) byAddress.set(address, container);
    }
  }
  const byEnd = new Map(), attached = new Set(byAddress.keys());
  for (const end of flows.flatMap((f) => [f.source, f.destination])) { // the newest flow comes first
    if (byEnd.has(endKey(end))) continue;
    const { addr, port, ...identity } = end;
    const isHost = identity.host && !identity.name && !attached.has(addr); // it shares its address with host-network pods
    let owner = isHost ? undefined : byAddress.get(addr);
    // The topology may know a container only by its ID, so names are compared only with a pod or a newer flow.
    const former = identity.name && (owner?.namespace || owner?.named) && (owner.name !== identity.name || owner.namespace !== identity.namespace);
    if (!owner || former) {
      owner = { name: identity.host || addr, kind: identity.host ? "host" : "external", addresses: [addr] };
      all.push(owner);
      if (!former && !isHost) byAddress.set(addr, owner);
    }
    if (identity.name) Object.assign(owner, identity, { kind: undefined, named: true });
    byEnd.set(endKey(end), owner);
  }
  const replicas = new Map(), replicaKey = (c) => `${c.namespace} ${c.network} ${stem(c.name)}`;
  for (const c of all) if (c.workload || c.compose) replicas.set(replicaKey(c), { workload: c.workload, compose: c.compose });
  for (const c of all) if (!c.kind && !c.workload && !c.compose) Object.assign(c, replicas.get(replicaKey(c)));
  return { all, byEnd };
}

const matches = (c, text) => [c.name, c.namespace, c.workload, c.compose, c.network, c.host, ...c.addresses].some((s) => s?.toLowerCase().includes(text));

// build returns the map for a grouping. With a namespace, the map has only its containers and their peers. If
// there are too many groups, it keeps the groups that match the search text and their neighbours or, without a
// search, the groups with denied connections and the most traffic.
export function build(grouping, text, namespace) {
  const { all, byEnd } = containers(), groups = new Map();
  const owners = (flow) => [flow.source, flow.destination].map((e) => byEnd.get(endKey(e)));
  const chosen = (c) => !namespace || namespaceOf(c) === namespace, shown = flows.filter((f) => owners(f).some(chosen));
  for (const c of new Set([...all.filter(chosen), ...shown.flatMap(owners)])) {
    const [label, frame] = c.kind === "external" && grouping !== "container" ? ["external"] : c.kind ? [c.name] : groupings[grouping](c);
    const key = [c.kind, frame, label].filter(Boolean).join("/");
    if (!groups.has(key)) groups.set(key, { key, label, frame, kind: c.kind, members: [], bytes: 0, denied: false, match: false, near: false });
    c.node = groups.get(key);
    c.node.members.push(c);
    c.node.match ||= !!text && matches(c, text);
  }
  const ends = (flow) => owners(flow).map((c) => c.node);
  for (const flow of shown) {
    const pair = ends(flow);
    for (const node of pair) {
      node.near ||= pair.some((n) => n.match);
      node.bytes += flow.bytes;
      node.denied ||= isDenied(flow);
    }
  }
  const nodes = [...groups.values()].sort((a, b) => b.match - a.match || b.near - a.near || b.denied - a.denied || b.bytes - a.bytes || (a.key < b.key ? -1 : 1));
  if (nodes.length > maxNodes) {
    const found = nodes.filter((n) => n.match || n.near).length;
    const rest = nodes.splice(Math.min(found || maxNodes, maxNodes - 1));
    const others = { key: "*", label: `${rest.length} more groups`, kind: "rest", members: rest.flatMap((n) => n.members), match: rest[0].match };
    for (const c of others.members) c.node = others;
    nodes.push(others);
  }
  return { nodes, namespaces: all.map(namespaceOf), ...connect(shown, ends) };
}

const isRecent = (time) => Date.now() - Date.parse(time) < recent * 60000;
const isDenied = (flow) => isRecent(flow.lastDenied);

// connect merges the flows between two nodes into one edge each for allowed, denied and unanswered
// connections. Only a reply proves that a connection was allowed: the client's host records every attempt, and
// the server's host forgets its denials when it restarts.
function connect(shown, ends) {
  const edges = new Map();
  for (const flow of shown) {
    const [from, to] = ends(flow);
    for (const denied of [false, true]) {
      if (denied ? !isDenied(flow) : isDenied(flow) && !isRecent(flow.lastAllowed)) continue;
      const unanswered = !denied && !flow.replied, key = `${from.key} ${denied ? "x" : unanswered ? "?" : ">"} ${to.key}`;
      if (!edges.has(key)) edges.set(key, { key, from, to, denied, unanswered, flows: [], bytes: 0, rate: 0 });
      const edge = edges.get(key);
      edge.flows.push(flow);
      if (denied) continue;
      edge.bytes += flow.bytes;
      edge.rate += flow.rate;
    }
  }
  const list = [...edges.values()].sort((a, b) => b.denied - a.denied || b.bytes - a.bytes);
  return { edges: list.slice(0, maxEdges), hiddenEdges: Math.max(0, list.length - maxEdges) };
}
