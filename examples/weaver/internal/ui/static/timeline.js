// The event list and its timeline.
import { count, element, replace } from "./dom.js";
import { events } from "./state.js";

const maxEntries = 200;
const minutes = 60;
const settleTime = 15000; // in ms; a link or a fault that changes again this soon was only starting up

const byId = (id) => document.getElementById(id);

// sentence returns the text of an event as a sentence. Names keep their case.
function sentence(e) {
  const texts = {
    container: () => `Container ${e.text.replace(/ is (attached|detached)(?: ([0-9a-f.: ]+))?$/, (_, what, addrs) => ` was ${what}${what === "attached" && addrs ? ` with ${addrs}` : ""}`)}`,
    host: () => `Host ${e.text}`,
    link: () => `The ${e.text}`,
    name: () => `The name ${e.text}`,
  };
  return (texts[e.kind]?.() || e.text.replace(/^./, (c) => c.toUpperCase())).replace(/\.?$/, ".");
}

// notable leaves out routine events: DNS records, log messages that are no warnings, the steps by which a new
// link reaches its best overlay, and faults that were resolved at once.
function notable(list) {
  const routine = new Set(), linkSince = new Map(), last = new Map();
  for (const e of list) {
    const at = Date.parse(e.time), subject = `${e.kind} ${e.kind === "link" ? e.peer : e.reason}`, previous = last.get(subject);
    if (e.kind === "name" || (e.kind === "log" && !e.bad)) routine.add(e);
    if (e.kind === "host") linkSince.set(e.peer, at);
    if (e.kind === "link" && previous && at - linkSince.get(e.peer) < settleTime && Date.parse(previous.time) >= linkSince.get(e.peer)) routine.add(previous);
    if (e.kind === "fault" && !e.bad && (!previous || at - Date.parse(previous.time) < settleTime)) routine.add(previous).add(e);
    last.set(subject, e);
  }
  return list.filter((e) => !routine.has(e));
}

let shown = ""; // what the timeline was built from

// showTimeline draws the events of each minute, and lists those of the selected minute, or the latest events.
export function showTimeline(now = Date.now()) {
  const key = [events.at(-1)?.id, byId("minute").value, byId("routine").checked, Math.floor(now / 10000), document.documentElement.dataset.theme].join();
  if (key === shown) return;
  shown = key;
  const ago = (e) => Math.floor((now - Date.parse(e.time)) / 60000);
  const hour = (byId("routine").checked ? events : notable(events)).filter((e) => ago(e) < minutes);
  const counts = Array.from({ length: minutes }, () => [0, 0]);
  for (const e of hour) counts[minutes - 1 - Math.max(0, ago(e))][e.bad ? 1 : 0]++;
  drawBars(counts);
  const minute = -Number(byId("minute").value), list = minute ? hour.filter((e) => ago(e) === minute) : hour;
  byId("when").textContent = `${minute ? `${minute} min ago` : "last hour"}: ${count(list.length, "event")}`;
  const repeats = [...Map.groupBy(list.toReversed(), sentence)].slice(0, maxEntries); // each at the time of its latest event
  replace(byId("events"), ...repeats.map(([text, [e, ...earlier]]) => element("li", { className: e.bad ? "bad" : "" },
    element("time", { dateTime: e.time }, new Date(e.time).toLocaleTimeString()), text,
    earlier.length ? element("span", { className: "note" }, ` (${1 + earlier.length} times)`) : undefined)));
}

function drawBars(counts) {
  const bars = byId("bars"), style = getComputedStyle(document.documentElement), context = bars.getContext("2d");
  const height = (n) => (n ? Math.min(20, 4 + 3 * Math.log2(1 + n)) : 0);
  bars.width = minutes * 8;
  bars.height = 20;
  counts.forEach(([good, bad], i) => {
    context.fillStyle = style.getPropertyValue("--user");
    context.fillRect(i * 8, 20 - height(good + bad), 6, height(good + bad));
    context.fillStyle = style.getPropertyValue("--bad");
    context.fillRect(i * 8, 20 - height(bad), 6, height(bad));
  });
}
