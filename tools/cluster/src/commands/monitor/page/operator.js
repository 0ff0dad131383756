// The operator's page: first what is wrong and what to type, then the servers and the load.

import { showCharts } from "./charts.js";
import { poll, setVerdict, showEvents, showRefusals, wallText } from "./common.js";
import { element, find, number, sentence, setList, setRows, setText } from "./dom.js";
import { followService } from "./service.js";

const POLL_MS = 500;

/** A sentence in which the words between backticks become code. */
const withCode = (text) =>
  sentence(text).split("`").map((part, index) => (index % 2 ? element("code", "", part) : part));

function showAttention({ ready, outdated, margin, attention }) {
  const tone = !ready ? "bad" : attention.length > 0 ? "warn" : "good";
  const does = outdated ? "has newer keys" : `${ready ? "orders" : "cannot order"} requests`;
  setVerdict(tone, `The cluster ${does}`, sentence(margin));
  Object.assign(find("#attention"), { hidden: attention.length === 0, className: `wide ${tone}` });
  setList("#problems", attention, ({ what, advice, commands }) =>
    element("li", "", element("b", "", ...withCode(what)),
      element("p", "", ...(advice ? withCode(advice) : [])),
      ...commands.map((command) => element("pre", "", command))));
}

function showServers({ servers, addresses, outdated }) {
  const well = outdated ? "warn" : "good";
  const percent = (value) => [Number.isFinite(value) ? `${value}%` : "–"];
  // Only what is shown goes in, so that the rows are rebuilt only if that changes.
  const rows = servers.map(({ answers, problem, state, wall, behind, report, ...guest }, id) => ({
    id, address: addresses[id][0], tone: problem ? "bad" : well, state, wall, behind,
    guest: { age: guest.guest_age, why: guest.replaced_for, overdue: guest.overdue },
    used: answers ? report.percent_used : [null, null],
  }));
  setRows("#servers", rows, ({ id, address, tone, state, wall, guest, behind, used }) => [
    [element("b", "", `${id}`), element("code", "note", address)],
    [element("span", `state ${tone}`, state)],
    [element("span", wall.kind === "none" ? "wall some" : "wall", wallText(wall))],
    [element("span", guest.overdue ? "replaced some" : "replaced",
      guest.age ? `${guest.age} ago${guest.overdue ? " (overdue)" : ""}` : "–")],
    [element("span", "reason", guest.why ?? "–")],
    [number(behind)],
    ...used.map(percent),
  ]);
}

function showLies({ lies }) {
  find("#no-lies").hidden = lies.length > 0;
  setList("#lies", lies, (what) => element("li", "some", sentence(what)));
}

let followsService = false;

poll(["state.json"], POLL_MS, (state) => {
  document.body.dataset.client = state.has_client;
  if (state.has_client && !followsService) followService();
  followsService ||= state.has_client;
  showAttention(state);
  showServers(state);
  setText("#capacity", state.capacity ? sentence(state.capacity) : "");
  showLies(state);
  showCharts(state);
  setText("#delivered", `${number(state.delivered)} in all.`);
  showEvents(state);
  showRefusals(state);
});
