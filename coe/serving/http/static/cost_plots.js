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

// --- Nodes against load: by the minute, or by the hour for the time since the start
function fleet(timeline, w) {
  const isHourly = w.name === "all" && timeline.hours.length > 2, unit = isHourly ? "hour" : "minute";
  const points = isHourly ? timeline.hours : timeline.minutes;
  const title = h("h2", {}, "Nodes and load");
  if (points.length < 2) return [title, h("div", {class: "soft small"}, "plotted after two minutes")];

  const course = points.map(point => ({...point, at_s: point.start_s, seconds: isHourly ? 3600 : 60}));
  const axis = timeAxis(course), {step} = axis;
  const types = [...new Set(course.flatMap(point => Object.keys(point.nodes)))];
  const nodesIn = (point, names) => names.reduce((sum, name) => sum + (point.nodes[name] ?? 0), 0);
  const color = n => `color-mix(in srgb,${COLOURS[n % COLOURS.length]} 55%,var(--paper))`;

  const nodeScale = linearScale(course.map(point => nodesIn(point, types)));
  const loadScale = linearScale(course.map(point => point.rate_per_s));

  // The tallest stack is drawn first, and each lower one covers its bottom.
  const stack = n => s("path", {d: axis.path(point => nodesIn(point, types.slice(0, n + 1)), nodeScale) + "V100H0Z", style: `fill:${color(n)};stroke:none`});
  const shapes = [
    ...types.map((_, n) => stack(n)).reverse(),
    ...nodeScale.ticks.map(tick => level(nodeScale, tick, "grid")),
    s("path", {d: axis.path(point => point.rate_per_s, loadScale), style: "stroke:var(--ink)"})];

  const nodes = figure(nodesIn(step, types), 3);
  const reading = `${nodes} ${nodes === "1" ? "node" : "nodes"}, ${figure(step.rate_per_s)} queries/s, ${perMillion(step.usd_per_1k)} per 1M queries`;
  const startup = timeline.startup;

  return [title,
    ...framedPlot(axis, {label: `Nodes and load by the ${unit}`, reading, shapes, left: ticks(nodeScale, figure), right: ticks(loadScale, rate => `${figure(rate)}/s`)}),
    h("p", {class: "small soft"}, `per ${unit} · area: nodes, left scale · line: load, right scale`),
    h("div", {class: "key small"}, types.map((name, n) => h("span", {}, h("i", {style: `background:${color(n)}`}), outside(`${figure(step.nodes[name] ?? 0, 2)} × ${name}`)))),
    startup.nodes ? h("p", {class: "small soft"}, `Nodes are billed from when they join the cluster. Starting ${plural(startup.nodes, "node")} cost an estimated ${usd(startup.usd)} more.`) : ""];
}
