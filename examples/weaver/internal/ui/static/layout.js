// Arranges the workload map in columns, with clients to the left of their servers and a frame around each
// namespace. dagre places the boxes and the labels, and this module draws the edges between them.
import { Graph, layout } from "./dagre/dagre.esm.js";

export const card = { width: 132, height: 44 };
const label = { width: 74, height: 28 };
const loopHeight = 14 + label.height; // above a box, for each edge to itself
const idlePerRow = 3;
const stub = 10; // an edge is straight for this far from a box, so that passing edges do not touch its arrowhead
const spacing = { rankdir: "LR", nodesep: 26, edgesep: 10, marginx: 12, marginy: 12, acyclicer: "greedy" };

const byKey = (a, b) => a.key.localeCompare(b.key, undefined, { numeric: true });

let last = {};

// arrange returns the size of the map, and the geometry of its frames, boxes and edges by their keys. The
// result depends only on which nodes and edges exist, so the map stays in place while the traffic changes.
export function arrange(nodes, edges) {
  [nodes, edges] = [nodes.toSorted(byKey), edges.toSorted(byKey)];
  const structure = JSON.stringify([nodes.map((n) => [n.key, n.frame]), edges.map((e) => [e.key, e.labelled])]);
  if (structure !== last.structure) last = { structure, ...stack(nodes, edges) };
  return last;
}

// stack puts the namespaces and boxes without any edge below the rest, so that the first screen shows traffic.
function stack(nodes, edges) {
  const part = (node) => node.frame || node, busy = new Set(edges.flatMap((e) => [part(e.from), part(e.to)]));
  const top = compute(nodes.filter((n) => busy.has(part(n))), edges), idle = compute(nodes.filter((n) => !busy.has(part(n))), []);
  for (const kind of ["frames", "boxes"]) {
    for (const [key, place] of idle[kind]) top[kind].set(key, { ...place, y: place.y + top.height });
  }
  return { ...top, width: Math.max(top.width, idle.width), height: top.height + idle.height };
}

function compute(nodes, edges) {
  // Keys contain users' text, and dagre keeps its nodes in plain objects, so it gets numbers instead.
  const ids = new Map(), id = (item) => ids.get(item) ?? ids.set(item, `n${ids.size}`).get(item);
  const loops = Map.groupBy(edges.filter((e) => e.from === e.to), (e) => e.from), links = edges.filter((e) => e.from !== e.to);
  const ranksep = Math.min(180, 48 + 2.5 * links.length); // edges cross in the gaps, so many edges need wide gaps
  const graph = new Graph({ compound: true, multigraph: true }).setGraph({ ...spacing, ranksep });
  const frames = new Set(nodes.map((n) => n.frame).filter(Boolean));
  for (const frame of frames) graph.setNode(id(frame), {});
  for (const node of nodes) {
    graph.setNode(id(node), { width: card.width, height: card.height + loopHeight * (loops.get(node)?.length ?? 0) });
    if (node.frame) graph.setParent(id(node), id(node.frame));
  }
  for (const e of links) graph.setEdge(id(e.from), id(e.to), { ...(e.labelled ? label : { width: 1, height: 1 }), labelpos: "c" }, id(e));
  // Boxes without edges would all be in the first column. Invisible edges arrange them in rows instead.
  const linked = new Set(links.flatMap((e) => [e.from, e.to]));
  for (const idle of Map.groupBy(nodes.filter((n) => !linked.has(n)), (n) => n.frame).values()) {
    idle.forEach((node, i) => i % idlePerRow && graph.setEdge(id(idle[i - 1]), id(node), {}));
  }
  layout(graph, { useDynamic: false });

  const boxes = new Map(nodes.map((node) => {
    const { x, y, height } = graph.node(id(node));
    return [node.key, { x, y: y + (height - card.height) / 2 }];
  }));
  const placed = links.map((e) => ({ ...e, ...graph.edge(id(e.from), id(e.to), id(e)) }));
  const routes = route(placed, boxes);
  for (const [node, list] of loops) list.forEach((e, i) => routes.set(e.key, loop(boxes.get(node.key), i)));
  const { width, height } = graph.graph();
  return { width: nodes.length && width, height: nodes.length && height, frames: new Map([...frames].map((f) => [f, graph.node(id(f))])), boxes, routes };
}

// route returns the path and the place of the label for each edge. dagre reserves a lane for an edge in each
// column that it passes, but a straight line between those points can cut the corner of a box. An edge
// therefore keeps to its lane for the whole width of a column, and bends only in the gaps between columns.
function route(edges, boxes) {
  const halfWidths = new Map(); // of the columns, by their middle
  const widen = (x, width) => halfWidths.set(Math.round(x), Math.max(width / 2, halfWidths.get(Math.round(x)) ?? 0));
  for (const { x } of boxes.values()) widen(x, card.width + 2 * stub);
  for (const e of edges) if (e.labelled) widen(e.x, label.width);

  const sides = new Map(), lanes = new Map();
  for (const e of edges) {
    const inner = e.points.slice(1, -1), ends = [[e.from, inner[0]], [e.to, inner.at(-1)]].map(([node, next]) => {
      const box = boxes.get(node.key), side = Math.sign(next.x - box.x), key = `${side} ${node.key}`;
      const port = { x: box.x + side * card.width / 2, y: box.y, next, isPort: true };
      sides.set(key, [...(sides.get(key) ?? []), port]);
      return port;
    });
    lanes.set(e, [ends[0], ...inner, ends[1]]);
  }
  // The edges at one side of a box are spread out in the order in which they leave, so that they do not cross.
  for (const ports of sides.values()) {
    const step = Math.min(12, (card.height - 10) / ports.length);
    ports.sort((a, b) => a.next.y - b.next.y).forEach((port, i) => (port.y += (i - (ports.length - 1) / 2) * step));
  }
  return new Map([...lanes].map(([e, points]) => {
    const forward = Math.sign(points.at(-1).x - points[0].x), half = (p) => forward * (p.isPort ? stub : halfWidths.get(Math.round(p.x)) ?? 0);
    const steps = points.slice(1).map((to, i) => {
      const from = points[i], [x0, x1] = [from.x + half(from), to.x - half(to)], middle = (x0 + x1) / 2;
      return `H${x0} C${middle},${from.y} ${middle},${to.y} ${x1},${to.y}`;
    });
    return [e.key, { path: `M${points[0].x},${points[0].y} ${steps.join(" ")} H${points.at(-1).x}`, x: e.x, y: e.y }];
  }));
}

// loop returns the path and the place of the label for the nth edge from a box to itself.
function loop({ x, y }, n) {
  const top = y - card.height / 2, height = loopHeight * (n + 1) - label.height / 2, reach = label.width / 2 + 8 + 14 * n;
  return { path: `M${x + reach},${top} v${8 - height} q0,-8 -8,-8 H${x - reach + 8} q-8,0 -8,8 V${top}`, x, y: top - height };
}
