"use strict";
// The page asks for new rows each second, and draws them. All texts are set as text, never as HTML.

const oneRoundTrip = (slowShare) => (slowShare == null ? null : 100 - 100 * slowShare);

const CHARTS = [
  { title: "Throughput", unit: "per second", series: [["operations", "operations", "--first"], ["queries", "queries", "--second"]] },
  { title: "Latency", unit: "ms, of calls from here", log: true, series: [["median", "median_ms", "--first"], ["p99", "p99_ms", "--second"]] },
  { title: "One round trip", unit: "% of recent requests", convert: oneRoundTrip, most: 100, series: [["one round trip", "slow_share", "--first"]] },
  { title: "Rolled back", unit: "requests per second", series: [["rolled back", "rolled_back", "--second"]] },
];
const SPANS = [["5 min", 300], ["15 min", 900], ["1 hour", 3600]];
const HEIGHT = 190;

const byId = (id) => document.getElementById(id);
const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
const element = (kind, text, className) => Object.assign(document.createElement(kind), { textContent: text ?? "" }, className && { className });

let columns = [], table = [], events = [], span = SPANS[0][1], plots = [];

function short(value) {
  if (value == null) return "–";
  const size = Math.abs(value);
  if (size >= 1e6) return (value / 1e6).toFixed(size < 1e7 ? 2 : 1) + "M";
  if (size >= 1e4) return (value / 1e3).toFixed(size < 1e5 ? 1 : 0) + "k";
  return size >= 100 || Number.isInteger(value) ? Math.round(value).toLocaleString("en") : size >= 10 ? value.toFixed(1) : value.toFixed(2);
}

const clock = (time_s) => new Date(time_s * 1e3).toLocaleTimeString("en-GB");

// Lines where a view began, or a member was lost or came back.
function markEvents(plot) {
  const { ctx, bbox } = plot;
  ctx.save();
  ctx.lineWidth = devicePixelRatio;
  ctx.setLineDash([4 * devicePixelRatio, 3 * devicePixelRatio]);
  for (const event of events) {
    const x = plot.valToPos(event.time_s, "x", true);
    if (x < bbox.left || x > bbox.left + bbox.width) continue;
    ctx.strokeStyle = colour(event.kind === "lost" ? "--bad" : event.kind === "back" ? "--good" : "--quiet");
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
  }
  ctx.restore();
}

// The span that was chosen, or all that there is if that is less, but at least a minute.
function timesShown() {
  const end = table[0].at(-1);
  return [Math.min(Math.max(end - span, table[0][0]), end - 60), end];
}

function options(chart, width) {
  const decades = (_, splits) => splits.map((split) => (Number.isInteger(Math.log10(split)) ? split : null));
  const grid = { stroke: colour("--line"), width: 1, ...(chart.log && { filter: decades }) };
  const axis = { stroke: colour("--quiet"), grid: { stroke: colour("--line"), width: 1 }, ticks: { show: false }, font: "11px system-ui, sans-serif" };
  const range = chart.log
    ? (_, low, high) => [10 ** Math.floor(Math.log10(Math.max(low ?? 0.1, 0.01))), 10 ** Math.ceil(Math.log10(Math.max(high ?? 1, 0.02) * 1.01))]
    : (_, low, high) => [0, chart.most ?? Math.max(high * 1.1 || 0, 1)];
  return {
    width, height: HEIGHT,
    cursor: { sync: { key: "time" }, points: { size: 6 }, drag: { x: false, y: false } },
    scales: { x: { range: timesShown }, y: { distr: chart.log ? 3 : 1, range } },
    axes: [{ ...axis, space: 60, size: 32, gap: 9, values: (_, ticks) => ticks.map(clock) }, { ...axis, grid, size: 44, values: (_, ticks) => ticks.map((tick) => (tick == null ? "" : short(tick).replace(/(\.\d*?)0+$/, "$1").replace(/\.$/, ""))) }],
    series: [
      { label: "at", value: (_, time) => (time == null ? "" : clock(time)) },
      ...chart.series.map(([label, , stroke]) => ({
        label, stroke: colour(stroke), fill: chart.series.length === 1 ? colour(stroke) + "22" : undefined,
        width: 1.75, points: { show: false }, value: (_, value) => (value == null ? "" : short(value)),
      })),
    ],
    hooks: { draw: [markEvents] },
  };
}

function columnsOf(chart) {
  const first = Math.max(0, table[0].findIndex((time) => time >= table[0].at(-1) - span - 2));
  const column = (name) => table[columns.indexOf(name)].slice(first);
  return [column("time_s"), ...chart.series.map(([, name]) => (chart.convert ? column(name).map(chart.convert) : column(name)))];
}

const isKnown = (name) => table[columns.indexOf(name)]?.some((value) => value != null);

function drawCharts() {
  const shown = CHARTS.filter((chart) => chart.series.some(([, name]) => isKnown(name)));
  if (shown.length !== plots.length) build(shown);
  for (const { chart, plot } of plots) plot.setData(columnsOf(chart));
}

function build(shown) {
  plots.forEach(({ plot }) => plot.destroy());
  byId("charts").replaceChildren();
  plots = shown.map((chart) => {
    const card = byId("charts").appendChild(element("div"));
    const title = card.appendChild(element("h2", chart.title + " "));
    title.append(element("span", chart.unit, "unit"));
    return { chart, card, plot: new uPlot(options(chart, widthOf(card)), columnsOf(chart), card) };
  });
}

const widthOf = (card) => card.clientWidth - 2 * parseFloat(getComputedStyle(card).paddingLeft);

function take(data) {
  if (!table.length) { columns = data.columns; table = columns.map(() => []); }
  for (const row of data.rows) row.forEach((value, index) => table[index].push(value));
  table.forEach((column) => column.splice(0, column.length - data.most));
  events = data.events;
}

const count = (value, className) => element("td", short(value), value ? className : "");

// Methods with slow calls or exceptions come first, and within each group those that took the most time.
function showMethods(methods) {
  const hasFaults = (stats) => stats.slow_calls + stats.exceptions > 0;
  const sorted = Object.entries(methods).sort(([, a], [, b]) => hasFaults(b) - hasFaults(a) || b.seconds - a.seconds);
  byId("methods").parentElement.hidden = !sorted.length;
  byId("methods").querySelector("tbody").replaceChildren(...sorted.map(([name, stats]) => {
    const row = element("tr");
    row.append(element("td", name), count(stats.seconds), count(stats.slow_calls, "slow"), count(stats.exceptions, "failed"));
    return row;
  }));
}

function showTimers(timers) {
  byId("timers").parentElement.hidden = !Object.keys(timers).length;
  byId("timers").querySelector("tbody").replaceChildren(...Object.entries(timers).map(([name, stats]) => {
    const row = element("tr");
    row.append(element("td", stats.is_held ? `${name} (held)` : name), count(stats.pending), count(Math.floor(stats.late_s), "slow"), count(stats.failing, "failed"));
    return row;
  }));
}

function show(data) {
  const replicas = data.members.slice(0, data.replicas);
  const serving = replicas.filter((member) => ["leader", "follower"].includes(member.role)).length;
  const last = (name) => table[columns.indexOf(name)]?.at(-1);
  const health = data.calls_complete ? `${serving} of ${data.replicas} serve` : "no call completes";
  document.title = `${data.name || "Stretto"}: ${health}`;
  byId("name").textContent = data.name || "Stretto";
  byId("about").textContent = `${data.service} · ${data.protocol} · durability ${data.durability}`;
  byId("health").textContent = health;
  byId("health").className = !data.calls_complete ? "pill" : serving === data.replicas ? "pill good" : "pill fair";
  byId("warnings").className = data.calls_complete ? "fair" : "";
  byId("warnings").replaceChildren(...data.warnings.map((warning) => element("li", warning)));
  const figures = [
    ["Operations", short(last("operations")), "/ s"], ["Median latency", short(last("median_ms")), "ms"], ["p99 latency", short(last("p99_ms")), "ms"],
    data.orders_by_placement ? ["Ordered by", "the leader", "faster across zones"]
      : isKnown("slow_share") ? ["One round trip", short(oneRoundTrip(last("slow_share"))), "%"] : ["Queries", short(last("queries")), "/ s"],
  ];
  byId("figures").replaceChildren(...figures.map(([title, value, unit]) => {
    const card = element("div");
    const number = element("b", value + " ");
    number.append(element("span", unit, "unit"));
    card.append(element("h2", title), number);
    return card;
  }));
  byId("members").tBodies[0].replaceChildren(...data.members.map((member, address) => {
    const row = element("tr");
    const name = element("td");
    name.append(element("span", "", member.state === "running" ? "dot good" : "dot"), `${address < data.replicas ? "replica" : "sequencer"} ${member.index}`, element("small", member.address));
    const clock = member.clock_ms == null ? null : `${member.clock_ms >= 0 ? "+" : "−"}${Math.abs(member.clock_ms).toFixed(2)} ms`;
    const cells = [member.address, member.view, member.committed?.toLocaleString("en"), member.lag?.toLocaleString("en"), clock, member.version];
    row.append(name, element("td", member.role ?? "no reply", member.role === "leader" ? "leader" : ""), ...cells.map((value) => element("td", value ?? "–")));
    return row;
  }));
  showMethods(data.methods);
  showTimers(data.timers);
  byId("events").replaceChildren(...data.events.toReversed().map((event) => {
    const line = element("li", "", event.kind);
    line.append(element("time", clock(event.time_s)), event.text);
    return line;
  }));
}

async function ask() {
  try {
    const response = await fetch(`data?after=${table[0]?.at(-1) ?? 0}`, { signal: AbortSignal.timeout(5000) });
    const data = await response.json();
    take(data);
    show(data);
    if (table[0].length) drawCharts();
  } catch (error) {
    byId("health").textContent = "the dashboard does not reply";
    byId("health").className = "pill";
    console.error(error);
  }
  setTimeout(ask, 1000);
}

const redraw = () => { if (table[0]?.length) build(plots.map(({ chart }) => chart)); };
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
addEventListener("resize", () => plots.forEach(({ card, plot }) => plot.setSize({ width: widthOf(card), height: HEIGHT })));
byId("spans").append(...SPANS.map(([label, seconds]) => {
  const button = element("button", label);
  button.ariaPressed = String(seconds === span);
  button.onclick = () => {
    span = seconds;
    [...byId("spans").children].forEach((other) => { other.ariaPressed = String(other === button); });
    if (table[0]?.length) drawCharts();
  };
  return button;
}));
ask();
