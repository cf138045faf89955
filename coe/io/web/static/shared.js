"use strict";
// What both live pages are made of: elements, figures in words, the address, and pictures.
const $ = id => document.getElementById(id);
const SVG = "http://www.w3.org/2000/svg", none = "–";

function make(node, attributes, kids) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (name === "style") node.style.cssText = value;  // the page's policy refuses the attribute
    else if (value !== null && value !== undefined && value !== false) node.setAttribute(name, value === true ? "" : value);
  }
  node.append(...kids.flat(2).filter(kid => kid !== null && kid !== undefined && kid !== false && kid !== ""));
  return node;
}
const h = (tag, attributes, ...kids) => make(document.createElement(tag), attributes, kids);
const s = (tag, attributes, ...kids) => make(document.createElementNS(SVG, tag), attributes, kids);
const outside = text => h("bdi", {dir: "auto"}, text);  // a name from outside, in whatever script
const prose = text => outside(text.split(/`([^`]+)`/).map((part, n) => n % 2 ? h("code", {}, part) : part));  // with code in backticks

// --- Updates that take neither focus nor selection nor place: what is the same stays, and only the rest is changed.
const keyOf = node => node.nodeType === 1 ? node.nodeName + (node.getAttribute("data-key") ?? "") : node.nodeName;

function patch(node, next) {
  if (node.nodeType !== 1) {
    if (node.data !== next.data) node.data = next.data;
    return;
  }
  for (const {name} of [...node.attributes]) if (!next.hasAttribute(name) && !(name === "open" && node.nodeName === "DETAILS")) node.removeAttribute(name);
  for (const {name, value} of next.attributes) {
    if (name === "style") { if (node.style.cssText !== next.style.cssText) node.style.cssText = next.style.cssText; }
    else if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  fill(node, ...next.childNodes);
}

function fill(box, ...kids) {
  const wanted = kids.flat().filter(kid => kid).map(kid => typeof kid === "string" ? document.createTextNode(kid) : kid), held = document.activeElement;
  let at = box.firstChild;
  for (const next of wanted) {
    let found = at;
    while (found && keyOf(found) !== keyOf(next)) found = found.nextSibling;
    if (!found) box.insertBefore(next, at);
    else {
      if (found === at) at = at.nextSibling;
      else box.insertBefore(found, at);
      patch(found, next);
    }
  }
  while (at) { const gone = at; at = at.nextSibling; gone.remove(); }
  if (held !== document.activeElement && held.isConnected) held.focus({preventScroll: true});
}

// --- Figures in words
const isKnown = x => x !== null && x !== undefined;
const many = n => Math.round(n).toLocaleString("en");
const figure = (x, digits = 3) => !isKnown(x) ? none : x === 0 ? "0" : Math.abs(x) >= 1000 ? many(x) : Number(x.toPrecision(digits)).toString();
const percent = (x, digits = 0) => !isKnown(x) ? none : (100 * x).toFixed(digits) + "%";
const usd = x => !isKnown(x) ? none : (x < 0 ? "−$" : "$") + (Math.abs(x) >= 99.995 ? many(Math.abs(x))
  : Math.abs(x).toFixed(Math.abs(x) >= .0995 || x === 0 ? 2 : Math.min(9, 2 - Math.floor(Math.log10(Math.abs(x))))));
const perMillion = usd_per_1k => usd(isKnown(usd_per_1k) ? 1000 * usd_per_1k : null);
const seconds = t => !isKnown(t) ? none : t < 1 ? figure(1000 * t) + " ms" : figure(t) + " s";
const span = t => t < 120 ? Math.round(t) + " s" : t < 7200 ? Math.round(t / 60) + " min" : t < 172800 ? Math.round(t / 3600) + " h" : Math.round(t / 86400) + " days";
// Times are in UTC, like those in alerts and reports.
const inUtc = (at_s, parts) => new Date(1000 * at_s).toLocaleString("en-GB", {...parts, timeZone: "UTC"});
const DAY = {day: "numeric", month: "short"}, TIME = {hour: "2-digit", minute: "2-digit"};
const clock = (at_s, withDay) => inUtc(at_s, withDay ? {...DAY, ...TIME} : TIME) + " UTC";
const plural = (n, one, more = one + "s") => `${many(n)} ${n === 1 ? one : more}`;

// --- The address holds what is shown, so that a link shows the same to others.
const shown = name => new URLSearchParams(location.search).get(name);
function link(changes) {
  const query = new URLSearchParams(location.search);
  for (const [name, value] of Object.entries(changes)) value === null ? query.delete(name) : query.set(name, value);
  return "?" + query;
}
const isOpen = section => new URLSearchParams(location.search).getAll("open").includes(section);
function linkWith(section, opens) {
  const query = new URLSearchParams(location.search), others = query.getAll("open").filter(each => each !== section);
  query.delete("open");
  for (const each of opens ? [...others, section] : others) query.append("open", each);
  return "?" + query;
}
document.addEventListener("click", event => {
  const to = event.target.closest("a[data-go]");
  if (!to || event.ctrlKey || event.metaKey || event.shiftKey || event.button) return;
  event.preventDefault();
  history.pushState(null, "", to.getAttribute("href") === "?" ? location.pathname : to.getAttribute("href"));
  window.dispatchEvent(new Event("popstate"));
});

// --- Pictures: lines over time, scaled to what they show
function scaled(values, {zero = false, room = .12} = {}) {
  const known = values.filter(isKnown);
  let low = zero ? 0 : Math.min(...known), high = Math.max(...known);
  if (high === low) { high += Math.abs(high) * .5 || 1; low = zero ? 0 : low - (Math.abs(low) * .5 || 0); }
  const more = room * (high - low);
  return [zero ? 0 : Math.max(low >= 0 ? 0 : -Infinity, low - more), high + more];
}
function pathOf(points, x, y) {
  let path = "", pen = "M";
  for (const [at, value] of points) {
    if (isKnown(value)) { path += `${pen}${x(at).toFixed(1)} ${y(value).toFixed(1)}`; pen = "L"; }
    else pen = "M";
  }
  return path;
}
