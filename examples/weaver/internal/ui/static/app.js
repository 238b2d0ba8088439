// Connects the page to the server and to its user.
import { element } from "./dom.js";
import * as graph from "./graph.js";
import * as map from "./map.js";
import * as panels from "./panels.js";
import { addEvents, hosts, parse, update } from "./state.js";
import { showTimeline } from "./timeline.js";
import { groupings } from "./workloads.js";

const byId = (id) => document.getElementById(id);
const slowInterval = 1000;     // between two changes of lists and details, in ms
const reconnectTime = 40000;   // after which hosts are gone that were not described again, in ms
const retryInterval = 5000;    // after an error at which the browser gives up, in ms
const flowsInterval = 2000;    // between two requests for flows, in ms

// The URL's fragment holds the settings that differ from these defaults.
const defaults = { view: "hosts", select: "", search: "", mode: "overlay", group: "workload", namespace: "", overview: "" };
const choices = { view: ["hosts", "workloads"], mode: Object.keys(graph.modes), group: Object.keys(groupings) };
const state = { ...defaults, connected: undefined };
const durations = []; // of the last updates in ms, for tests
globalThis.overweave = { durations };

let slowTimer, frame;

// refresh draws the graph before the next frame, and updates the rest at most once a second.
function refresh(moved) {
  if (moved) graph.arrange();
  frame ??= requestAnimationFrame(() => {
    frame = undefined;
    if (state.view === "hosts") timed(() => graph.draw(state.mode, state.select, state.search));
  });
  slowTimer ??= setTimeout(() => {
    slowTimer = undefined;
    timed(showPanels);
  }, moved ? 0 : slowInterval);
}

function showPanels() {
  panels.showSummary(state.connected);
  if (state.view === "workloads") {
    map.show(state, select, showPanels);
  } else {
    panels.showList(state.search, state.select, select);
    panels.showDetails(state.select);
  }
  showTimeline();
}

function timed(f) {
  const start = performance.now();
  f();
  document.body.offsetHeight; // has the browser compute the layout now
  durations.push(performance.now() - start);
  if (durations.length > 1000) durations.shift();
}

const select = (key) => change({ select: key });

// change applies settings and records them in the URL. Only a change of view adds to the browser's history.
function change(settings) {
  const record = settings.view ? "pushState" : "replaceState";
  Object.assign(state, settings);
  const changed = Object.keys(defaults).filter((name) => state[name] !== defaults[name]);
  history[record](null, "", "#" + new URLSearchParams(changed.map((name) => [name, state[name]])));
  showSettings();
}

function readURL() {
  const given = new URLSearchParams(location.hash.slice(1));
  for (const [name, standard] of Object.entries(defaults)) {
    const value = given.get(name) ?? standard;
    state[name] = choices[name]?.includes(value) === false ? standard : value;
  }
  showSettings();
}

function showSettings() {
  if (byId("details").contains(getSelection().anchorNode)) getSelection().removeAllRanges(); // or the details would not change
  document.body.dataset.view = state.view;
  for (const name of Object.keys(choices)) document.querySelector(`[name=${name}][value=${state[name]}]`).checked = true;
  if (byId("search").value !== state.search) byId("search").value = state.search;
  byId("overview").checked = !!state.overview;
  showLegend();
  showPanels();
  refresh(false);
  pollFlows();
}

let polling = false;

// pollFlows keeps the map's flows up to date while the map is visible. Each request involves all hosts.
async function pollFlows() {
  if (polling) return;
  for (polling = true; state.view === "workloads" && !document.hidden; ) {
    const start = performance.now();
    await map.load();
    refresh(false);
    await new Promise((wake) => setTimeout(wake, Math.max(flowsInterval, 4 * (performance.now() - start))));
  }
  polling = false;
}

function showLegend() {
  byId("legend").replaceChildren(...Object.entries(graph.modes[state.mode].classes).map(([name, text]) => {
    const sample = element("span");
    sample.style.background = `var(--${name})`;
    return element("li", {}, sample, text);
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

addEventListener("hashchange", readURL);
document.addEventListener("visibilitychange", pollFlows);
byId("search").addEventListener("input", (e) => change({ search: e.target.value }));
byId("timeline").addEventListener("input", () => showTimeline());
byId("views").addEventListener("change", (e) => change({ view: e.target.value, select: "" }));
byId("modes").addEventListener("change", (e) => change({ mode: e.target.value }));
byId("groups").addEventListener("change", (e) => change({ group: e.target.value, select: "" }));
byId("namespace").addEventListener("change", (e) => change({ namespace: e.target.value, select: "" }));
byId("overview").addEventListener("change", (e) => change({ overview: e.target.checked ? "on" : "" }));
// The map is redrawn every second, so a click could begin and end on different elements.
byId("map").addEventListener("pointerdown", (e) => select(e.target.closest("[data-key]")?.dataset.key || ""));
byId("map").addEventListener("keydown", (e) => {
  if (e.key !== "Enter" && e.key !== " ") return;
  e.preventDefault();
  select(e.target.dataset.key);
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
    change({ search: "", select: "" });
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
readURL();
connect();
