// Helpers that put data into the page. Data only ever becomes text, never markup.

export const find = (selector, root = document) => root.querySelector(selector);

/** Leaves equal text alone, so that a selection stays and screen readers do not repeat it. */
export function setText(selector, text, root = document) {
  const node = find(selector, root);
  if (node.textContent !== text) node.textContent = text;
  return node;
}

/** A new element. Strings among the children become text nodes. */
export function element(tag, className, ...children) {
  const node = Object.assign(document.createElement(tag), { className });
  node.append(...children);
  return node;
}

const shownItems = new WeakMap();

/** Rebuilds a list if its items have changed. */
export function setList(selector, items, build) {
  const [list, key] = [find(selector), JSON.stringify(items)];
  if (shownItems.get(list) !== key) list.replaceChildren(...items.map(build));
  shownItems.set(list, key);
}

/** Returns `count` copies of a template. They are reused, so the keyboard focus stays. */
export function copies(selector, template, count) {
  const parent = find(selector);
  if (parent.children.length !== count) {
    const copy = () => find(template).content.cloneNode(true);
    parent.replaceChildren(...Array.from({ length: count }, copy));
  }
  return parent.children;
}

export const number = (value) => value?.toLocaleString("en") ?? "–";
export const rounded = (value) => value.toLocaleString("en", { maximumSignificantDigits: 3 });
export const sum = (values) => values.reduce((total, value) => total + value, 0);
export const sentence = (text) =>
  `${text.replace(/^(?!\w+\.\w)./, (first) => first.toUpperCase()).trim()}.`; // Not a file name.

export function size(bytes) {
  const units = ["bytes", "KiB", "MiB", "GiB", "TiB"];
  const step = Math.min(units.length - 1, Math.floor(Math.log2(bytes || 1) / 10));
  return `${rounded(bytes / 1024 ** step)} ${units[step]}`;
}

/** Fills a table's body. `cells` gives the contents of an item's cells, each as a list. */
export function setRows(selector, items, cells) {
  const heads = find(selector).closest("table").querySelectorAll("th");
  const cell = (content, column) => {
    const node = element("td", "", element("div", "", ...content));
    node.dataset.label = heads[column].textContent;
    return node;
  };
  setList(selector, items, (item) => element("tr", "", ...cells(item).map(cell)));
}
