// Charts, live updates, local times, reviews in a dialog and in-place editing. Pages and forms also work without this script.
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
  const DAY_STEPS = [1, 2, 7, 14, 28, 91].map((days) => days * 86_400);
  // Counts change without an event.
  const POLL_MS = 10_000;
  const REFRESH_GAP_MS = 400;
  const NOTICE_MS = 6_000;
  const WAITING_POLL_MS = 2_000;
  const CHECK_DELAY_MS = 250;
  const JUMP_DELAY_MS = 120;
  const DOUBLE_CLICK_MS = 1_000;
  const FILE_BYTES_MAX = 5 << 20;
  // 100% in basis points.
  const WHOLE = 10_000;
  const DATE_AND_TIME = new Intl.DateTimeFormat("en", {
    year: "numeric",
    month: "short",
    day: "numeric",
    hour: "2-digit",
    minute: "2-digit",
    hourCycle: "h23",
    timeZoneName: "short",
  });

  /** @type {(selector: string, root?: ParentNode) => HTMLElement[]} */
  const all = (selector, root = document) => Array.from(root.querySelectorAll(selector));
  /** @type {Map<HTMLElement, uPlot>} */
  const plots = new Map();
  /** The server's markup of each child of `main`, to tell which ones changed. @type {WeakMap<Element, string>} */
  const sources = new WeakMap();
  /** The markup that each `data-load` element got last. @type {WeakMap<Element, string>} */
  const parts = new WeakMap();
  /** Forms with input that the user has not saved. @type {Set<Element>} */
  const edited = new Set();
  /** When each form was last sent. @type {WeakMap<HTMLFormElement, number>} */
  const sendTimes = new WeakMap();
  /** The `data-share` of each share that the user has set. It outlasts drawing the form again. @type {Set<string | undefined>} */
  const typedShares = new Set();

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
    /** @type {{times: number[], lines: {name: string, values: (number | null)[], dashed: number | null}[], band: (number[] | null)[], unit: string, suffix: string}} */
    const { times, lines, band, unit, suffix } = JSON.parse(element.dataset.chart ?? "");
    const [shares, isLift] = [unit === "share", unit === "lift"];
    const numbers = new Intl.NumberFormat(
      "en",
      unit === "number"
        ? { notation: "compact", maximumSignificantDigits: 3 }
        : { style: "percent", maximumFractionDigits: 1, signDisplay: isLift ? "exceptZero" : "auto" },
    );
    const format = (/** @type {number} */ value) => numbers.format(value) + (suffix && unit === "number" ? ` ${suffix}` : "");
    // A lift has no line for control, which has the first colour.
    const colourOf = (/** @type {number} */ index) => colour(`series-${lines[index]?.dashed ?? (index + Number(isLift)) % COLOURS}`);
    const ends = band.length > 0 ? [1, 0].map((end) => band.map((interval) => interval?.[end] ?? null)) : [];
    const largest = Math.max(0.01, ...lines.flatMap((line) => line.values.map((value) => Math.abs(value ?? 0))));
    const axis = { stroke: colour(""), font: "11px Inter, system-ui, sans-serif", ticks: { show: false } };
    /** @type {uPlot.Series[]} */
    const series = lines.map(({ name, values, dashed }, index) => ({
      label: name,
      stroke: colourOf(index),
      width: 2,
      ...(dashed !== null && { dash: [6, 4] }),
      spanGaps: true,
      points: { show: isLift || times.length < 3, size: 6 },
      ...(shares && { paths: uPlot.paths.stepped?.({ align: 1 }) }),
      value: (_plot, _value, _series, at) => {
        // The last day's lift would be taken for the result.
        if (isLift && at === null) return "";
        const value = at === null ? values.findLast((known) => known !== null) : values[at];
        return value === null || value === undefined ? "–" : format(value);
      },
    }));
    /** @type {uPlot.Options} */
    const options = {
      width: element.clientWidth,
      height: CHART_HEIGHT,
      series: [{ value: (_plot, time) => (time ? new Date(time * 1000).toLocaleString() : "") }, ...series, ...ends.map(() => ({ width: 0, class: "band", points: { show: false } }))],
      bands: ends.length > 0 ? [{ series: [lines.length + 1, lines.length + 2], fill: "#8089a033" }] : [],
      axes: [
        { ...axis, space: 80, size: 32, grid: { show: false }, values: TIME_LABELS, ...(isLift && { incrs: DAY_STEPS }) },
        { ...axis, size: suffix ? 72 : 52, grid: { stroke: "#8089a029", width: 1 }, values: (_plot, ticks) => ticks.map(format) },
      ],
      scales: {
        x: { range: (_plot, min, max) => (times.length > 1 ? [min, max] : [times[0] - 60, times[0] + 60]) },
        y: {
          range: (_plot, min, max) => {
            if (shares) return [-0.01, 1.01];
            // A day with few users has a huge interval, which must not flatten the line.
            const [low, high] = isLift ? [Math.max(min, -2 * largest), Math.min(max, 2 * largest)] : [min, max];
            return [Math.min(0, low) * 1.1, Math.max(0, high) * 1.1 || (low < 0 ? 0 : 1)];
          },
        },
      },
      legend: { markers: { width: 1, fill: (_plot, index) => colourOf(index - 1) } },
      cursor: { y: false },
    };
    element.replaceChildren();
    plots.set(element, new uPlot(options, [times, ...lines.map((line) => line.values), ...ends], element));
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

  /** Shows an element only while the field `data-when` has one of the values `data-is`, or the value `data-equals`. */
  function showRelevantFields() {
    for (const element of all("[data-when]")) {
      const field = element.closest("form")?.elements.namedItem(element.dataset.when ?? "");
      const values = element.dataset.is?.split(" ") ?? [element.dataset.equals];
      if (field instanceof HTMLSelectElement || field instanceof RadioNodeList) element.hidden = !values.includes(field.value);
    }
    for (const values of all("[data-segments]")) {
      const isOfSegments = values.parentElement?.querySelector("select")?.value.endsWith("IN_SEGMENT");
      values.setAttribute("list", isOfSegments ? (values.dataset.segments ?? "") : "");
      values.setAttribute("placeholder", isOfSegments ? "Choose a segment" : "Values");
    }
  }

  /** Shows times in the viewer's zone. The server's are in UTC. */
  function localizeTimes() {
    for (const time of all("time[datetime]")) {
      const text = DATE_AND_TIME.format(new Date(time.getAttribute("datetime") ?? ""));
      if (time.title) time.title = text;
      else time.textContent = text;
    }
    for (const label of all("[data-zone]")) label.textContent = `(${DATE_AND_TIME.resolvedOptions().timeZone})`;
    for (const field of all("[type=datetime-local]:not([data-utc])")) {
      if (!(field instanceof HTMLInputElement)) continue;
      const moment = new Date(`${field.value}Z`);
      field.dataset.utc = field.value;
      if (field.value) field.value = new Date(moment.getTime() - moment.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
      field.dataset.shown = field.value;
    }
  }

  /** @param {HTMLFormElement} form @param {FormData} data */
  function submitTimesInUtc(form, data) {
    for (const field of all("[data-utc]", form)) {
      if (!(field instanceof HTMLInputElement) || !field.value || !data.has(field.name)) continue;
      // A local time can be ambiguous, so one that was not edited goes back as it came.
      const isUnedited = field.value === field.dataset.shown;
      data.set(field.name, isUnedited ? (field.dataset.utc ?? "") : new Date(field.value).toISOString().slice(0, 19));
    }
  }

  /** The markup at an address of the console; `undefined` if the session has ended or the node cannot answer. @param {string} url */
  async function load(url) {
    const response = await fetch(url, { headers: { "featureops-refresh": "1" } }).catch(() => undefined);
    return !response || response.redirected || response.status >= 500 || response.status === 403 ? undefined : response.text();
  }

  /** Fills an element with the part that its `data-load` names, and again while that has a `data-waiting`. @param {HTMLElement} element */
  async function loadPart(element) {
    const isUnwatched = document.hidden && element.querySelector("[data-waiting]");
    element.dataset.loaded = "";
    const html = isUnwatched ? undefined : await load(element.dataset.load ?? "");
    // Screen readers would announce an unchanged status again.
    if (html !== undefined && html !== parts.get(element)) {
      parts.set(element, html);
      element.innerHTML = html;
      enhance();
    }
    if (element.querySelector("[data-waiting]")) setTimeout(() => loadPart(element), WAITING_POLL_MS);
  }

  /** Shows the review at an address in a dialog. Its form then returns to this page. @param {string} address */
  async function openSheet(address) {
    const [frame, url] = [all("#sheet-frame")[0], new URL(address, location.href)];
    url.searchParams.set("back", location.pathname + location.search);
    const [sheet] = all("#sheet", new DOMParser().parseFromString((await load(url.href)) ?? "", "text/html"));
    if (!sheet || !(frame instanceof HTMLDialogElement)) return location.assign(url);
    const close = Object.assign(document.createElement("button"), { className: "quiet", textContent: "Cancel" });
    close.addEventListener("click", () => frame.close());
    frame.ariaLabel = all("h2", sheet)[0]?.textContent ?? "Review";
    frame.replaceChildren(close, sheet);
    if (!frame.open) frame.showModal();
    enhance();
    all("#review", frame)[0]?.focus();
  }

  /** Copies the text before a Copy button. @param {Element} button */
  async function copy(button) {
    const [text, label] = [button.previousElementSibling, button.firstElementChild];
    if (!text || !label) return;
    try {
      await navigator.clipboard.writeText(text.textContent ?? "");
      label.textContent = "Copied";
    } catch {
      // Pages on plain HTTP have no clipboard object, but may copy a selection.
      getSelection()?.selectAllChildren(text);
      label.textContent = document.execCommand("copy") ? "Copied" : "Selected";
    }
    setTimeout(() => (label.textContent = "Copy"), NOTICE_MS);
  }

  let searches = 0;
  /** Offers the flags, experiments and pages that match the text in the box at the top. @param {HTMLInputElement} box */
  async function suggestJumps(box) {
    const number = ++searches;
    await new Promise((resolve) => setTimeout(resolve, JUMP_DELAY_MS));
    if (number !== searches) return;
    const html = await load(`${box.form?.dataset.jump}&q=${encodeURIComponent(box.value)}`);
    if (number === searches) all(".jumps")[0].innerHTML = html ?? "";
  }

  function enhance() {
    localizeTimes();
    for (const element of all("[data-load]:not([data-loaded])")) loadPart(element);
    for (const element of all("[data-needs-script]")) element.hidden = false;
    showRelevantFields();
    showTotals();
    offerReviews();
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
  /**
   * Has the server redraw the `data-check` parts of a form, such as typed values, once typing pauses.
   * @param {HTMLFormElement} form
   * @param {"check" | "review"} action With `review`, the answer also has the form's review.
   */
  async function check(form, action) {
    const number = ++checks;
    await new Promise((resolve) => setTimeout(resolve, CHECK_DELAY_MS));
    if (number !== checks || all("[data-check]", form).length === 0) return;
    const body = bodyOf(form);
    body.set("action", action);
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
    localizeTimes();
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
    try {
      fill(area, new TextDecoder(encoding, { fatal: true }).decode(bytes));
    } catch {
      // An empty picker reports a change when the same file is chosen again.
      picker.value = "";
      picker.setCustomValidity("The file is not in UTF-8. Save it as CSV UTF-8, and choose it again.");
      picker.reportValidity();
      area.addEventListener("input", () => picker.setCustomValidity(""), { once: true });
    }
  }

  /** In basis points; NaN if the box holds no share. @param {HTMLInputElement} box */
  function shareOf(box) {
    const percent = Number(box.value.replace("%", ""));
    return percent >= 0 ? Math.round(percent * 100) : NaN;
  }

  /** @param {Element} element */
  const shareBoxes = (element) => Array.from(element.querySelectorAll("input")).filter((input) => input.dataset.share);
  /** @param {HTMLInputElement[]} boxes */
  const totalOf = (boxes) => boxes.reduce((sum, box) => sum + shareOf(box), 0);

  /** Takes a share from its box or slider. If only one share in use has not been set by the user, it gets the rest. @param {HTMLInputElement} changed */
  function setShare(changed) {
    const [split, row] = [changed.closest(".shares"), changed.closest(".share")];
    if (!split || !row) return;
    const [box] = shareBoxes(row);
    if (box !== changed) box.value = changed.value;
    typedShares.add(box.dataset.share);

    const boxes = shareBoxes(split);
    const isInUse = (/** @type {HTMLInputElement} */ other) => boxes.length === 2 || other.value !== "";
    const free = boxes.filter((other) => !typedShares.has(other.dataset.share) && isInUse(other));
    const rest = WHOLE - totalOf(boxes.filter((other) => other !== free[0]));
    if (free.length === 1 && !Number.isNaN(rest)) free[0].value = `${Math.max(0, rest) / 100}`;

    for (const other of boxes) other.ariaInvalid = null;
    split.querySelector(".invalid")?.remove();
    showTotals();
  }

  /** Shows what each split's shares add up to, and moves their sliders. */
  function showTotals() {
    for (const output of all(".shares .total")) {
      const boxes = shareBoxes(output.closest(".shares") ?? output);
      for (const box of boxes) {
        const slider = box.closest(".share")?.querySelector("[type=range]");
        if (slider instanceof HTMLInputElement) slider.value = `${shareOf(box) / 100 || 0}`;
      }
      const total = totalOf(boxes);
      let text = `Total: ${total / 100}%`;
      if (Number.isNaN(total)) text = "Each share must be a number from 0 to 100";
      else if (total < WHOLE) text += `, with ${(WHOLE - total) / 100}% left to give`;
      else if (total > WHOLE) text += `, which is ${(total - WHOLE) / 100}% too much`;
      if (output.textContent !== text) output.textContent = text;
      output.classList.toggle("doubt", total !== WHOLE);
    }
    const shown = shareBoxes(document.body).map((box) => box.dataset.share);
    for (const key of typedShares) if (!shown.includes(key)) typedShares.delete(key);
  }

  /** Whether a field no longer holds what the server put there. @param {HTMLElement} field */
  function isChanged(field) {
    if (field instanceof HTMLSelectElement) {
      const initial = Array.from(field.options).findLastIndex((option) => option.defaultSelected);
      return field.length > 0 && field.selectedIndex !== Math.max(0, initial);
    }
    if (field instanceof HTMLTextAreaElement) return field.value !== field.defaultValue;
    if (!(field instanceof HTMLInputElement)) return false;
    // A field of one line drops line breaks.
    const initial = field.dataset.shown ?? field.defaultValue.replaceAll(/[\r\n]/g, "");
    if (field.type === "checkbox" || field.type === "radio") return field.checked !== field.defaultChecked;
    return field.type !== "hidden" && field.value !== initial;
  }

  /** An editor that opened with what is stored offers a review only while one of its fields differs. */
  function offerReviews() {
    for (const buttons of all("[data-until-edited]")) {
      const form = buttons.closest("form");
      if (!form) continue;
      const hasChanges = all("[name]", form).some(isChanged);
      buttons.hidden = !hasChanges;
      for (const other of all("[data-while-unedited]", form)) other.hidden = hasChanges;
      form.classList.toggle("is-edited", hasChanges);
      if (!hasChanges) edited.delete(form);
    }
  }

  /** Enters an offered value in the form that tests a user, in place of that attribute's earlier value. @param {HTMLButtonElement} offer */
  function enterAttribute(offer) {
    const { attribute = "", enter = "" } = offer.dataset;
    const [user, area] = ["user", "attributes"].map((name) => offer.form?.elements.namedItem(name));
    if (!(user instanceof HTMLInputElement && area instanceof HTMLTextAreaElement)) return;
    if (attribute === "targetingKey") return fill(user, enter);

    let lines = area.value.split("\n");
    try {
      if (area.value.trimStart().startsWith("{")) lines = Object.entries(JSON.parse(area.value)).map(([name, value]) => `${name} = ${JSON.stringify(value)}`);
    } catch {
      // Unfinished JSON stays as it was typed.
    }
    const others = lines.filter((line) => line.trim() && line.split(line.includes("=") ? "=" : ":")[0].trim() !== attribute);
    fill(area, [...others, `${attribute} = ${enter}`].join("\n"));
    if (!enter) area.focus();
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
        const wereOpen = all(":is(details.advanced, [data-fold])[open]").map((details) => details.dataset.fold);
        update(html);
        for (const details of all("details.advanced, [data-fold]")) if (wereOpen.includes(details.dataset.fold)) details.setAttribute("open", "");
        edited.clear();
        edited.add(all(".editor form")[0]);
        const [outcome] = all("[role=alert], #review");
        if (!outcome) all(".editor form")[0]?.classList.add("is-edited");
        return outcome?.focus();
      }
    } catch {
      // Reported below.
    }
    form.ariaBusy = null;
    form.querySelector(":scope > [role=alert]")?.remove();
    const alert = { className: "banner bad", role: "alert", tabIndex: -1, textContent: problem };
    form.appendChild(Object.assign(document.createElement("p"), alert)).focus();
  }

  /** A second request would replace the first one's answer, which may be a secret that is shown once. @param {HTMLFormElement} form @param {Event} event */
  function ignoreDoubleClick(form, event) {
    if (form.getAttribute("method") !== "post") return;
    if (event.timeStamp - (sendTimes.get(form) ?? -Infinity) < DOUBLE_CLICK_MS) event.preventDefault();
    else sendTimes.set(form, event.timeStamp);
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
      document.querySelector("dialog[open]") !== null ||
      main.querySelector("details[open], :active, .selectable :checked, :is(input, select, textarea):focus") !== null;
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
          for (const count of all(".count")) loadPart(count);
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
    for (const dialog of all("dialog[data-reopen]")) if (dialog instanceof HTMLDialogElement) dialog.showModal();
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
    const form = target instanceof Element && target.closest("#main form:not(dialog *, [data-sheet])");
    if (target instanceof HTMLInputElement && target.closest(".ask")) suggestJumps(target);
    if (target instanceof HTMLSelectElement && target.form?.matches("[data-instant]")) target.form.requestSubmit();
    if (target instanceof HTMLInputElement && target.dataset.into) readFile(target);
    if (target instanceof HTMLInputElement && target.closest(".share")) setShare(target);
    if (form instanceof HTMLFormElement && target instanceof Element && !target.closest("#review")) {
      edited.add(form);
      // The review no longer describes the form.
      if (form.querySelector(".pending")) form.classList.add("is-edited");
      check(form, "check");
    }
    if (target instanceof HTMLInputElement && target.form && target.matches("#review [type=datetime-local]")) check(target.form, "review");
    showRelevantFields();
    offerReviews();
  });
  // What an editor lacked may have been created in another tab.
  addEventListener("focus", () => all("[data-on-return]")[0]?.click());
  // Going back may restore what was typed.
  addEventListener("pageshow", () => setTimeout(enhance));
  // Typing then replaces a share that the user did not type.
  addEventListener("focusin", ({ target }) => {
    if (target instanceof HTMLInputElement && target.dataset.share && !typedShares.has(target.dataset.share)) target.select();
  });
  addEventListener("submit", (event) => {
    const form = event.target;
    if (!(form instanceof HTMLFormElement)) return;
    if (!form.matches(".editor *, [data-sheet]")) return ignoreDoubleClick(form, event);
    event.preventDefault();
    if (form.matches("[data-sheet]")) openSheet(`${form.getAttribute("action")}?${bodyOf(form, event.submitter)}`);
    else if (!form.ariaBusy) submitInPlace(form, event.submitter);
  });
  document.addEventListener("formdata", ({ target, formData }) => target instanceof HTMLFormElement && submitTimesInUtc(target, formData));
  // A closed section hides the field that the browser wants to point at.
  addEventListener("invalid", ({ target }) => target instanceof Element && target.closest("details")?.setAttribute("open", ""), true);
  addEventListener("click", (event) => {
    const { target } = event;
    if (!(target instanceof Element)) return;
    if (target instanceof HTMLAnchorElement && target.matches("[data-sheet]") && !event.ctrlKey && !event.metaKey) {
      event.preventDefault();
      openSheet(target.href);
    }
    // A popover would leave the page behind it open to clicks and to the keyboard.
    const dialog = document.getElementById(target.getAttribute("popovertarget") ?? "");
    if (dialog instanceof HTMLDialogElement) {
      event.preventDefault();
      if (dialog.open) dialog.close();
      else dialog.showModal();
    }
    if (target.matches("[data-select-all]")) {
      const boxes = Array.from(document.querySelectorAll("input")).filter((box) => box.closest(".selectable"));
      const isAll = boxes.every((box) => box.checked);
      for (const box of boxes) box.checked = !isAll;
    }
    const [suggestion, area] = [target.getAttribute("data-suggest"), target.closest(".condition")?.querySelector("textarea")];
    if (suggestion && area) {
      fill(area, area.value.trim() ? `${area.value.trimEnd().replace(/,$/, "")}, ${suggestion}` : suggestion);
      area.focus();
    }
    if (target instanceof HTMLButtonElement && target.dataset.attribute) enterAttribute(target);
    const copyButton = target.closest("[data-copy]");
    if (copyButton) copy(copyButton);
    if (target.closest("[data-discard]")) edited.clear();
    if (!target.closest(".switcher")) all(".switcher")[0]?.removeAttribute("open");
  });
  addEventListener("beforeunload", (event) => {
    if (all(".editor form").some((form) => edited.has(form))) event.preventDefault();
  });
  addEventListener("keydown", (event) => {
    const [search, ask] = [all("[type=search]")[0], all(".ask [name=text]")[0]];
    if (event.key === "Escape") {
      all(".switcher")[0]?.removeAttribute("open");
      all(".jumps")[0]?.replaceChildren();
    }
    const stops = all(".ask [name=text], .jumps a");
    const [at, step] = [stops.findIndex((stop) => stop === document.activeElement), { ArrowDown: 1, ArrowUp: -1 }[event.key]];
    const isTyping = document.activeElement?.matches("input, textarea, select");
    /** @type {HTMLElement | undefined} */
    let next;
    if (at >= 0 && step) next = stops[at + step];
    else if (event.key === "k" && (event.ctrlKey || event.metaKey)) next = ask;
    else if (event.key === "/" && !isTyping) next = search ?? ask;
    if (event.key === " " && event.target instanceof HTMLElement && event.target.matches("a.switch")) {
      event.preventDefault();
      event.target.click();
    }
    if (!next) return;
    event.preventDefault();
    next.focus();
  });
})();
