// Shows the screen of a shell, and sends what is typed. The terminal itself is emulated by the server.

import { styled } from "./view.js";

const SCROLL_LINES = 3;

const element = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const [start, state, screen] = [element("start"), element("state"), element("screen")];
const keys = /** @type {HTMLTextAreaElement} */ (element("keys"));
/** @type {WebSocket | undefined} */
let socket;

/** @param {object} input */
function send(input) {
  if (socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify(input));
}

function sendSize() {
  const sample = screen.appendChild(document.createElement("span"));
  sample.textContent = "x".repeat(10);
  const columnWidth = sample.getBoundingClientRect().width / 10;
  sample.remove();

  const { lineHeight, paddingTop, paddingLeft } = getComputedStyle(screen);
  const rows = (screen.clientHeight - 2 * parseFloat(paddingTop)) / parseFloat(lineHeight);
  const columns = (screen.clientWidth - 2 * parseFloat(paddingLeft)) / columnWidth;
  send({ size: { rows: Math.floor(rows), columns: Math.floor(columns) } });
}

start.addEventListener("click", () => {
  socket = new WebSocket(`ws://${location.host}${start.dataset.socket}`);
  start.hidden = true;
  state.textContent = "";

  socket.onopen = () => {
    sendSize();
    keys.focus();
  };
  socket.onmessage = (event) => {
    const message = JSON.parse(event.data);
    if (message.screen) screen.replaceChildren(...styled(message.screen));
    else state.textContent = message.end;
  };
  socket.onclose = () => {
    state.textContent ||= "The connection has ended.";
    start.hidden = false;
  };
});

keys.addEventListener("keydown", (event) => {
  const { key, ctrlKey: ctrl, altKey: alt, shiftKey: shift } = event;
  // Text comes as an input event, which also serves dead keys, AltGr and phones.
  const isText = [...key].length === 1 && ctrl === alt;
  const isForBrowser = event.metaKey || (ctrl && (shift || key === "v")) || (shift && key === "Tab");
  if (isText || isForBrowser || event.isComposing || ["Unidentified", "Process", "Dead"].includes(key)) return;

  event.preventDefault();
  send({ key: { key, ctrl, alt } });
});

function sendText() {
  send({ text: keys.value });
  keys.value = "";
}

keys.addEventListener("input", (event) => {
  if (!(event instanceof InputEvent && event.isComposing)) sendText();
});
keys.addEventListener("compositionend", sendText);
keys.addEventListener("paste", (event) => {
  event.preventDefault();
  send({ paste: event.clipboardData?.getData("text") ?? "" });
});

screen.addEventListener("click", () => {
  if (getSelection()?.isCollapsed) keys.focus();
});
screen.addEventListener("wheel", (event) => {
  event.preventDefault();
  send({ scroll: -Math.sign(event.deltaY) * SCROLL_LINES });
});
addEventListener("resize", sendSize);
