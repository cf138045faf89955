// Who answers how much, and where: a band for the queries of each tier, as high as its share
const ruler = document.createElement("canvas").getContext("2d");
function widthOf(words, font = "12.5px") {
  ruler.font = `${font} ${getComputedStyle(document.body).fontFamily}`;
  return ruler.measureText(words).width;
}
function modelsOf(w, tier, n) {  // name, and where it runs
  return tier.members.map(name => {
    const calls = w.calls.filter(call => call.tier === n && call.member === name), loads = calls.map(call => call.utilization).filter(isKnown), on = [...new Set(calls.map(call => call.node_type))];
    return [name, [on.length > 1 ? `${on.length} instance types` : on[0], loads.length ? `${percent(Math.max(...loads))} utilized` : ""].filter(Boolean).join(", ")];
  });
}
// The share of all queries that end at each tier with an answer, its own or a fallback: as observed, or else as planned.
function sharesOf(w) {
  if (w.requests) return w.tiers.map(tier => (tier.arrivals - tier.escalations) / w.requests);
  return w.tiers.map((tier, n) => Math.max(0, tier.reach_planned - (w.tiers[n + 1]?.reach_planned ?? 0)));
}
// The band of the failed queries, which bypasses the tiers.
function failedBand(w, {x, y, width, height, end}) {
  const words = `${w.summary.failed.text} failed`, isBig = height > 62;
  return [
    s("rect", {x, y, width: width - x - end, height: height - 3, fill: "var(--bad-soft)"}),
    s("rect", {x: width - end, y, width: end, height: height - 3, rx: 4, fill: "var(--bad)"}),
    s("text", {x: (x + width - end) / 2, y: y + height / 2 + (isBig ? 6 : 3), "text-anchor": "middle", class: "b", style: isBig ? "font-size:22px" : ""}, words)];
}
// The queries that ended at a tier without its answer.
const unansweredAt = (w, n) => n ? {fellBack: w.tiers[n - 1].fallback, failed: w.tiers[n].lost - (w.tiers[n + 1]?.lost ?? 0)} : {};
function unansweredNote(w, n) {
  const {fellBack, failed} = unansweredAt(w, n);
  const outcomes = [failed && `${many(failed)} failed`, fellBack && `${many(fellBack)} fell back on tier ${n}`].filter(Boolean);
  return outcomes.length > 0 && h("p", {class: "small hot"}, `Tier ${n + 1} did not answer ${plural(failed + fellBack, "query", "queries")}: ${outcomes.join(", and ")}.`);
}
function flow(w) {
  const isPlanned = !w.requests, notes = w.tiers.map((_, n) => unansweredNote(w, n));
  const wide = innerWidth > 860, width = Math.max(270, ($("pictures").clientWidth || 900) * (wide && view.tried.length > 1 ? .623 : 1) - 42), count = w.tiers.length, small = width < 480;
  const side = small ? 50 : 66, gap = small ? 8 : 26, end = small ? 14 : 30, least = 24;
  const share = sharesOf(w), failed = w.summary.failed?.value ?? 0;
  const raw = [...share, failed].map(part => part ? Math.max(least, part * (wide ? 236 : 200)) : 0), sum = raw.reduce((a, b) => a + b, 0) || 1;
  const heights = raw.map(part => part * (wide ? 236 : 200) / sum), failedHeight = heights.at(-1);

  // Models are named in their boxes where all fit; otherwise the boxes are numbered, and a list below names them.
  const models = w.tiers.map((tier, n) => modelsOf(w, tier, n)), room = (width - side - gap - end) / count;
  const needed = 18 + Math.max(...models.flat().flatMap(([name, where]) => [widthOf(name, "650 12.5px"), widthOf(where.replace(/\d+% utilized/, "100% utilized"), "11.5px")]));
  const inBoxes = needed <= room - 56 && models.every(tier => tier.length <= 4), box = inBoxes ? needed : Math.min(30, room / 2), found = [], top = 4;

  // The tiers share `height`. Above a band of failures, their boxes need room of their own.
  const answeredHeight = heights.slice(0, -1).reduce((a, b) => a + b, 0);
  const height = failed ? Math.max(answeredHeight, ...models.map(tier => inBoxes ? 44 * tier.length : 26)) : answeredHeight;
  const overhang = failed ? 0 : 16, fullHeight = height + failedHeight;
  let from = top + height - answeredHeight;
  const text = (x, y, words, more = {}) => s("text", {x, y, ...more}, words), on = "fill:var(--on);";
  w.tiers.forEach((tier, n) => {
    const colour = COLOURS[n % COLOURS.length], x = side + gap + room * n, rest = top + height - from, band = heights[n], onX = x + box, next = x + room;
    const boxes = inBoxes ? models[n] : [[String(n + 1), ""]], tall = Math.max(rest, (inBoxes ? 44 : 26) * boxes.length), start = Math.min(from + rest / 2 - tall / 2, top + height + overhang - tall), each = tall / boxes.length;
    if (band) found.push(s("rect", {x: onX - 2, y: from, width: width - end - onX + 2, height: Math.max(1, band - 3), fill: colour, "fill-opacity": .17}),
      s("rect", {x: width - end, y: from, width: end, height: Math.max(1, band - 3), rx: 4, fill: colour}));
    if (n + 1 < count && rest > band) found.push(s("rect", {x: onX - 2, y: from + band, width: next - onX + 4, height: Math.max(1, rest - band - 3), fill: COLOURS[(n + 1) % COLOURS.length], "fill-opacity": .17}));
    const fits = (words, font) => widthOf(words, font) <= next - onX - 8, centred = {"text-anchor": "middle"}, middle = (onX + next) / 2, part = percent(share[n], share[n] && share[n] < .01 ? 1 : 0);
    if (band && fits(part, "650 12.5px")) {
      // The label has the whole band, unless the boxes of later tiers reach up to it.
      const isClear = models.slice(n + 1).every(later => top + height + overhang - (inBoxes ? 44 * later.length : 26) > from + band / 2 + 24);
      const right = isClear && band > 62 ? width - end : next, centre = (onX + right) / 2, fitsBand = (words, font) => widthOf(words, font) <= right - onX - 8;
      const big = band > 62 && fitsBand(part, "650 22px"), words = big && (isPlanned ? ["planned"] : unansweredAt(w, n).fellBack ? ["sent here"] : ["answered here", "answered"]).find(each => fitsBand(each));
      found.push(text(centre, from + band / 2 + (words ? 0 : 4), part, {class: "b", ...centred, style: big ? "font-size:22px" : ""}), words && text(centre, from + band / 2 + 18, words, centred));
    }
    const onward = `${percent(1 - share.slice(0, n + 1).reduce((a, b) => a + b, 0))} escalated`;
    if (n + 1 < count && !failed && rest - band > 16 && fits(onward)) found.push(text(middle, from + band + (rest - band) / 2 + 3, onward, centred));
    boxes.forEach(([name, where], m) => {
      const y = start + m * each, left = inBoxes ? x + 9 : x + box / 2;
      found.push(s("g", {}, s("rect", {x, y, width: box, height: each - 4, rx: 6, fill: colour}),
        text(left, y + each / 2 - (where ? 5 : -2), name, {style: on + "font-weight:650", ...(inBoxes ? {} : centred)}), where && text(left, y + each / 2 + 10, where, {style: on + "font-size:11.5px"})));
    });
    from += band;
  });
  const label = w.tiers.map((tier, n) => `${percent(share[n])} end at ${tier.members.join(", ")}`).concat(failed ? `${w.summary.failed.text} failed` : []).join("; ");
  if (failed) found.push(...failedBand(w, {x: side, y: top + height, width, height: failedHeight, end}));

  return h("section", {}, h("h2", {}, !isPlanned ? "Query flow by tier" : "Planned query flow (no queries in this period)"), s("svg", {width, height: fullHeight + 24, viewBox: `0 0 ${width} ${fullHeight + 24}`, role: "img", "aria-label": label},
    answeredHeight > 0 && s("rect", {x: side, y: top + height - answeredHeight, width: gap, height: answeredHeight - 3, fill: "var(--bar)", "fill-opacity": .17}),
    s("g", {}, s("rect", {x: 0, y: top, width: side, height: fullHeight - 3, rx: 4, fill: "var(--bar)"}), text(side / 2, top + fullHeight / 2 - 3, "all", {"text-anchor": "middle", style: on + "font-weight:650;font-size:14px"}),
      text(side / 2, top + fullHeight / 2 + 13, "queries", {"text-anchor": "middle", style: on + "font-size:11px"})), found),
    !inBoxes && h("ol", {class: "models"}, models.map((tier, n) => h("li", {}, h("b", {style: `background:${COLOURS[n % COLOURS.length]}`}, String(n + 1)),
      h("div", {}, tier.map(([name, where]) => h("div", {}, h("strong", {}, outside(name)), " ", h("span", {class: "soft"}, where))))))),
    notes);
}
