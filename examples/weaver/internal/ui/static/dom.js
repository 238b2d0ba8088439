// Builds parts of the page. All texts of users are set as text, never as HTML.

// element makes an element with properties and children, which are elements or texts.
export function element(tag, properties = {}, ...children) {
  const e = Object.assign(document.createElement(tag), properties);
  e.append(...children.filter((c) => c !== undefined && c !== null));
  return e;
}

// replace replaces the children of an element. The focus moves to the new child with the same data-key, and
// nothing changes while the user has selected text in the element, for example to copy a command.
export function replace(parent, ...children) {
  const selection = getSelection();
  if (!selection.isCollapsed && parent.contains(selection.anchorNode)) return;
  const focused = parent.contains(document.activeElement) && document.activeElement.dataset.key;
  parent.replaceChildren(...children);
  if (focused) [...parent.querySelectorAll("[data-key]")].find((e) => e.dataset.key === focused)?.focus({ preventScroll: true });
}

export const count = (n, noun) => `${n} ${noun}${n === 1 ? "" : noun.endsWith("s") ? "es" : "s"}`;

export const row = (...cells) => element("tr", {}, ...cells.map((c) => element("td", {}, c ?? "")));

export function table(title, headings, rows) {
  if (!rows.length) return [];
  return [element("h3", {}, title), element("table", {}, element("thead", {}, element("tr", {}, ...headings.map((h) => element("th", { scope: "col" }, h)))),
    element("tbody", {}, ...rows))];
}
