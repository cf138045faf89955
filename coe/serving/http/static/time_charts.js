// Charts of one figure over the chosen period, with scales, a reference line, and the values of one step.
// The pointer or the arrow keys choose that step.
const STEP_NAMES = [[3600, "hour"], [60, "minute"], [0, "5 seconds"]];
let pointedAtS = null;  // the same time in all charts

// A scale has ticks, and maps a value to a percentage of the height.
function linearScale(values) {
  const highest = 1.05 * Math.max(0, ...values) || 1;
  const power = 10 ** Math.floor(Math.log10(highest));
  const top = [1, 1.2, 1.6, 2, 3, 4, 5, 6, 8, 10].map(multiple => multiple * power).find(round => round >= highest);
  return {ticks: [0, top / 2, top], at: value => 100 * value / top};
}

function logScale(values) {
  const exponents = values.filter(value => value > 0).map(Math.log10);
  const low = Math.floor(Math.min(...exponents) - .05), high = Math.ceil(Math.max(...exponents) + .05);
  const stride = high - low > 4 ? 2 : 1;
  const ticks = Array.from({length: Math.floor((high - low) / stride) + 1}, (_, n) => 10 ** (low + stride * n));
  return {ticks, at: value => 100 * Math.max(0, Math.log10(value) - low) / (high - low)};
}

// A step with hardly any queries has a cost that would flatten all others.
function withoutOutliers(values, reference) {
  const median = [...values].sort((a, b) => a - b)[Math.floor((values.length - 1) / 2)];
  return values.map(value => Math.min(value, Math.max(4 * median, reference ?? 0)));
}

function timeOf(at_s, course) {
  const length_s = course.at(-1).at_s - course[0].at_s;
  return length_s < 90 ? inUtc(at_s, {...TIME, second: "2-digit"}) + " UTC" : clock(at_s, length_s > 43200);
}

// The geometry of some steps in a plot of 100 x 100, and the step whose values are shown.
function timeAxis(course) {
  const from_s = course[0].at_s, to_s = course.at(-1).at_s + course.at(-1).seconds;
  const x = at_s => 100 * (at_s - from_s) / (to_s - from_s);
  const pointed = course.find(step => isKnown(pointedAtS) && step.at_s <= pointedAtS && pointedAtS < step.at_s + step.seconds);

  return {
    course, from_s, to_s, x, pointed, step: pointed ?? course.at(-1),
    band: (step, kind) => s("rect", {class: kind, x: x(step.at_s), width: x(step.at_s + step.seconds) - x(step.at_s), height: 100}),
    path: (read, scale) => pathOf(course.flatMap(step => [[step.at_s, read(step)], [step.at_s + step.seconds, read(step)]]), x, value => heightOf(scale, value)),
  };
}

const heightOf = (scale, value) => 100 - Math.min(100, scale.at(value));
const level = (scale, value, kind) => s("line", {class: kind, x1: 0, x2: 100, y1: heightOf(scale, value), y2: heightOf(scale, value)});
const ticks = (scale, format) => h("div", {class: "ticks"}, scale.ticks.map(tick => h("span", {style: `top:${heightOf(scale, tick)}%`}, format(tick))));

// A plot with its reading above it, and its scales around it.
function framedPlot(axis, {label, reading, shapes, left, right}) {
  const {course, step, from_s, to_s} = axis, time = timeOf(step.at_s, course);
  const attributes = {
    viewBox: "0 0 100 100", preserveAspectRatio: "none", ...slider(label, course.indexOf(step), course.length, `${time}: ${reading}`),
    "data-from": from_s, "data-to": to_s, "data-steps": course.map(each => each.at_s + each.seconds / 2).join()};

  return [
    h("p", {class: "reading small"}, `${time}: `, h("b", {}, reading)),
    h("div", {class: `chart small soft${right ? " both" : ""}`}, left, s("svg", attributes, shapes, axis.pointed && axis.band(axis.pointed, "pointed")), right,
      h("div", {class: "ends"}, [from_s, to_s].map(at_s => h("span", {}, timeOf(at_s, course)))))];
}

// `read` returns a step's value, `format` words it, and `reference` has the name and the value of the dashed line.
function timeChart({course, since_s}, {title, read, format, reference, isLog = false, hasOutliers = false}) {
  const box = (...kids) => h("section", {"data-key": title}, h("h2", {}, title), kids);
  const values = course.map(read).filter(isKnown);
  if (!course.some(step => step.rate_per_s)) return box(h("p", {class: "soft small"}, "no queries in this period"));

  const marks = isKnown(reference.value) ? [reference.value] : [];
  const scale = (isLog ? logScale : linearScale)([...hasOutliers ? withoutOutliers(values, reference.value) : values, ...marks]);
  const axis = timeAxis(course), {step, from_s, to_s} = axis;

  const label = values.length ? `${title}: between ${format(Math.min(...values))} and ${format(Math.max(...values))}` : `${title}: unknown`;
  const reading = (isKnown(read(step)) ? format(read(step)) : "too few answers") + (step.failed ? `, ${many(step.failed)} failed` : "");
  const shapes = [
    ...course.filter(each => each.failed).map(each => axis.band(each, "failed")),
    ...scale.ticks.map(tick => level(scale, tick, "grid")),
    ...marks.map(mark => level(scale, mark, "reference")),
    s("path", {d: axis.path(read, scale)})];

  const key = [
    course.length > 1 && `per ${STEP_NAMES.find(([least_s]) => course[0].seconds > least_s - 1)[1]}`,
    from_s > since_s + 1 && `only the last ${span(to_s - from_s)}`,
    marks.length && `dashed: ${reference.name} ${format(reference.value)}`,
    isLog && "log scale",
    values.some(value => scale.at(value) > 100) && "higher values are cut off",
    course.some(each => each.failed) && "red: failed queries"];

  return box(...framedPlot(axis, {label, reading, shapes, left: ticks(scale, format)}), h("p", {class: "small soft"}, key.filter(Boolean).join(" · ")));
}

function timeCharts(w) {
  const escalation = view.escalated_planned;
  const baseline = isKnown(w.baseline?.usd_per_1k) ? w.baseline.usd_per_1k * (1 - w.startup_s / w.seconds) : null;

  return [
    {title: w.failed ? "Queries/s, answered or not" : "Queries/s", read: step => step.rate_per_s, format: figure,
      reference: {name: "planned", value: view.planned_rate_per_s}},
    {title: `p${+(100 * view.quantile).toFixed(2)} latency`, read: step => step.latency_s, format: seconds, isLog: true,
      reference: {name: "SLO", value: view.promised_s}},
    {title: "Cost per 1M queries", read: step => step.usd_per_1k, format: perMillion, hasOutliers: true,
      reference: {name: w.startup_s ? "baseline after the start-up" : "baseline", value: baseline}},
    isKnown(escalation) && {title: "Escalated", read: step => step.escalated, format: share => isKnown(share) ? `${+(100 * share).toFixed(1)}%` : none,
      reference: {name: view.decisions?.credit ? "planned off-peak" : "planned", value: escalation}},
  ].filter(Boolean).map(chart => timeChart(w, chart));
}

function pointAt(at_s) {
  if (at_s === pointedAtS) return;
  pointedAtS = at_s;
  show();
}

// A mouse points while it is over a chart, and a tap until the next one.
function point(event) {
  const plot = event.target.closest?.(".chart svg");
  if (!plot) return pointAt(null);

  const {left, width} = plot.getBoundingClientRect(), from_s = +plot.dataset.from;
  pointAt(from_s + (plot.dataset.to - from_s) * Math.min(.9999, Math.max(0, (event.clientX - left) / width)));
}
document.addEventListener("pointermove", point);
document.addEventListener("pointerdown", point);
onArrowKeys(".chart svg", (plot, index) => pointAt(+plot.dataset.steps.split(",")[index]));
