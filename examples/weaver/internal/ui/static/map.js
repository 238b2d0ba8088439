// Draws the workload map, and the details of its selected node or edge.
import { arrange, card } from "./layout.js";
import { count, element, replace, row, table } from "./dom.js";
import { parse, rate, size } from "./state.js";
import { build, portOf, recent, setFlows } from "./workloads.js";

const maxRows = 50;
const maxLabels = 80;  // with more edges than this, only denied edges have labels
const minScale = 0.8;  // text is hard to read below this, so a larger map scrolls
const maxNotes = 3;    // each host of a large cluster can have a warning
const byId = (id) => document.getElementById(id);

let notes = [];        // why the map may be incomplete
let selectedFlow;      // of the selected edge, the flow whose connections are listed
let connections = {};  // { key, records } of that flow

async function get(path, parameters) {
  const response = await fetch(`${path}?${new URLSearchParams(parameters)}`), text = await response.text();
  if (!response.ok) throw new Error(parse(JSON.stringify(text.trim())));
  return parse(text);
}

// load fetches the flows of the cluster, and the latest connections of the selected flow.
export async function load() {
  try {
    const result = await get("flows/edges", { since: `${recent}m`, limit: 4000 });
    setFlows(result.edges || []);
    const warnings = result.warnings || [];
    notes = warnings.slice(0, maxNotes).map((text) => `Warning: ${text}.`);
    if (warnings.length > maxNotes) notes.push(`${count(warnings.length - maxNotes, "more warning")}.`);
    await loadConnections();
  } catch (error) {
    notes = [`Connections are not shown: ${error.message}`];
  }
}

async function loadConnections() {
  if (!selectedFlow) return;
  const { key, source, destination, protocol } = selectedFlow;
  const result = await get("flows", { from: source.addr, to: destination.addr, protocol, ...(destination.port && { port: destination.port }), limit: 10 });
  connections = { key, records: result.records || [] };
}

function svg(tag, attributes, ...children) {
  const e = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) e.setAttribute(name, value);
  e.append(...children.filter(Boolean));
  return e;
}

// button returns a part of the map that can be selected with the mouse or the keyboard.
function button(item, classes, label, selected, ...children) {
  const attributes = { class: classes.filter(Boolean).join(" "), role: "button", tabindex: 0, "data-key": item.key, "aria-pressed": item.key === selected };
  return svg("g", attributes, svg("title", {}, label), ...children);
}

const shorten = (text, most) => ([...text].length > most ? [...text].slice(0, most - 1).join("") + "…" : text);
const members = (node) => (node.kind === "host" ? "host" : count(node.members.length, node.kind === "external" ? "address" : "container"));
const describeNode = (node) => [node.frame, members(node)].filter(Boolean).join(" · ");
const describeEdge = (edge) => `${edge.from.label} → ${edge.to.label}${edge.denied ? ", denied" : edge.unanswered ? ", no reply" : ""}`;

function drawFrame(name, { x, y, width, height }) {
  const [left, top] = [x - width / 2, y - height / 2];
  return svg("g", { class: "frame" }, svg("rect", { x: left, y: top, width, height, rx: 10 }),
    svg("text", { x: left + 8, y: top + 13 }, shorten(name, Math.floor(width / 9))));
}

function drawNode(node, { x, y }, selected, searching) {
  return button(node, ["node", node.kind, searching && (node.match ? "match" : "dim")], `${node.label}, ${describeNode(node)}`, selected,
    svg("rect", { x: x - card.width / 2, y: y - card.height / 2, ...card, rx: 6 }),
    svg("text", { x, y: y - 3 }, shorten(node.label, 15)),
    svg("text", { x, y: y + 13, class: "note" }, shorten(node.frame ? members(node) : describeNode(node), 21)));
}

function drawEdge(edge, { path, x, y }, selected, searching) {
  const weight = Math.min(8, 1.25 + 1.3 * Math.log10(1 + edge.rate / 500));
  const ports = [...new Set(edge.flows.map(portOf))], traffic = edge.denied ? "denied" : edge.unanswered ? "no reply" : edge.rate ? rate(edge.rate) : "";
  const lines = [ports.length > 1 ? count(ports.length, "port") : ports[0], traffic].filter(Boolean);
  const near = edge.from.key === selected || edge.to.key === selected;
  return button(edge, ["edge", edge.denied && "denied", edge.unanswered && "unanswered", near && "near", !edge.labelled && "crowded", searching && !edge.from.match && !edge.to.match && "dim"],
    `${describeEdge(edge)}: ${lines.join(", ")}`, selected,
    svg("path", { d: path, class: "target" }),
    svg("path", { d: path, "stroke-width": weight, "marker-end": `url(#${edge.denied ? "denied" : "allowed"})` }),
    ...lines.map((line, i) => svg("text", { x, y: y + 4 + 13 * (i - (lines.length - 1) / 2) }, line)));
}

// showNamespaces fills the filter. Replacing its options would close it, so they stay while they are right.
function showNamespaces(names, chosen) {
  const filter = byId("namespace"), values = ["", ...[...new Set([...names, chosen])].filter(Boolean).sort()];
  if (JSON.stringify(values) !== JSON.stringify([...filter.options].map((o) => o.value))) {
    filter.replaceChildren(...values.map((value) => element("option", { value }, value || "all")));
  }
  filter.value = chosen;
}

// resize scales the map to the width of its panel, or for an overview to the whole panel.
function resize({ width, height }, overview) {
  const { clientWidth, clientHeight } = byId("map").parentElement;
  const scale = Math.min(1, overview ? Math.min(clientWidth / width, clientHeight / height) : Math.max(minScale, clientWidth / width));
  const attributes = { viewBox: `0 0 ${width} ${height}`, width: Math.floor(width * scale), height: Math.floor(height * scale) };
  for (const [name, value] of Object.entries(attributes)) byId("map").setAttribute(name, value);
}

// show draws the map and fills the details.
export function show({ group, namespace, overview, select: selected, search }, select, refresh) {
  const text = search.trim().toLowerCase(), { nodes, edges, hiddenEdges, namespaces } = build(group, text, namespace);
  for (const e of edges) e.labelled = e.denied || edges.length <= maxLabels;
  const { frames, boxes, routes, ...size } = arrange(nodes, edges);
  showNamespaces(namespaces, namespace);
  resize(size, overview);
  replace(byId("drawing"),
    ...[...frames].map(([name, place]) => drawFrame(name, place)),
    ...edges.map((e) => drawEdge(e, routes.get(e.key), selected, !!text)).reverse(), // denied and busy edges on top
    ...nodes.map((n) => drawNode(n, boxes.get(n.key), selected, !!text)));
  const shownNotes = [...notes, hiddenEdges && `${count(hiddenEdges, "edge")} with little traffic ${hiddenEdges === 1 ? "is" : "are"} hidden.`].filter(Boolean);
  byId("notes").textContent = shownNotes.join(" ");

  const node = nodes.find((n) => n.key === selected), edge = edges.find((e) => e.key === selected);
  if (!edge) selectedFlow = undefined;
  replace(byId("details"), ...(edge ? edgeDetails(edge, refresh) : node ? nodeDetails(node, edges, select)
    : [element("p", { className: "note" }, `Select a workload or an edge. Edges show the connections of the last ${recent} minutes.`)]));
}

function link(key, text, onclick) {
  const e = element("button", { type: "button", className: "link", onclick }, text);
  e.dataset.key = key;
  return e;
}

const more = (list) => (list.length > maxRows ? [element("p", { className: "note" }, `${list.length - maxRows} more are not listed.`)] : []);

function nodeDetails(node, edges, select) {
  const own = edges.filter((e) => e.from === node || e.to === node);
  return [
    element("h2", {}, node.label), element("p", { className: "note" }, describeNode(node)),
    ...table("Connections", ["", "rate"], own.slice(0, maxRows).map((e) => row(link(e.key, describeEdge(e), () => select(e.key)), e.denied ? "" : rate(e.rate)))),
    ...table("Members", ["name", "address", "host"], node.members.slice(0, maxRows).map((c) => row(c.name, c.addresses.join(" "), c.host))),
    ...more(node.members),
  ];
}

const nameOfEnd = (end) => end.name || end.host || end.addr;

function edgeDetails(edge, refresh) {
  const flows = edge.flows.toSorted((a, b) => b.bytes - a.bytes || (a.key < b.key ? -1 : 1));
  const choose = (flow) => {
    selectedFlow = flow;
    loadConnections().then(refresh, () => {}); // the next load reports the error
  };
  if (!flows.some((f) => f.key === selectedFlow?.key)) choose(flows[0]);
  const { key, source, destination } = selectedFlow;
  const flowRow = (f) => {
    const name = link(f.key, `${nameOfEnd(f.source)} → ${nameOfEnd(f.destination)}`, () => choose(f));
    name.setAttribute("aria-current", f.key === key);
    return row(name, [portOf(f), f.service?.name && `via ${f.service.name}`].filter(Boolean).join(" "),
      String(edge.denied ? f.denied : f.connections - (f.denied || 0)), edge.denied ? "" : size(f.bytes));
  };
  // The command names addresses, because a container's name could mean anything to a shell.
  const command = ["weaver trace", source.addr, destination.addr, /^(tcp|udp)\//.test(portOf(selectedFlow)) && portOf(selectedFlow)].filter(Boolean).join(" ");
  const records = connections.key === key ? connections.records.toReversed() : [];
  return [
    element("h2", { className: edge.denied ? "bad" : "" }, describeEdge(edge)),
    ...table("Flows", ["", "port", "count", edge.denied ? "" : "total"], flows.slice(0, maxRows).map(flowRow)), ...more(flows),
    element("h3", {}, `Trace ${nameOfEnd(source)} → ${nameOfEnd(destination)}`), element("code", { id: "trace" }, command),
    ...table("Latest connections", ["start", "verdict", "size"],
      records.map((r) => row(new Date(r.start).toLocaleTimeString(), verdict(r), size(r.sent.bytes + r.received.bytes)))),
  ];
}

function verdict({ denied, deniedName, replied, egress, ingress }) {
  if (!denied && !replied) return "no reply";
  const rules = [egress, ingress].filter((r) => r?.policy && (!r.number || r.action === "Deny") === !!denied);
  const names = rules.map((r) => (r.number ? `${r.policy} rule ${r.number}${r.name ? ` "${r.name}"` : ""}` : r.policy)).join(", ");
  return (deniedName ? `${deniedName} ` : "") + (denied ? "denied" : "allowed") + (names && ` by ${names}`);
}
