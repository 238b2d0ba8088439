// Connects the page to the server and to its user.
import * as graph from "./graph.js";
import * as panels from "./panels.js";
import { addEvents, hosts, parse, update } from "./state.js";

const byId = (id) => document.getElementById(id);
const slowInterval = 1000;     // between two changes of lists and details, in ms
const reconnectTime = 40000;   // after which hosts are gone that were not described again, in ms
const retryInterval = 5000;    // after an error at which the browser gives up, in ms

const state = { selected: "", mode: "overlay", connected: false };
const durations = []; // of the last updates in ms, for tests
globalThis.overweave = { durations };

let slowTimer, frame;

// refresh draws the graph before the next frame, and updates the rest at most once a second.
function refresh(moved) {
  if (moved) graph.arrange();
  frame ??= requestAnimationFrame(() => {
    frame = undefined;
    timed(() => graph.draw(state.mode, state.selected));
  });
  slowTimer ??= setTimeout(() => {
    slowTimer = undefined;
    timed(showPanels);
  }, moved ? 0 : slowInterval);
}

function showPanels() {
  panels.showSummary(state.connected);
  panels.showList(byId("search").value, state.selected, select);
  panels.showDetails(state.selected);
  panels.showTimeline();
}

function timed(f) {
  const start = performance.now();
  f();
  document.body.offsetHeight; // has the browser compute the layout now
  durations.push(performance.now() - start);
  if (durations.length > 1000) durations.shift();
}

function select(peer) {
  state.selected = peer;
  showPanels();
  refresh(false);
}

function showLegend() {
  byId("legend").replaceChildren(...Object.entries(graph.modes[state.mode].classes).map(([name, text]) => {
    const sample = panels.element("span");
    sample.style.background = `var(--${name})`;
    return panels.element("li", {}, sample, text);
  }));
}

function setTheme(dark) {
  document.documentElement.dataset.theme = dark ? "dark" : "light";
  byId("theme").setAttribute("aria-pressed", String(dark));
  graph.readColours();
  refresh(false);
}

function connect() {
  const source = new EventSource("updates");
  source.onopen = () => {
    state.connected = true;
    const since = Date.now();
    for (const host of hosts.values()) host.old = true;
    setTimeout(() => {
      if (state.connected) refresh(update({ gone: [...hosts.values()].filter((h) => h.old).map((h) => h.peer) }, since));
    }, reconnectTime);
    refresh(false);
  };
  source.onerror = () => {
    state.connected = false;
    if (source.readyState === EventSource.CLOSED) setTimeout(connect, retryInterval);
    refresh(false);
  };
  source.addEventListener("topology", (e) => {
    let moved;
    timed(() => (moved = update(parse(e.data))));
    refresh(moved);
  });
  source.addEventListener("events", (e) => {
    addEvents(parse(e.data));
    refresh(false);
  });
}

byId("search").addEventListener("input", showPanels);
byId("minute").addEventListener("input", () => panels.showTimeline());
byId("modes").addEventListener("change", (e) => {
  state.mode = e.target.value;
  showLegend();
  refresh(false);
});
byId("theme").addEventListener("click", () => setTheme(document.documentElement.dataset.theme !== "dark"));
byId("canvas").addEventListener("click", (e) => select(graph.hostAt(e.offsetX, e.offsetY) || ""));
byId("list").addEventListener("keydown", (e) => {
  const buttons = [...byId("list").querySelectorAll("button")], at = buttons.indexOf(document.activeElement);
  const next = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: buttons.length - 1 }[e.key];
  if (next === undefined) return;
  e.preventDefault();
  buttons[Math.max(0, Math.min(next, buttons.length - 1))]?.focus();
});
document.addEventListener("keydown", (e) => {
  if (e.key === "/" && document.activeElement !== byId("search")) {
    e.preventDefault();
    byId("search").focus();
  } else if (e.key === "Escape") {
    byId("search").value = "";
    select("");
  }
});
new ResizeObserver(() => {
  graph.resize();
  refresh(false);
}).observe(byId("graph"));

const dark = matchMedia("(prefers-color-scheme: dark)");
dark.addEventListener("change", () => setTheme(dark.matches));
setTheme(dark.matches);
graph.resize();
showLegend();
showPanels();
connect();
