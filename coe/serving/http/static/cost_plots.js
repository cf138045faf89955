// The plots of the planned saving and of an autoscaled fleet.

// --- The sources of the saving: a waterfall from the baseline's monthly cost down to the plan's
function sources(breakdown, waterfall) {
  const money = x => `$${x.toLocaleString("en-US", {minimumFractionDigits: x < 100 ? 2 : 0, maximumFractionDigits: x < 100 ? 2 : 0})}`;
  const steps = waterfall.filter(line => line.label !== "$0").map(line => ({
    name: line.name, change: line.change, from: line.usd, to: line.usd + line.saved_usd,
    color: line.saved_usd < 0 ? "--bad" : "--good", value: line.saved_usd < 0 ? `${line.label.slice(1)} less saved` : `${line.label} saved`}));
  const rows = [
    {name: breakdown.baseline, from: 0, to: breakdown.baseline_usd, color: "--bar", value: money(breakdown.baseline_usd)},
    ...steps,
    {name: "plan", from: 0, to: breakdown.usd, color: "--blue", value: money(breakdown.usd)}];
  const ends = rows.flatMap(row => [row.from, row.to]), rowHeight = 36;
  const lowest = Math.min(...ends), range = Math.max(...ends) - lowest;
  const room = $("pictures").clientWidth - 130;

  const shapes = rows.map((row, n) => {
    const top = n * rowHeight, hasRoom = row.change && widthOf(`${row.name}: ${row.change}`) < room;
    return s("g", {},
      s("text", {x: 0, y: top + 12}, hasRoom ? `${row.name}: ${row.change}` : row.name),
      s("text", {x: "100%", y: top + 12, "text-anchor": "end", class: "b"}, row.value),
      s("rect", {y: top + 17, width: "100%", height: 11, rx: 3, fill: "var(--track)", "fill-opacity": .5}),
      s("rect", {x: `${100 * (Math.min(row.from, row.to) - lowest) / range}%`, y: top + 17, width: `${100 * Math.abs(row.to - row.from) / range}%`, height: 11, rx: 3, fill: `var(${row.color})`}));
  });
  return [h("h2", {}, `Sources of the planned saving: ${breakdown.label} a month`),
    s("svg", {width: "100%", height: rows.length * rowHeight, role: "img", "aria-label": rows.map(row => `${row.name}: ${row.value}`).join("; ")}, shapes)];
}

// --- Nodes against load, above the cost per query: by the minute, or by the hour for the time since the start
function fleet(timeline, w) {
  const isHourly = w.name === "all" && timeline.hours.length > 2, unit = isHourly ? "hour" : "minute";
  const points = isHourly ? timeline.hours : timeline.minutes, step = isHourly ? 3600 : 60;
  const title = h("h2", {}, "Nodes and load");
  if (points.length < 2) return [title, h("div", {class: "soft small"}, "plotted after two minutes")];

  const first = points[0].start_s, end = points.at(-1).start_s + step, types = Object.keys(points.at(-1).nodes);
  const nodesIn = (point, names) => names.reduce((sum, name) => sum + (point.nodes[name] ?? 0), 0);
  const steps = (value, top) => "M0 100" + points.map(point =>
    `V${(100 - 98 * Math.min(1, value(point) / top)).toFixed(1)}H${(100 * (point.start_s + step - first) / (end - first)).toFixed(2)}`).join("");
  const plot = (height, label, ...shapes) => s("svg", {viewBox: "0 0 100 100", height, preserveAspectRatio: "none", style: "display:block;width:100%", role: "img", "aria-label": label}, shapes);
  const ends = (...texts) => h("div", {class: "ends soft small"}, texts.map(text => h("span", {}, text)));
  const color = n => `color-mix(in srgb,${COLOURS[n % COLOURS.length]} 55%,var(--paper))`;

  // The tallest stack is drawn first, and each lower one covers its bottom.
  const maxNodes = Math.max(...points.map(point => nodesIn(point, types))) || 1, maxRate = Math.max(...points.map(point => point.rate_per_s)) || 1;
  const stacks = types.map((_, n) => s("path", {d: steps(point => nodesIn(point, types.slice(0, n + 1)), maxNodes) + "V100Z", style: `fill:${color(n)}`})).reverse();
  const loadLine = s("path", {d: steps(point => point.rate_per_s, maxRate), fill: "none", stroke: "var(--ink)", "stroke-width": 2, "vector-effect": "non-scaling-stroke"});

  // A step with hardly any queries would flatten all other costs.
  const total = key => points.reduce((sum, point) => sum + point[key], 0), cost = point => 1000 * (point.usd_per_1k ?? 0);
  const highest = Math.max(...points.map(cost)), maxCost = Math.min(highest, 4e6 * total("usd") / (total("answers") || 1)) || 1;
  const startup = timeline.startup;

  return [title, ends(`area: nodes, up to ${figure(maxNodes)}`, `line: load, up to ${figure(maxRate)}/s`),
    plot(130, `Nodes and load by the ${unit}`, ...stacks, loadLine),
    h("div", {class: "key small"}, types.map((name, n) => h("span", {}, h("i", {style: `background:${color(n)}`}), outside(`${figure(points.at(-1).nodes[name], 2)} × ${name}`)))),
    ends(`cost per 1M queries by the ${unit}, up to ${usd(maxCost)}${maxCost < highest ? " (higher values are cut off)" : ""}`),
    plot(60, `Cost per million queries by the ${unit}`, s("path", {d: steps(cost, maxCost) + "V100Z", fill: "var(--good)", "fill-opacity": .45})),
    ends(clock(first, isHourly), clock(end, isHourly)),
    startup.nodes ? h("p", {class: "small soft", style: "margin:8px 0 0"}, `Nodes are billed from when they join the cluster. Starting ${plural(startup.nodes, "node")} cost an estimated ${usd(startup.usd)} more.`) : ""];
}
