// A chart is one stop of the Tab key. It acts as a slider over its values, which screen readers announce.
const slider = (label, index, count, reading) => ({
  tabindex: 0, role: "slider", "aria-label": label, "aria-valuemin": 0, "aria-valuemax": count - 1, "aria-valuenow": index, "aria-valuetext": reading});

// Calls `choose` with a chart that matches the selector, and the index of the value that a key has moved to.
function onArrowKeys(selector, choose) {
  document.addEventListener("keydown", event => {
    const chart = event.target;
    if (!chart.matches?.(selector) || event.altKey || event.ctrlKey || event.metaKey) return;

    const now = +chart.getAttribute("aria-valuenow"), last = +chart.getAttribute("aria-valuemax");
    const index = {ArrowLeft: now - 1, ArrowRight: now + 1, Home: 0, End: last}[event.key];
    if (index === undefined) return;

    event.preventDefault();
    choose(chart, Math.max(0, Math.min(last, index)));
  });
}
