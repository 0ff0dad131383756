// Fetches the cluster's state again and again, and shows it.

import { showCharts, showStreams } from "./charts.js";
import { showDemo } from "./demo.js";
import { element, find, number, sentence, setList, setText } from "./dom.js";
import { showRefusals, showServers } from "./servers.js";

const POLL_MS = 250;
const TIMEOUT_MS = 5000;

async function load(path) {
  const response = await fetch(path, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

function setVerdict(tone, headline, detail) {
  find("#verdict").className = tone;
  setText("#headline", headline);
  setText("#detail", detail);
  document.title = `${headline} · DifATo`;
}

function showVerdict({ ready, trouble, healthy, needed, servers, warnings }) {
  const count = `${healthy} of ${servers.length} servers ${healthy === 1 ? "is" : "are"} healthy`;
  if (ready) {
    const tone = healthy === servers.length && warnings.length === 0 ? "good" : "warn";
    setVerdict(tone, "The cluster orders requests", `${count}, and ${needed} are enough.`);
  } else {
    const few = `${count}, but ${needed} must agree. It waits rather than risk a wrong order.`;
    const why = healthy < needed ? few : sentence(trouble);
    setVerdict("bad", "The cluster cannot order requests", why);
  }
}

/** The demo shows its faults at the buttons, which must not move. */
function showProblems({ servers, warnings }, demo) {
  const all = [...servers.flatMap(({ problem }) => problem ?? []), ...warnings];
  find("#attention").hidden = all.length === 0 || !!demo;
  setList("#problems", all, (text) => element("li", "", sentence(text)));
}

function describeLeader({ sequencer, term, servers }) {
  if (sequencer === null) return "Too few servers answer to name the sequencer.";
  const leads = `Guest ${sequencer} is the sequencer (term ${number(term)}).`;
  return servers[sequencer].answers ? leads : `${leads} It is replaced once a request waits.`;
}

function show(state, demo) {
  document.body.dataset.mode = demo ? "demo" : "real";
  find("main").hidden = false;
  showVerdict(state);
  showProblems(state, demo);
  setText("#tolerated", `${state.needed - 1} of the ${state.servers.length}`);
  setText("#quorum", `${state.needed} of ${state.servers.length}`);
  setText("#delivered", number(demo?.answered.at(-1)?.order ?? state.delivered));
  setText("#leader", describeLeader(state));
  setList("#events", state.events, ({ at, text }) => {
    const time = element("time", "", new Date(at).toLocaleTimeString("en-GB"));
    return element("li", "", time, sentence(text));
  });
  showServers(state, demo);
  showRefusals(state);
  showCharts(state);
  showStreams(state);
  if (demo) showDemo(demo);
}

async function refresh() {
  let state, demo;
  try {
    state = await load("state.json");
    demo = state.demo ? await load("demo.json") : null;
  } catch {
    state = null;
    setVerdict("", "This page is out of date", "The command that serves it does not answer.");
  }
  setTimeout(refresh, POLL_MS);
  find("main").classList.toggle("stale", !state);
  if (state) show(state, demo);
}

refresh();
