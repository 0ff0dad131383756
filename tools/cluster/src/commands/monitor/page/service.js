// The locks and spaces that the dashboard's client may read.

import { load } from "./common.js";
import { element, find, number, sentence, setRows, setText, size } from "./dom.js";

const POLL_MS = 1000;

function holder({ client, token, value }) {
  const what = value ?? "an ordinary entry, which blocks this lock";
  // `bdi` keeps a user's direction marks from reordering the text around it.
  return element("p", "", ...(what ? [element("bdi", "", what), " "] : []),
    element("span", "note", `client ${client}, token ${token}`));
}

const waiter = ({ client, waits }) => `client ${client}${waits > 1 ? ` (${waits} times)` : ""}`;

function showLocks(spaces, moreWaits) {
  const locks = spaces.flatMap(({ name, locks }) =>
    (locks?.held ?? []).map((lock) => ({ space: name, ...lock })));
  find("#lock-table").hidden = locks.length === 0;
  setRows("#locks", locks, ({ space, name, holders, waiters }) => [
    [element("b", "", element("bdi", "", name)), element("span", "note", space)],
    holders.map(holder),
    [waiters.map(waiter).join(", ") || "–"],
  ]);
  const named = (words, test) => {
    const names = spaces.filter(test).map(({ name }) => name);
    return names.length > 0 ? `${words} ${names.join(", ")}. ` : "";
  };
  setText("#locks-note", (moreWaits ? "Not all waiters are shown. " : "") +
    (spaces.length > 0 && locks.length === 0 ? "This client sees no lock in these spaces. " : "") +
    named("Only the first locks are shown of", ({ locks }) => locks?.more) +
    named("This client may not read", ({ locks, problem }) => !locks && !problem) +
    spaces.flatMap(({ problem }) => problem ? [sentence(problem)] : []).join(" "));
}

function showSpaces(spaces, more) {
  const rows = spaces.map(({ locks, ...space }) => space);
  setRows("#spaces", rows, ({ name, entries, used_bytes, bytes, drop_oldest }) => {
    const high = drop_oldest ? bytes : 0.8 * bytes;
    const meter = element("meter", "");
    Object.assign(meter, { max: bytes, value: used_bytes, high, optimum: 0 });
    const use = `${size(used_bytes)} of ${size(bytes)}`;
    return [[element("b", "", name)], [number(entries)], [meter, use]];
  });
  setText("#spaces-note", more > 0 ? `${number(more)} emptier spaces are not shown.` : "");
}

/** Asks again and again, but only while the page is visible, because the reads are requests. */
export async function followService() {
  try {
    if (document.hidden) return;
    const { client, error, spaces, more_spaces, more_waits } = await load("api/service");
    setText("#reader", `as client ${client} may read them`);
    setText("#service-error", error ? sentence(`this may be out of date: ${error}`) : "");
    showLocks(spaces, more_waits);
    showSpaces(spaces, more_spaces);
  } catch (error) {
    setText("#service-error", sentence(error.message));
  } finally {
    setTimeout(followService, POLL_MS);
  }
}
