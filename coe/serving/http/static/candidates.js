// Why this one? Cost against accuracy of all that were tried.
let pointedCandidate = null;  // its index; the chosen one is shown at first

function whyNotCheaper(all, chosen, floor) {
  const cheaper = chosen && floor !== null ? all.filter(each => each.usd_per_1k < chosen.usd_per_1k && each.accuracy >= floor) : [];
  const unproven = cheaper.filter(each => each.is_certified === false).length, proven = cheaper.filter(each => each.is_certified).length;
  const noSaving = "would not lower the node cost at the planned load or would miss the latency SLO";
  if (cheaper.length > unproven + proven) return `The cheaper points in the band could not be certified on held-out data, or ${noSaving}.`;
  return [unproven && `${plural(unproven, "cheaper point")} in the band ${unproven === 1 ? "is" : "are"} not certified (hollow): the held-out data do not support the guarantee.`,
    proven && `${plural(proven, "cheaper point")} ${proven === 1 ? "is" : "are"} certified, but ${noSaving}.`].filter(Boolean).join(" ");
}
function why() {
  const all = view.tried.filter(each => each.usd_per_1k > 0), chosen = all.find(each => each.is_chosen);
  if (all.length < 2) return null;
  const width = Math.max(260, ($("pictures").clientWidth || 900) * (innerWidth > 860 ? .37 : 1) - 54), height = 224, left = 44, bottom = height - 22, floor = view.least_accuracy;
  const costs = all.map(each => Math.log10(each.usd_per_1k)), [low, high] = scaled(all.map(each => each.accuracy).concat(floor ?? []), {room: .1}), top = Math.min(1, high);
  const [cheap, dear] = scaled([...costs.map(cost => cost + 20)], {room: .08}), x = each => left + 8 + (width - left - 16) * (Math.log10(each.usd_per_1k) + 20 - cheap) / (dear - cheap), y = value => 8 + (bottom - 8) * (top - value) / (top - low);
  const dots = all.map(each => ({x: x(each) - 4, y: y(each.accuracy) + 5, wide: 8})), taken = [];
  const label = (each, bold) => {  // a name, where neither a dot nor another name is
    const words = bold ? "chosen" : each.name, wide = widthOf(words, bold ? "650 12.5px" : "12.5px"), at = x(each), level = y(each.accuracy);
    const places = [[at + 9, level + 4], [at - wide - 8, level + 4], [at - wide / 2, level - 10], [at - wide / 2, level + 19], [at + 14, level + 15], [at + 14, level - 8], [at - wide - 9, level + 17]];
    for (const [left_, low_] of places) {
      const box = {x: left_, y: low_, wide};
      if (left_ < left || left_ + wide > width || low_ < 12 || low_ > bottom || [...taken, ...dots].some(other => Math.abs(other.y - low_) < 12 && left_ < other.x + other.wide && other.x < left_ + wide)) continue;
      taken.push(box);
      return s("text", {x: left_, y: low_, class: bold ? "b" : ""}, words);
    }
    return "";
  };
  const colour = each => each.is_chosen ? "var(--good)" : each.is_single ? "var(--bar)" : "var(--blue)";
  const inWords = each => `${each.name}: ${view.measure} ${percent(each.accuracy, 1)}, ${perMillion(each.usd_per_1k)} per 1M queries`;
  const pointed = all[pointedCandidate] ?? chosen ?? all[0];
  const dot = each => s("circle", {cx: x(each), cy: y(each.accuracy), r: each.is_chosen ? 6.5 : 3.8, fill: each.is_certified === false ? "var(--paper)" : colour(each), stroke: colour(each), "stroke-width": 1.5},
    s("title", {}, inWords(each)));
  const grid = [0, .5, 1].map(part => low + part * (top - low));
  return h("section", {}, h("h2", {}, "Candidates"), s("svg", {width, height: height + 4, viewBox: `0 0 ${width} ${height + 4}`, class: "candidates",
    ...slider("Candidates, cheapest first", all.indexOf(pointed), all.length, inWords(pointed))},
    floor !== null && floor < top && s("rect", {x: left, y: y(top), width: width - left, height: Math.max(2, y(floor) - y(top)), fill: "var(--good-soft)"}),
    grid.map(value => [s("line", {x1: left, x2: width, y1: y(value), y2: y(value), stroke: "var(--line)"}), s("text", {x: 0, y: y(value) + 4}, percent(value, top - low < .05 ? 1 : 0))]),
    all.filter(each => !each.is_chosen).map(dot), chosen ? [dot(chosen), label(chosen, true)] : "", all.filter(each => each.is_single).map(each => each === chosen ? "" : label(each)),
    s("circle", {cx: x(pointed), cy: y(pointed.accuracy), r: 8, fill: "none", stroke: "var(--ink)"}),
    s("text", {x: left, y: height}, perMillion(all[0].usd_per_1k)), s("text", {x: (left + width) / 2 - 16, y: height, "text-anchor": "middle"}, "log scale"),
    s("text", {x: width, y: height, "text-anchor": "end"}, `${perMillion(all.at(-1).usd_per_1k)} per 1M`)),
    h("p", {class: "small", style: "margin:8px 0 0"}, outside(inWords(pointed))),
    h("p", {class: "small soft", style: "margin:8px 0 0"}, view.measure === "agreement" ? "Agreement with the reference model vs. planned usage cost. " : "Accuracy vs. planned usage cost. ", floor !== null ? "Green band: meets the target on the calibration split. " : "", whyNotCheaper(all, chosen, floor)));
}
onArrowKeys(".candidates", (_, index) => {
  pointedCandidate = index;
  show();
});
