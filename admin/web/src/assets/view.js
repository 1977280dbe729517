// Keeps the page as the server renders it, follows a log, and applies filters while they are typed.

const LOG_LINES_MAX = 2000;
const TYPING_PAUSE_MS = 120;

const main = /** @type {HTMLElement} */ (document.querySelector("main"));
/** @type {EventSource | undefined} */
let updates;
/** @type {{ box: HTMLElement, stream: EventSource } | undefined} */
let log;
let typing = 0;

/**
 * Changes only what differs, so that focus, selection and scrolling stay. Elements with an id keep their identity.
 * @param {Node} present
 * @param {Node} wanted
 */
function patchChildren(present, wanted) {
  const idOf = (/** @type {Node} */ node) => (node instanceof Element ? node.id : "");
  const wantedIds = new Set([...wanted.childNodes].map(idOf));
  /** @type {Map<string, ChildNode>} */
  const named = new Map();
  /** @type {ChildNode[]} */
  const unnamed = [];
  for (const child of [...present.childNodes]) {
    if (!idOf(child)) unnamed.push(child);
    else if (wantedIds.has(idOf(child))) named.set(idOf(child), child);
    else child.remove();
  }
  const children = [...wanted.childNodes].map((child) => {
    const old = idOf(child) ? named.get(idOf(child)) : unnamed.shift();
    if (old?.nodeName === child.nodeName) return patch(old, child);
    old?.remove();
    return child;
  });
  for (const child of unnamed) child.remove();
  let next = present.firstChild;
  for (const child of children) {
    if (child === next) next = child.nextSibling;
    else present.insertBefore(child, next);
  }
}

/**
 * @param {ChildNode} present
 * @param {ChildNode} wanted
 */
function patch(present, wanted) {
  if (!(present instanceof Element && wanted instanceof Element)) {
    if (present.nodeValue !== wanted.nodeValue) present.nodeValue = wanted.nodeValue;
  } else if (present.id === "log") {
    if (present.getAttribute("data-source") === wanted.getAttribute("data-source")) return present;
    present.remove();
    return wanted;
  } else if (!present.isEqualNode(wanted)) {
    for (const name of present.getAttributeNames()) {
      if (name !== "open" && !wanted.hasAttribute(name)) present.removeAttribute(name);
    }
    for (const { name, value } of wanted.attributes) {
      if (name !== "open" && present.getAttribute(name) !== value) present.setAttribute(name, value);
    }
    patchChildren(present, wanted);
  }
  return present;
}

/** @param {"live" | "lost" | "ended"} state */
function showConnection(state) {
  const words = { live: "Live", lost: "Disconnected, retrying", ended: "Disconnected: reload" };
  const sign = document.getElementById("connection");
  if (sign && sign.textContent !== words[state]) sign.textContent = words[state];
  document.body.dataset.connection = state;
}

/**
 * Strings become text nodes, never markup.
 * @param {[classes: string, text: string][]} runs
 */
export function styled(runs) {
  return runs.map(([className, textContent]) =>
    className ? Object.assign(document.createElement("span"), { className, textContent }) : textContent,
  );
}

/** @param {string | [string, string][]} line */
function logLine(line) {
  if (typeof line === "string") return `${line}\n`;
  const node = document.createElement("span");
  node.append(...styled(line), "\n");
  return node;
}

function followLog() {
  const box = document.hidden ? null : document.getElementById("log");
  if (box === log?.box) return;
  log?.stream.close();
  log = undefined;
  if (!box?.dataset.source) return;
  const stream = new EventSource(box.dataset.source);
  /** @type {(string | Node)[]} */
  let waiting = [];
  const flush = () => {
    const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 24;
    box.append(...waiting.slice(-LOG_LINES_MAX));
    waiting = [];
    while (box.childNodes.length > LOG_LINES_MAX) box.firstChild?.remove();
    if (isAtEnd) box.scrollTop = box.scrollHeight;
  };
  stream.onopen = () => box.replaceChildren();
  stream.onmessage = (event) => {
    if (waiting.push(logLine(JSON.parse(event.data))) === 1) requestAnimationFrame(flush);
  };
  stream.addEventListener("notice", (event) => {
    box.dataset.notice = JSON.parse(event.data);
  });
  log = { box, stream };
}

// A browser has only six connections to a host, so a hidden tab gives its own back.
function connect() {
  updates?.close();
  followLog();
  if (document.hidden || !main.hasAttribute("data-live")) return;
  const stream = new EventSource(`/live?page=${encodeURIComponent(location.pathname + location.search)}`);
  stream.onmessage = (event) => {
    const template = document.createElement("template");
    template.innerHTML = JSON.parse(event.data);
    patchChildren(main, template.content);
    showConnection("live");
    followLog();
  };
  stream.onerror = () => showConnection(stream.readyState === EventSource.CLOSED ? "ended" : "lost");
  updates = stream;
}

/** @param {HTMLFormElement} form */
function filter(form) {
  const given = [...new FormData(form)].map(([name, value]) => [name, String(value).trim()]);
  const query = new URLSearchParams(given.filter(([, value]) => value)).toString();
  history.replaceState(null, "", query ? `?${query}` : location.pathname);
  connect();
}

main.addEventListener("input", ({ target }) => {
  const form = target instanceof Element && target.closest("form#filter");
  clearTimeout(typing);
  if (form) typing = setTimeout(filter, TYPING_PAUSE_MS, form);
});

main.addEventListener("submit", (event) => {
  const { target: form, submitter } = event;
  if (!(form instanceof HTMLFormElement)) return;
  if (form.id === "filter") {
    event.preventDefault();
    filter(form);
  } else if (form.hasAttribute("data-quiet") && submitter instanceof HTMLButtonElement) {
    event.preventDefault();
    fetch(submitter.formAction, { method: "POST", redirect: "manual" }).catch(() => showConnection("lost"));
  }
});

document.addEventListener("keydown", (event) => {
  const search = document.querySelector("[aria-keyshortcuts='/']");
  if (event.key === "/" && search instanceof HTMLElement && !(event.target instanceof HTMLInputElement)) {
    event.preventDefault();
    search.focus();
  }
});

document.addEventListener("visibilitychange", connect);
connect();
