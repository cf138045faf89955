// The sections that open on a click.
function table(titles, rows) {
  return h("table", {}, h("thead", {}, h("tr", {}, titles.map(title => h("th", {}, title)))),
    h("tbody", {}, rows.map(row => h("tr", {}, row.map((cell, n) => h("td", {"data-of": titles[n], class: cell?.hot ? "hot" : ""}, cell?.hot ?? (typeof cell === "string" ? outside(cell) : cell)))))));
}
const closer = (id, title, ...kids) => h("details", {"data-key": id, open: isOpen(id)}, h("summary", {}, title), kids);

// The bounds on the share of differing answers, against the guarantee and the alert threshold.
function auditBar(a) {
  const most = Math.min(1, Math.max(2 * a.alarm_above, 1.1 * Math.min(a.high, 4 * a.alarm_above), 1.2 * a.low)) || 1;
  const at = share => 100 * Math.min(1, share / most);
  const bounds = a.window_observed > 0 && h("i", {style: `left:${at(a.low)}%;width:${at(a.high) - at(a.low)}%`});

  return [
    h("div", {class: "span"}, bounds, a.promised !== null && h("b", {style: `left:${at(a.promised)}%`}), h("u", {style: `left:${at(a.alarm_above)}%`})),
    h("div", {class: "ends small soft"}, h("span", {}, "0%"), h("span", {}, `${+(100 * most).toFixed(2)}% of the queries differ`))];
}

function audits(a) {
  const bounds = a.window_observed ? `Blue bar: confidence bounds, ${percent(a.low, 2)} to ${percent(a.high, 2)}. ` : "No recent audits, so there are no bounds yet. ";
  return closer("audits", "Audits", h("p", {class: a.verdict === "drift" ? "hot" : ""}, prose(a.says)), ...auditBar(a),
    h("p", {class: "small soft"}, bounds + (a.promised === null ? "" : `Green line: guarantee, ${percent(a.promised, 2)}. `) + `Red line: alert threshold, ${percent(a.alarm_above, 2)}. `
      + `${many(a.observed)} queries compared, ${many(a.differing)} answered differently by the last tier; ${usd(a.usd)} spent (budget: ${usd(a.usd_per_hour)} per hour)`
      + (a.drift_since_s === null ? "" : `; drift first detected at ${clock(a.drift_since_s, true)}`)
      + (a.failed ? `; ${plural(a.failed, "audit")} failed` : "") + (a.skipped ? `; ${many(a.skipped)} skipped for lack of budget or time` : "")));
}

const escalations = (tier, isLast) => [tier.agreement, tier.agreement_planned].map(share => isLast || !isKnown(share) ? none : percent(1 - share, 1));

function costTable(w) {
  const titles = ["basis", "per hour", view.timeline ? "per hour at the planned peak" : "per hour at the planned load", "per 1M queries", "per 1M at the planned load", "baseline per 1M"];
  const baseline = cost => cost.basis === "usage" ? cost.baseline_usd_per_1k : w.baseline?.usd_per_1k;
  return table(titles, w.costs.map(cost =>
    [cost.basis, usd(cost.usd_per_hour), usd(cost.usd_per_hour_planned), ...[cost.usd_per_1k, cost.usd_per_1k_planned, baseline(cost)].map(perMillion)]));
}

function dissent(voters) {
  const alone = voter => [...new Set([voter.alone, voter.alone_at_most].map(share => percent(share)))].join(" to ");
  return closer("dissent", "Dissent since the start",
    table(["voter", "tier", "escalations", "dissented alone", "last tier sided with it"],
      voters.map(voter => [voter.model, String(voter.tier + 1), many(voter.escalations), alone(voter), percent(voter.upheld)])),
    h("p", {class: "small soft"}, "A voter dissents alone if all others agree on another answer. A range allows for votes that were not awaited."));
}

function details(w) {
  return [
    closer("tiers", "Tiers", table(["tier", "models", "answers", "reach", "planned reach", "escalated", "planned escalated", "p50 latency", "p99 latency", "degraded", "queued"],
      w.tiers.map(t => [String(t.tier + 1), t.members.join(", "), w.summary.tiers[t.tier].rule, percent(t.reach, 1), percent(t.reach_planned, 1),
        ...escalations(t, t === w.tiers.at(-1)), seconds(t.p50_s), seconds(t.p99_s), many(t.degraded), many(view.waiting[t.tier])])),
      view.decisions?.credit && h("p", {class: "small soft"}, "The planned shares hold while the last tier has room. At a peak, fewer escalate.")),
    view.decisions?.dissent.length ? dissent(view.decisions.dissent) : "",
    closer("models", "Models", table(["model", "instance type", "calls", "mean batch size", "utilization", "usage cost", "votes saved", "late or failed"],
      w.calls.map(c => [c.member, c.node_type, many(c.calls), c.calls ? figure(c.items / c.calls) : none, percent(c.utilization), usd(c.usd), many(c.saved_items), c.late + c.failed ? {hot: many(c.late + c.failed)} : "0"]))),
    closer("money", "Cost", costTable(w), h("p", {class: "small soft"}, view.cost_bases)),
    view.timeline ? closer("hours", "Cost by hour", table(["hour", "queries/s", "nodes", "cost", "per 1M queries"], view.timeline.hours.slice(-24).reverse().map(hour =>
      [clock(hour.start_s, true), figure(hour.rate_per_s), figure(Object.values(hour.nodes).reduce((a, b) => a + b, 0), 2), usd(hour.usd), perMillion(hour.usd_per_1k)]))) : "",
    view.audits ? audits(view.audits) : "",
    closer("certificate", "Certificate", h("p", {class: "small"}, prose(view.certificate))),
  ];
}

document.addEventListener("toggle", ({target}) => {
  const id = target.dataset?.key;
  if (id && target.open !== isOpen(id)) history.replaceState(null, "", linkWith(id, target.open));
}, true);
