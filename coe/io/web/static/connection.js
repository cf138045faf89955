// The connection to the server: new figures, the signs that they are stale, the token, and links that need it.
// A page has the elements #state, #stale, #ask, #token and #refusal, and calls `connect` once.
const EVERY_MS = 2000, HIDDEN_MS = 30000;
const SILENT_MS = 3000;  // A request that takes this long makes the figures stale.
const GIVE_UP_MS = 15000;  // A stalled connection may never recover, so another one is opened.
const TOKEN_KEY = "coe-token";

let token = sessionStorage.getItem(TOKEN_KEY);
let answeredAtMs = 0;
let trouble = "";  // why there are no current figures
let latestRequest = 0;
let nextRequest = null;
let look = () => {};  // asks for new figures at once

// --- Requests

function send(where, options = {}) {
  const headers = {...options.headers, ...token && {Authorization: "Bearer " + token}};
  return fetch(where, {cache: "no-store", signal: AbortSignal.timeout(GIVE_UP_MS), ...options, headers});
}

// Resolves to the status and the text of a reply. The status is 0 if none came.
async function receive(where) {
  try {
    const response = await send(where);
    return {status: response.status, type: response.headers.get("content-type") ?? "", text: await response.text()};
  } catch {
    return {status: 0, type: "", text: ""};
  }
}

// Resolves to a reply, or to null if a later request has replaced it.
async function receiveLatest(where) {
  const request = ++latestRequest;
  const silence = setTimeout(() => request === latestRequest && showState("no response"), SILENT_MS);

  const reply = await receive(where);
  clearTimeout(silence);
  if (request !== latestRequest) return null;

  if (reply.status === 401) askForToken(token ? "This token was not accepted. Check it, and try again." : "");
  else if (reply.status) $("ask").hidden = true;
  return reply;
}

function troubleWith({status, type}) {
  if (!status) return "no response";
  if (status === 401) return "token required";
  if (status !== 200) return `error ${status}`;
  return type.includes("json") ? "" : "unexpected response";  // such as a proxy's sign-in page
}

async function poll(where, take) {
  clearTimeout(nextRequest);
  const reply = await receiveLatest(where());
  if (!reply) return;
  nextRequest = setTimeout(look, document.hidden ? HIDDEN_MS : EVERY_MS);

  let reason = troubleWith(reply) || "unexpected response";
  try {
    if (troubleWith(reply)) return;
    take(reply.text);
    answeredAtMs = Date.now();
    reason = "";
  } finally {
    showState(reason);
  }
}

// --- Stale figures

function showState(reason) {
  trouble = reason;
  const isStale = Boolean(reason && answeredAtMs);
  const age = span((Date.now() - answeredAtMs) / 1000);

  fill($("state"), isStale && reason === "no response" ? `no response for ${age}` : reason || "live");
  $("state").className = reason ? "lost" : "live";

  document.body.classList.toggle("stale", isStale);
  document.title = (isStale ? "(stale) " : "") + document.title.replace("(stale) ", "");
  $("stale").hidden = !isStale;
  if (isStale) fill($("stale"), `Not live: ${reason}. These figures are ${age} old.`);
}

// --- The token

function setToken(value) {
  token = value;
  if (value) sessionStorage.setItem(TOKEN_KEY, value);
  else sessionStorage.removeItem(TOKEN_KEY);
}

function askForToken(refusal) {
  setToken(null);
  $("ask").hidden = false;
  if (refusal) fill($("refusal"), refusal);
}

function signIn(value) {
  const stray = value.match(/[^\x20-\x7e]/u);  // A browser cannot send it in a header.
  if (stray) return askForToken(`A token cannot contain "${stray[0]}". Copy the whole token, and try again.`);

  fill($("refusal"));
  setToken(value);
  look();
}

// --- Linked pages. A link cannot carry the token, so it leads to this page, which fetches the other and shows it.

const pageLinks = pages => Object.entries(pages).map(([name, {path, title}]) =>
  h("a", {href: token ? "?page=" + name : path}, title));

async function showLinkedPage({path, title}) {
  clearTimeout(nextRequest);
  const reply = await receiveLatest(path);
  if (!reply) return;

  const isTemporary = !reply.status || reply.status >= 502;
  if (isTemporary) nextRequest = setTimeout(look, EVERY_MS);
  if (isTemporary || reply.status === 401) return showState(troubleWith(reply));

  clearInterval(ageTimer);
  look = () => {};
  if (reply.status === 200 && reply.type.includes("html")) {
    document.documentElement.replaceWith(new DOMParser().parseFromString(reply.text, "text/html").documentElement);
  } else {
    document.title = title;
    document.body.replaceChildren(h("pre", {id: "linked"}, reply.text));
  }
}

// --- The start

const ageTimer = setInterval(() => trouble && showState(trouble), 1000);

// `where` returns the address of the figures, `take` receives their text, and `pages` has the linked pages by name.
function connect(where, take, pages) {
  const name = shown("page");
  look = Object.hasOwn(pages, name) ? () => showLinkedPage(pages[name]) : () => poll(where, take);

  $("ask").onsubmit = event => {
    event.preventDefault();
    signIn($("token").value.trim());
  };
  document.addEventListener("visibilitychange", () => document.hidden || look());

  signIn(token ?? "");
}
