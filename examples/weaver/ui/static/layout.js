// Arranges the workload map in rows, with clients above their servers. The result depends only on which
// edges exist, so the nodes stay in place while the traffic changes.

export const card = { width: 132, height: 44 };
const gap = { x: 20, y: 76 }, margin = 20;

// depths returns the row of each node that has edges: the length of the longest path to it, leaving out the
// edges that close a cycle.
function depths(nodes, edges) {
  const callers = new Map(nodes.map((n) => [n, []])), depth = new Map(), open = new Set();
  for (const e of edges) callers.get(e.to).push(e.from);
  const visit = (node) => {
    if (open.has(node)) return -1;
    if (!depth.has(node)) {
      open.add(node);
      depth.set(node, 1 + Math.max(-1, ...callers.get(node).sort(byKey).map(visit)));
      open.delete(node);
    }
    return depth.get(node);
  };
  for (const node of [...new Set(edges.flatMap((e) => [e.from, e.to]))].sort(byKey)) visit(node);
  return { depth, callers };
}

const byKey = (a, b) => a.key.localeCompare(b.key, undefined, { numeric: true });

// arrange sets x and y of each node to its centre, and returns the height of the map.
export function arrange(nodes, edges, width) {
  const { depth, callers } = depths(nodes, edges);
  const layers = Map.groupBy([...nodes].sort(byKey), (n) => depth.get(n) ?? Infinity); // idle nodes come last
  const perRow = Math.max(1, Math.floor((width - 2 * margin + gap.x) / (card.width + gap.x)));
  let y = margin + card.height / 2;
  for (const key of [...layers.keys()].sort((a, b) => a - b)) {
    const below = (node) => {
      const xs = callers.get(node).map((c) => c.x).filter(Boolean);
      return xs.length ? xs.reduce((a, b) => a + b) / xs.length : width / 2;
    };
    const layer = layers.get(key).map((node) => [below(node), node]).sort((a, b) => a[0] - b[0]).map(([, node]) => node);
    for (let first = 0; first < layer.length; first += perRow) {
      const row = layer.slice(first, first + perRow), step = Math.min((width - 2 * margin + gap.x) / row.length, 1.6 * card.width);
      row.forEach((node, i) => Object.assign(node, { x: width / 2 + (i - (row.length - 1) / 2) * step, y }));
      y += card.height + (key === Infinity ? gap.x : gap.y);
    }
  }
  return y - card.height / 2;
}

// labelPlacer returns a function that finds a place for a label along a curve, where it covers no node and no
// earlier label. If there is no such place, the function returns the middle of the curve, and free is false.
export function labelPlacer(nodes, width) {
  const label = { width: 72, height: 28 }, taken = nodes.map(({ x, y }) => ({ x, y, ...card }));
  const overlaps = (a, b) => 2 * Math.abs(a.x - b.x) < a.width + b.width && 2 * Math.abs(a.y - b.y) < a.height + b.height;
  return ([a, b, c, d]) => {
    const places = [0.5, 0.38, 0.62, 0.26, 0.74].map((t) => {
      const s = 1 - t, [x, y] = [0, 1].map((i) => s ** 3 * a[i] + 3 * s * t * (s * b[i] + t * c[i]) + t ** 3 * d[i]);
      return { x: Math.max(label.width / 2, Math.min(width - label.width / 2, x)), y, ...label };
    });
    const free = places.find((p) => !taken.some((other) => overlaps(p, other)));
    if (free) taken.push(free);
    return { ...(free || places[0]), free: !!free };
  };
}

// curve returns the four points of the cubic Bézier curve for an edge. An edge to the next row runs straight
// down. Other edges leave sideways, so that they pass the rows in between.
export function curve({ from, to, denied }, width) {
  const half = { x: card.width / 2, y: card.height / 2 }, drop = to.y - from.y;
  if (drop > 0 && drop <= card.height + gap.y) {
    const shift = Math.max(-40, Math.min(40, (to.x - from.x) / 5)), apart = denied ? 24 : 0, middle = from.y + drop / 2;
    const [x0, x1] = [from.x + shift + apart, to.x - shift + apart];
    return [[x0, from.y + half.y], [x0, middle], [x1, middle], [x1, to.y - half.y]];
  }
  if (drop === 0 && from !== to) {
    const y = from.y + half.y, side = Math.sign(to.x - from.x), bulge = y + (side > 0 ? 28 : 44) + (denied ? 8 : 0);
    return [[from.x + 30 * side, y], [from.x + 30 * side, bulge], [to.x - 30 * side, bulge], [to.x - 30 * side, y]];
  }
  const side = from.x + to.x > width || (from.x + to.x === width && drop < 0) ? 1 : -1;
  const [x0, x1] = [from.x + side * half.x, to.x + side * half.x], loop = from === to ? 10 : 0;
  const out = Math.max(4, Math.min(width - 4, (side > 0 ? Math.max(x0, x1) : Math.min(x0, x1)) + side * (loop ? 36 : denied ? 90 : 60)));
  return [[x0, from.y - loop], [out, from.y - 2 * loop], [out, to.y + 2 * loop], [x1, to.y + loop]];
}
