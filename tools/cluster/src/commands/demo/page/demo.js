// The clients' answered requests, and the buttons.

import { authorization } from "./common.js";
import { element, find, number, sentence, setList, setText } from "./dom.js";

/** For each action: its label, and what to look for afterwards. */
const ACTIONS = {
  kill: ["Kill", (id) => `You killed guest ${id}. The numbers go on while a majority works. ` +
    "Without one, the cluster waits."],
  restart: ["Restart", (id) => `Guest ${id} reads what it missed from the streams, and arrives ` +
    "at the same fingerprint as the others."],
  pause: ["Pause", (id) => `Guest ${id} is frozen, and nobody was told. If it leads, the others ` +
    "time out and replace it: watch the latency."],
  resume: ["Resume", (id) => `Guest ${id} wakes up, and catches up with the others.`],
  noise: ["Write noise", (id) => `You wrote random bytes into the register file of guest ${id}, ` +
    "as an intruder might. Its host refuses them, so no other server sees them."],
};

async function press(id, action) {
  const request = { method: "POST", headers: authorization() };
  let failure = null;
  try {
    const response = await fetch(`api/guests/${id}/${action}`, request);
    if (!response.ok) failure = sentence(await response.text());
  } catch {
    failure = "The demo does not answer; start it again with: difato demo --web";
  }
  setText("#hint", failure ?? ACTIONS[action][1](id)).classList.toggle("bad", failure !== null);
}

function showButtons(process, id) {
  const offered = [
    [process === "killed" ? "restart" : "kill", true],
    [process === "paused" ? "resume" : "pause", process !== "killed"],
    ["noise", process === "running"],
  ];
  offered.forEach(([action, enabled], index) => {
    const [label] = ACTIONS[action];
    const button = setText(`button:nth-child(${index + 1})`, label, find("#servers").children[id]);
    button.value = action;
    button.disabled = !enabled;
    button.setAttribute("aria-label", `${label}: guest ${id}`);
    button.onclick = () => press(id, action);
  });
}

export function showDemo({ guests, answered }) {
  guests.forEach(showButtons);
  setList("#order", answered.toReversed(), ({ order, client, count }) =>
    element("li", `client-${client}`, element("b", "", number(order)),
      `${"ABC"[client]}’s request ${count}`));
}
