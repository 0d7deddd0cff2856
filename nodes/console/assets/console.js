// Charts, live updates and in-place editing. Pages and forms also work without this script.
(() => {
  const COLOURS = 8;
  const CHART_HEIGHT = 200;
  // By the seconds between ticks.
  const TIME_LABELS = [
    [86_400, "{MMM} {D}"],
    [3_600, "{WWW} {HH}:{mm}"],
    [60, "{HH}:{mm}"],
    [0, "{HH}:{mm}:{ss}"],
  ];
  // Counts change without an event.
  const POLL_MS = 10_000;
  const REFRESH_GAP_MS = 400;
  const NOTICE_MS = 6_000;
  const CHECK_DELAY_MS = 250;
  const FILE_BYTES_MAX = 5 << 20;

  /** @type {(selector: string, root?: ParentNode) => HTMLElement[]} */
  const all = (selector, root = document) => Array.from(root.querySelectorAll(selector));
  /** @type {Map<HTMLElement, uPlot>} */
  const plots = new Map();
  /** The server's markup of each child of `main`, to tell which ones changed. @type {WeakMap<Element, string>} */
  const sources = new WeakMap();
  /** Forms with input that the user has not saved. @type {Set<Element>} */
  const edited = new Set();

  /** @param {string} [theme] */
  function applyTheme(theme) {
    try {
      if (theme !== undefined) localStorage.setItem("featureops-theme", theme);
      theme = localStorage.getItem("featureops-theme") ?? "";
    } catch {
      // Storage is blocked, so the choice lasts for this page.
    }
    return (document.documentElement.dataset.theme = theme ?? "");
  }

  /** Resolves a colour of the style sheet for the canvas. @param {string} className */
  function colour(className) {
    const probe = document.body.appendChild(document.createElement("i"));
    probe.className = `probe ${className}`;
    const { color } = getComputedStyle(probe);
    probe.remove();
    return color;
  }

  /** @param {HTMLElement} element */
  function drawChart(element) {
    /** @type {{times: number[], lines: {name: string, values: (number | null)[]}[], shares: boolean}} */
    const { times, lines, shares } = JSON.parse(element.dataset.chart ?? "");
    const { format } = new Intl.NumberFormat(
      "en",
      shares ? { style: "percent", maximumFractionDigits: 1 } : { notation: "compact", maximumSignificantDigits: 3 },
    );
    const axis = { stroke: colour(""), font: "11px Inter, system-ui, sans-serif", ticks: { show: false } };
    /** @type {uPlot.Series[]} */
    const series = lines.map(({ name, values }, index) => ({
      label: name,
      stroke: colour(`series-${index % COLOURS}`),
      width: 2,
      spanGaps: true,
      points: { show: times.length < 3, size: 7 },
      ...(shares && { paths: uPlot.paths.stepped?.({ align: 1 }) }),
      value: (_plot, _value, _series, at) => {
        const value = values[at ?? values.length - 1];
        return value === null ? "–" : format(value);
      },
    }));
    /** @type {uPlot.Options} */
    const options = {
      width: element.clientWidth,
      height: CHART_HEIGHT,
      series: [{ value: (_plot, time) => (time ? new Date(time * 1000).toLocaleString() : "") }, ...series],
      axes: [
        { ...axis, space: 80, size: 32, grid: { show: false }, values: TIME_LABELS },
        { ...axis, size: 44, grid: { stroke: "#8089a029", width: 1 }, values: (_plot, ticks) => ticks.map(format) },
      ],
      scales: {
        x: { range: (_plot, min, max) => (times.length > 1 ? [min, max] : [times[0] - 60, times[0] + 60]) },
        y: { range: (_plot, min, max) => (shares ? [-0.01, 1.01] : [Math.min(0, min), Math.max(0, max) * 1.1 || 1]) },
      },
      legend: { markers: { width: 1, fill: (_plot, index) => colour(`series-${(index - 1) % COLOURS}`) } },
      cursor: { y: false },
    };
    element.replaceChildren();
    plots.set(element, new uPlot(options, [times, ...lines.map((line) => line.values)], element));
  }

  function drawCharts(redraw = false) {
    for (const [element, plot] of plots) {
      if (redraw || !element.isConnected) {
        plot.destroy();
        plots.delete(element);
      }
    }
    for (const element of all("[data-chart]")) if (!plots.has(element)) drawChart(element);
  }

  /** Shows an element only while the field `data-when` has one of the values `data-is`. */
  function showRelevantFields() {
    for (const element of all("[data-when]")) {
      const field = element.closest("form")?.elements.namedItem(element.dataset.when ?? "");
      if (field instanceof HTMLSelectElement) element.hidden = !element.dataset.is?.split(" ").includes(field.value);
    }
  }

  function enhance() {
    for (const element of all("[data-needs-script]")) element.hidden = false;
    showRelevantFields();
    drawCharts();
    // A table that scrolls sideways must be reachable by keyboard.
    for (const table of all(".table")) if (table.scrollWidth > table.clientWidth) table.tabIndex = 0;
  }

  /** @param {Element} element */
  const sourceOf = (element) => element.outerHTML.replaceAll(/name="csrf" value="[^"]*"/g, "");

  /** Replaces the parts of the page that changed, and keeps the focus. @param {string} html */
  function update(html) {
    const [main] = all("#main");
    const [next] = all("#main", new DOMParser().parseFromString(html, "text/html"));
    if (!next) return false;
    const focused = document.activeElement;
    const outdated = new Set(main.children);
    const children = Array.from(next.children, (child) => {
      const source = sourceOf(child);
      sources.set(child, source);
      const same = [...outdated].find((old) => sources.get(old) === source);
      return same && outdated.delete(same) ? same : child;
    });
    for (const old of outdated) old.remove();
    for (const [index, child] of children.entries()) {
      if (main.children[index] !== child) main.insertBefore(child, main.children[index] ?? null);
    }
    enhance();
    if (focused && !focused.isConnected) {
      (all(focused.localName, main).find((other) => other.isEqualNode(focused)) ?? main).focus({ preventScroll: true });
    }
    return true;
  }

  /** @type {(form: HTMLFormElement, submitter?: HTMLElement | null) => URLSearchParams} */
  const bodyOf = (form, submitter) =>
    new URLSearchParams(Array.from(new FormData(form, submitter), ([name, value]) => [name, `${value}`]));

  let checks = 0;
  /** Has the server redraw the `data-check` parts of a form, such as typed values, once typing pauses. @param {HTMLFormElement} form */
  async function check(form) {
    const number = ++checks;
    await new Promise((resolve) => setTimeout(resolve, CHECK_DELAY_MS));
    if (number !== checks || all("[data-check]", form).length === 0) return;
    const body = bodyOf(form);
    body.set("action", "check");
    const request = { method: "POST", body, headers: { "featureops-refresh": "1" } };
    const html = await fetch(form.getAttribute("action") ?? "", request).then(
      (response) => response.text(),
      () => "",
    );
    if (number !== checks) return;
    for (const part of all("[data-check]", new DOMParser().parseFromString(html, "text/html"))) {
      const old = all("[data-check]", form).find((own) => own.dataset.check === part.dataset.check);
      if (old && old.innerHTML !== part.innerHTML) old.replaceChildren(...part.childNodes);
    }
  }

  /** @param {HTMLInputElement | HTMLTextAreaElement} field @param {string} value */
  function fill(field, value) {
    field.value = value;
    field.dispatchEvent(new Event("input", { bubbles: true }));
  }

  /** Puts the chosen file's text into the text area `data-into`. @param {HTMLInputElement} picker */
  async function readFile(picker) {
    const [file, area] = [picker.files?.[0], picker.form?.elements.namedItem(picker.dataset.into ?? "")];
    if (!file || !(area instanceof HTMLTextAreaElement)) return;
    picker.setCustomValidity(file.size > FILE_BYTES_MAX ? "The file is larger than 5 MB. Upload it in parts." : "");
    if (!picker.reportValidity()) return;
    const bytes = new Uint8Array(await file.arrayBuffer());
    const encoding = { 0xff: "utf-16le", 0xfe: "utf-16be" }[bytes[0]] ?? "utf-8";
    fill(area, new TextDecoder(encoding).decode(bytes));
  }

  /** Keeps a share's slider and number together. Of two shares in use, the other takes the rest. @param {HTMLInputElement} changed */
  function balanceShares(changed) {
    const inputsOf = (/** @type {Element} */ row) => Array.from(row.querySelectorAll("input"));
    const rows = all(".share", changed.closest(".shares") ?? changed).map(inputsOf);
    const share = Number(changed.value.replace("%", ""));
    if (!(share >= 0 && share <= 100)) return;
    const others = rows.filter((row) => !row.includes(changed) && (rows.length === 2 || row[0].value !== ""));
    for (const input of rows.find((row) => row.includes(changed)) ?? []) if (input !== changed) input.value = `${share}`;
    if (others.length === 1) for (const input of others[0]) input.value = `${Math.round((100 - share) * 100) / 100}`;
  }

  /**
   * Submits an editor without leaving the page, so that its input survives a lost connection or session.
   * @param {HTMLFormElement} form
   * @param {HTMLElement | null} submitter
   */
  async function submitInPlace(form, submitter) {
    const body = bodyOf(form, submitter);
    checks++;
    const url = form.getAttribute("action") ?? "";
    const headers = { "featureops-refresh": "1" };
    const post = () => fetch(url, { method: "POST", body, headers });
    let problem = "The node did not answer. Your input is kept; try again.";
    form.ariaBusy = "true";
    edited.add(form);
    try {
      let response = await post();
      if (response.status === 403) {
        // The user may have signed in again in another tab.
        const page = await (await fetch(url, { headers })).text();
        body.set("csrf", page.match(/name="csrf" value="([^"]*)"/)?.[1] ?? "");
        response = await post();
      }
      const html = await response.text();
      if (new URL(response.url).pathname === "/console/sign-in") {
        problem = "Your session has ended. Sign in again in a new tab, then try again here.";
      } else if (response.redirected) {
        edited.clear();
        return location.assign(response.url);
      } else if (html.includes('<div class="editor')) {
        for (const child of all("#main > *")) sources.delete(child);
        update(html);
        edited.clear();
        edited.add(all(".editor form")[0]);
        return all("[role=alert], #review")[0]?.focus();
      }
    } catch {
      // Reported below.
    }
    form.ariaBusy = null;
    form.querySelector(":scope > [role=alert]")?.remove();
    const alert = { className: "banner bad", role: "alert", tabIndex: -1, textContent: problem };
    form.appendChild(Object.assign(document.createElement("p"), alert)).focus();
  }

  /** @param {HTMLElement} main @param {HTMLElement} indicator */
  function followChanges(main, indicator) {
    /** @type {EventSource | undefined} */
    let events;
    let { revision } = main.dataset;
    let [paused, due, running] = [false, false, false];
    const isInUse = () =>
      edited.size > 0 ||
      getSelection()?.type === "Range" ||
      main.querySelector(":popover-open, details[open], :active, :is(input, select, textarea):focus") !== null;
    /** @type {(text: string, tone: string) => unknown} */
    const indicate = (text, tone) =>
      Object.assign(indicator, { textContent: text, className: `quiet ${tone}`, hidden: false });

    async function refresh() {
      if (!due || running || paused || document.hidden) return;
      running = true;
      if (isInUse()) {
        indicate("Paused", "neutral");
      } else {
        due = false;
        try {
          const response = await fetch(location.href, { headers: { "featureops-refresh": "1" } });
          const html = await response.text();
          if (paused || isInUse()) due = true;
          else if (response.redirected) location.reload();
          else if (response.ok && update(html)) indicate("Live", "good");
          else indicate("Offline", "warning");
        } catch {
          indicate("Offline", "warning");
        }
      }
      setTimeout(() => {
        running = false;
        refresh();
      }, REFRESH_GAP_MS);
    }

    // Hidden tabs disconnect, because browsers allow only six HTTP/1.1 connections to a host.
    function connect() {
      events?.close();
      if (paused || document.hidden) return indicate("Paused", "neutral");
      events = new EventSource(main.dataset.events ?? "");
      events.addEventListener("open", () => indicate("Live", "good"));
      events.addEventListener("message", ({ data }) => {
        due ||= data !== revision;
        revision = data;
        refresh();
      });
    }

    indicator.addEventListener("click", () => {
      paused = !paused;
      connect();
    });
    document.addEventListener("visibilitychange", connect);
    setInterval(() => {
      if (events?.readyState === EventSource.CLOSED) connect();
      due = true;
      refresh();
    }, POLL_MS);
    connect();
  }

  applyTheme();
  addEventListener("DOMContentLoaded", () => {
    for (const child of all("#main > *")) sources.set(child, sourceOf(child));
    enhance();
    all("[role=alert]")[0]?.focus();
    all("dialog[data-reopen]")[0]?.showPopover();
    for (const main of all("[data-events]")) followChanges(main, all("#live")[0]);
    setTimeout(() => all("#notice p")[0]?.remove(), NOTICE_MS);
    const [theme] = all("#theme");
    if (!(theme instanceof HTMLSelectElement)) return;
    Object.assign(theme, { hidden: false, value: applyTheme() });
    theme.addEventListener("change", () => {
      applyTheme(theme.value);
      drawCharts(true);
    });
  });
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => drawCharts(true));
  addEventListener("resize", () => {
    for (const [element, plot] of plots) plot.setSize({ width: element.clientWidth, height: CHART_HEIGHT });
  });
  addEventListener("input", ({ target }) => {
    const form = target instanceof Element && target.closest("#main form:not(dialog *)");
    if (target instanceof HTMLInputElement && target.dataset.into) readFile(target);
    if (target instanceof HTMLInputElement && target.closest(".share")) balanceShares(target);
    if (form instanceof HTMLFormElement) {
      edited.add(form);
      check(form);
    }
    showRelevantFields();
  });
  addEventListener("submit", (event) => {
    const form = event.target;
    if (!(form instanceof HTMLFormElement) || !form.closest(".editor")) return;
    event.preventDefault();
    if (!form.ariaBusy) submitInPlace(form, event.submitter);
  });
  addEventListener("click", ({ target }) => {
    if (!(target instanceof Element)) return;
    const [suggestion, area] = [target.getAttribute("data-suggest"), target.closest(".condition")?.querySelector("textarea")];
    if (suggestion && area) {
      fill(area, area.value.trim() ? `${area.value.trimEnd().replace(/,$/, "")}, ${suggestion}` : suggestion);
      area.focus();
    }
    if (target.closest("[data-discard]")) edited.clear();
    if (!target.closest(".switcher")) all(".switcher")[0]?.removeAttribute("open");
  });
  addEventListener("beforeunload", (event) => {
    if (all(".editor form").some((form) => edited.has(form))) event.preventDefault();
  });
  addEventListener("keydown", (event) => {
    const [search] = all("[type=search]");
    if (event.key === "Escape") all(".switcher")[0]?.removeAttribute("open");
    if (event.key !== "/" || !search || document.activeElement?.matches("input, textarea, select")) return;
    event.preventDefault();
    search.focus();
  });
})();
