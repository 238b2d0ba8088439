// Draws hosts, containers and links on a canvas. All that it shows is also in the lists, for screen readers.
import { absenceOf, hosts, isExcused, links, matches, matchesContainer, nameOf } from "./state.js";

const canvas = document.getElementById("canvas");
const context = canvas.getContext("2d");
const fewHosts = 30;      // of which all have a label
const shownContainers = 24; // dots around each host

let places = new Map(); // by peer: [x, y], from -1 to 1
let colours = {};

// The colours of links by mode: each has a class for a link, and the classes with their texts.
export const modes = {
  overlay: {
    classes: { kernel: "kernel (fastdp)", user: "user space (sleeve2)", old: "Weave Net protocol (sleeve), or TCP", bad: "down", none: "unknown" },
    of: (l) => (!l.overlay ? "none" : l.overlay.startsWith("fastdp") ? "kernel" : l.overlay === "sleeve2" ? "user" : "old"),
  },
  encryption: { classes: { kernel: "encrypted", old: "unencrypted", bad: "down", none: "unknown" }, of: (l) => (!l.overlay ? "none" : l.encrypted ? "kernel" : "old") },
  loss: {
    classes: { kernel: "none", old: "up to 1 %", bad: "over 1 %, or down", none: "unknown" },
    of: (l) => (!l.overlay ? "none" : !l.loss ? "kernel" : l.loss <= 1 ? "old" : "bad"),
  },
  latency: {
    classes: { kernel: "up to 5 ms", user: "up to 50 ms", old: "over 50 ms", bad: "down", none: "unknown" },
    of: (l) => (!l.rtt ? "none" : l.rtt <= 5 ? "kernel" : l.rtt <= 50 ? "user" : "old"),
  },
  traffic: {
    classes: { none: "less than 10 kbit/s", user: "up to 10 Mbit/s", kernel: "up to 1 Gbit/s", old: "over 1 Gbit/s", bad: "down" },
    of: (l) => {
      const bits = 8 * ((l.sent || 0) + (l.received || 0));
      return bits < 1e4 ? "none" : bits < 1e7 ? "user" : bits < 1e9 ? "kernel" : "old";
    },
  },
};

const order = ["none", "kernel", "user", "old", "bad"]; // the worst is drawn last, and counts if both ends differ

// classOf returns the class of a link in a mode: the worse one of both ends.
export function classOf(link, mode) {
  let worst = "none";
  if (isExcused(link.a) || isExcused(link.b)) return worst;
  for (const [peer, end] of link.ends) {
    const known = !hosts.get(peer)?.silent;
    const is = known && !end.works ? "bad" : modes[mode].of(end);
    if (order.indexOf(is) > order.indexOf(worst)) worst = is;
  }
  return worst;
}

export function readColours() {
  const style = getComputedStyle(document.documentElement);
  for (const name of [...order, "text", "faint", "panel", "focus", "match"]) colours[name] = style.getPropertyValue(`--${name}`);
}

// arrange gives each host a place that depends on the order of names only: few hosts on a circle, many on a spiral.
export function arrange() {
  const peers = [...hosts.keys()].sort((a, b) => nameOf(a).localeCompare(nameOf(b), undefined, { numeric: true }) || (a < b ? -1 : 1));
  const golden = Math.PI * (3 - Math.sqrt(5));
  places = new Map(peers.map((peer, i) => {
    const [radius, angle] = peers.length <= fewHosts ? [peers.length > 1 ? 0.75 : 0, (2 * Math.PI * i) / peers.length - Math.PI / 2]
      : [0.95 * Math.sqrt((i + 0.5) / peers.length), i * golden];
    return [peer, [radius * Math.cos(angle), radius * Math.sin(angle)]];
  }));
}

const position = ([x, y]) => [canvas.clientWidth / 2 + (x * canvas.clientWidth) / 2.2, canvas.clientHeight / 2 + (y * canvas.clientHeight) / 2.5];

// hostAt returns the host next to a point of the canvas.
export function hostAt(x, y) {
  let best, distance = 24;
  for (const [peer, place] of places) {
    const [hx, hy] = position(place);
    const d = Math.hypot(hx - x, hy - y);
    if (d < distance) [best, distance] = [peer, d];
  }
  return best;
}

export function resize() {
  const ratio = window.devicePixelRatio || 1;
  canvas.width = canvas.clientWidth * ratio;
  canvas.height = canvas.clientHeight * ratio;
  context.setTransform(ratio, 0, 0, ratio, 0, 0);
}

export function draw(mode, selected, search) {
  context.clearRect(0, 0, canvas.clientWidth, canvas.clientHeight);
  const points = new Map([...places].map(([peer, place]) => [peer, position(place)]));
  drawLinks(points, mode, selected);
  drawContainers(points);
  const text = search.trim().toLowerCase();
  const found = new Set(text ? [...hosts.values()].filter((h) => matches(h, text) || h.containers?.some((c) => matchesContainer(c, text))).map((h) => h.peer) : []);
  drawMatches(points, found);
  drawHosts(points, selected, found);
}

function drawMatches(points, found) {
  context.fillStyle = colours.match;
  for (const peer of found) {
    if (!points.has(peer)) continue;
    context.beginPath();
    context.arc(...points.get(peer), hosts.size > fewHosts ? 11 : 24, 0, 2 * Math.PI);
    context.fill();
  }
}

function drawLinks(points, mode, selected) {
  const paths = new Map();
  for (const link of links.values()) {
    const from = points.get(link.a), to = points.get(link.b);
    if (!from || !to) continue;
    const key = classOf(link, mode) + (link.a === selected || link.b === selected ? "+" : "");
    if (!paths.has(key)) paths.set(key, new Path2D());
    paths.get(key).moveTo(...from);
    paths.get(key).lineTo(...to);
  }
  const many = hosts.size > fewHosts;
  for (const name of order.flatMap((c) => [c, c + "+"])) {
    if (!paths.has(name)) continue;
    const strong = name.endsWith("+") || name === "bad";
    context.strokeStyle = colours[name.replace("+", "")];
    context.globalAlpha = strong || !many ? 1 : 0.2;
    context.lineWidth = name.endsWith("+") ? 2.5 : many ? 0.7 : 1.5;
    context.setLineDash(name.startsWith("bad") ? [5, 4] : []);
    context.stroke(paths.get(name));
  }
  context.globalAlpha = 1;
  context.setLineDash([]);
}

function drawContainers(points) {
  const dots = new Path2D(), radius = hosts.size > fewHosts ? 9 : 18, size = hosts.size > fewHosts ? 1.2 : 3;
  for (const [peer, [x, y]] of points) {
    const n = Math.min(hosts.get(peer)?.containers?.length || 0, shownContainers);
    for (let i = 0; i < n; i++) {
      const angle = (2 * Math.PI * i) / n;
      dots.rect(x + radius * Math.cos(angle) - size / 2, y + radius * Math.sin(angle) - size / 2, size, size);
    }
  }
  context.fillStyle = colours.faint;
  context.fill(dots);
}

function drawHosts(points, selected, found) {
  const groups = { text: new Path2D(), bad: new Path2D(), old: new Path2D(), faint: new Path2D() }, radius = hosts.size > fewHosts ? 5 : 10;
  context.font = "12px system-ui, sans-serif";
  context.textAlign = "center";
  for (const [peer, [x, y]] of points) {
    const host = hosts.get(peer);
    const absence = absenceOf(host);
    const colour = isExcused(peer) ? "faint" : absence ? "bad" : "text";
    const path = groups[!absence && host.troubled ? "old" : colour];
    path.moveTo(x + radius, y);
    path.arc(x, y, radius, 0, 2 * Math.PI);
    if (peer !== selected && hosts.size > fewHosts && !(found.has(peer) && found.size <= fewHosts)) continue;
    context.fillStyle = colours[colour];
    context.fillText(nameOf(peer) + (absence ? ` (${absence})` : host.leaf ? " (leaf)" : ""), x, y + radius + 26);
  }
  for (const [name, path] of Object.entries(groups)) {
    context.fillStyle = colours[name === "bad" || name === "faint" ? "panel" : name];
    context.fill(path);
    context.strokeStyle = colours[name];
    context.lineWidth = 2;
    context.stroke(path);
  }
  if (points.has(selected)) {
    context.strokeStyle = colours.focus;
    context.lineWidth = 3;
    context.beginPath();
    context.arc(...points.get(selected), radius + 4, 0, 2 * Math.PI);
    context.stroke();
  }
}
