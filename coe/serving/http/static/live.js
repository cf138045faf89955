// The dashboard as a whole: its header, its alerts, and the order of its parts.
const RANGES = {minute: "last minute", hour: "last hour", all: "since start"};
const COLOURS = ["var(--blue)", "var(--second)", "var(--bar)", "var(--bad)"];
const PAGES = {
  report: {path: "report?format=html", title: "cost report"},
  metrics: {path: "metrics", title: "metrics"},
  plan: {path: "plan", title: "plan"},
  figures: {path: "live.json", title: "all figures as JSON"},
};

let view = null;
const range = () => view.windows.find(w => w.name === shown("range")) ?? view.windows[1];

function rangeLink(w) {
  const attributes = {href: link({range: w.name === "hour" ? null : w.name}), "data-go": true, "aria-current": w === range() && "page"};
  return h("a", attributes, RANGES[w.name], w.is_partial && ` (only ${span(w.seconds)})`);
}

// --- The summary, in the words of `coe check`, `coe plan` and `coe report`

function figures({cost, baseline, failed, escalated, utilization, accuracy}) {
  const card = ({name, text, detail, kind, basis}) => h("div", {"data-key": name},
    h("dt", {}, name),
    h("dd", {}, h("b", {}, text), " ", outside(detail)),
    h("dd", {}, h("i", {}, prose(`${kind} ${basis}`))));
  return h("dl", {class: "figures", "aria-label": "Summary"}, [cost, baseline, failed, escalated, utilization, accuracy].filter(Boolean).map(card));
}

// --- The SLO and the guarantee. Each is green only while nothing speaks against it.

const pill = (tone, text) => h("li", {class: tone}, prose(text));

function latencyPill(w) {
  const share = `${+(100 * view.quantile).toFixed(2)}%`, slo = seconds(view.promised_s);
  if (!w.requests) return pill(view.overdue ? "bad" : "plain", `latency SLO: ${share} within ${slo}`);

  const observed = w.latency_s === null ? `fewer than ${share} answered` : `${share} within ${seconds(w.latency_s)}`;
  if (view.overdue) return pill("bad", `${observed}, without those still waiting (SLO: ${slo})`);
  return pill(w.shortfall ? "bad" : "", `${view.is_simulated ? "simulated: " : ""}${observed} (SLO: ${slo})`);
}

function failurePill(w) {
  if (w.failed) return pill("bad", `${many(w.failed)} of ${plural(w.requests, "query", "queries")} failed`);
  return w.requests ? pill(view.overdue ? "plain" : "", "no failed queries") : null;
}

function guaranteePill(w) {
  if (view.audits?.verdict === "drift") return pill("bad", `${w.summary.guarantee} Audits have detected drift.`);
  return pill(!view.is_certified ? "plain" : w.degraded ? "warn" : "", w.summary.guarantee);
}

function baselineNotes([first, ...others]) {
  const more = others.length > 0 && closer("baseline", "More on the baseline", h("p", {}, prose(others.join(" "))));
  return first && h("div", {class: "notes small soft"}, h("p", {}, prose(first)), more);
}

function header(w) {
  const faults = [view.overdue, w.shortfall].filter(Boolean);
  const [answer, rest] = faults.length ? [faults[0], ""] : w.headline;
  const [first, ...notes] = w.notes;
  const lead = faults.length ? [...faults.slice(1), ...w.warnings, w.saving, first] : [first];
  const tone = faults.length ? "bad" : w.is_saving && !view.alarms.length ? "" : "plain";

  return [
    h("h1", {class: tone}, h("b", {}, outside(answer)), outside(rest)),
    h("p", {class: "lead"}, prose(lead.join(" "))),
    view.decision_notes.length > 0 && h("p", {class: "notes"}, "Since the start · ", outside(view.decision_notes.join(" "))),
    notes.length > 0 && h("p", {class: "notes small soft"}, prose(notes.join(" "))),
    baselineNotes(w.baseline_notes),
    figures(w.summary),
    h("ul", {class: "promises", "aria-label": "SLOs and guarantees"},
      latencyPill(w), failurePill(w), guaranteePill(w), view.monitoring && pill("plain", view.monitoring))];
}

function alarm(says) {
  const command = says.match(/ Next: (coe [a-z]+)/)?.[1];
  return h("li", {class: "bad"}, h("span", {}, prose(says)), command && h("button", {type: "button", "data-copy": command}, `Copy: ${command}`));
}

function routersNote() {
  if (view.routers > 1) return `one of ${view.routers} routers (${view.router}), with its share of the node cost`;
  return view.routers_covered > 1 ? `all ${view.routers_covered} routers` : "";
}

// --- The whole page

function show() {
  if (!view) return;
  const w = range();
  const alerts = [...view.alarms, view.shift_alert].filter(Boolean);
  const note = text => text && h("p", {class: "small soft"}, prose(text));

  document.title = (alerts.length ? `(${alerts.length}) ` : "") + view.plan;
  fill($("plan"), view.plan);
  fill($("about"), `${view.is_simulated ? "simulated, " : ""}up ${span(view.now_s - view.started_s)}`);
  fill($("ranges"), view.windows.map(rangeLink));
  fill($("head"), header(w));

  $("alarms").hidden = !alerts.length;
  fill($("alarms"), alerts.map(alarm));
  fill($("pictures"), flow(w), why());
  fill($("lines"), timeCharts(w));

  $("fleet").hidden = !view.timeline;
  if (view.timeline) fill($("fleet"), fleet(view.timeline, w), view.startups.map(startup => note(startup.text)));

  $("sources").hidden = !view.saving_breakdown;
  if (view.saving_breakdown) fill($("sources"), sources(view.saving_breakdown, view.saving_waterfall), note(view.saving_breakdown.note));

  $("details").hidden = false;
  fill($("details"), details(w));
  fill($("foot"), pageLinks(PAGES), h("span", {id: "router"}, routersNote()));
}

function take(text) {
  view = JSON.parse(text);
  show();
}

document.addEventListener("click", async event => {
  const button = event.target.closest("[data-copy]");
  if (!button) return;
  await navigator.clipboard.writeText(button.dataset.copy);
  button.textContent = "Copied";
});
addEventListener("popstate", show);
addEventListener("resize", show);
connect(() => "live.json", take, PAGES);
