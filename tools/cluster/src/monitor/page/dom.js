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
