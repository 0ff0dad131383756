// What the operator's page and the demo's share: asking for the state, and some of its parts.

import { element, find, number, sentence, setList, setText } from "./dom.js";

const TIMEOUT_MS = 5000;

/** The header that shows the token in the page's address. */
export function authorization() {
  const token = encodeURIComponent(new URLSearchParams(location.hash.slice(1)).get("token"));
  return { Authorization: `Bearer ${token}` };
}

export async function load(path) {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch(path, { signal, headers: authorization() });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

export function setVerdict(tone, headline, detail) {
  find("#verdict").className = tone;
  setText("#headline", headline);
  setText("#detail", detail);
  document.title = `${headline} · DifATo`;
}

/** Loads the files again and again, and calls `show` with their contents. */
export async function poll(paths, pauseMs, show) {
  const all = await Promise.all(paths.map(load)).catch(() => null);
  setTimeout(poll, pauseMs, paths, pauseMs, show);
  find("main").classList.toggle("stale", !all);
  if (all) {
    find("main").hidden = false;
    show(...all);
  } else {
    setVerdict("", "This page is out of date", "The command that serves it does not answer.");
  }
}

export function wallText({ kind, source }) {
  const name = kind === "vm" ? "VM" : kind;
  const proof = source === "guest" ? "claimed" : ["sandbox", "vm"].includes(kind) && "enforced";
  return proof ? `${name} (${proof})` : name;
}

export function showEvents({ events }) {
  setList("#events", events, ({ at, text }) => {
    const time = element("time", "", new Date(at).toLocaleTimeString("en-GB"));
    return element("li", "", time, sentence(text));
  });
}

export function showRefusals({ servers }) {
  const gather = (kind) => servers.flatMap(({ report }, id) =>
    (report?.[kind] ?? []).map((refusal) => ({ id, ...refusal })));
  const all = gather("refusals");
  find("#nothing-refused").hidden = all.length > 0;
  setList("#refusals", all, ({ id, by, why, count, counter }) => {
    const who = element("p", "note", `Refused by ${by} ${id} · `, element("code", "", counter));
    return element("li", "", element("b", "some", `${number(count)}×`), ` ${why}.`, who);
  });
  setList("#drops", gather("drops"), ({ id, by, why, count }) =>
    element("li", "", `No alarm: ${by} ${id} dropped input ${number(count)}×. ${why}.`));
}
