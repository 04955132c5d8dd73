// Hashes, lists, sets and sorted sets: their elements page by page, and changes to them.

import { h } from "./elements.js";
import { bytesOf, preview } from "./names.js";
import { binary, read } from "./node.js";
import { count, counted } from "./units.js";

const ITEMS_MAX = 25;
/** For each type: its name, the word for an element, and the columns of its table. */
const TYPES = {
  hash: ["Hash", "field", ["Field", "Value"]],
  list: ["List", "element", ["Index", "Element"]],
  set: ["Set", "member", ["Member"]],
  zset: ["Sorted set", "member", ["Rank", "Member", "Score"]],
};

/** A page of a collection, the highest scores first. If any name is binary, the whole page is base64. */
export async function collection(path, holds, cursor = "0") {
  const query = `${path}?count=${ITEMS_MAX}&cursor=${cursor}${holds === "zset" ? "&reverse=1" : ""}`;
  const page = { path, holds, start: cursor };
  try {
    return { ...page, ...(await read(query)) };
  } catch (error) {
    if (error.problem?.code !== "ENCODING") throw error;
    return { ...page, ...(await read(`${query}&encoding=base64`)), isBase64: true };
  }
}

/**
 * The page with its forms.
 *
 * `go` shows another page by its cursor; `post` sends a change to the route, and says what is done.
 */
export function items(found, { go, post, isBusy }) {
  const { holds, isBase64 } = found;
  const [type, word, heads] = TYPES[holds];
  const shown = isBase64 ? (text) => preview(bytesOf(text)) : (text) => text;
  const given = isBase64 ? (text) => btoa(binary(text)) : (text) => text;
  const isRanked = holds === "zset" || holds === "list";
  const first = isRanked ? Number(found.start) + (holds === "zset" ? 1 : 0) : 0;
  const rows = found.fields
    ? Object.entries(found.fields).map(([field, text]) => ({
        name: field,
        cells: [shown(field), shown(text)],
      }))
    : (found.members ?? found.elements).map((one, place) => {
        if (holds === "list") return { name: one, place, cells: [count(first + place), shown(one)] };
        if (one.member === undefined) return { name: one, cells: [shown(one)] };
        return { name: one.member, cells: [count(first + place), shown(one.member), one.score] };
      });
  const edit = (row) => (event) => {
    const { elements } = event.target.closest("section").querySelector("form");
    const [name, value] = row.cells.slice(holds === "zset" ? 1 : 0);
    elements.name.value = name;
    elements.value.value = value;
    elements.value.focus();
  };
  const submit = (event) => {
    event.preventDefault();
    const { name, value } = event.target.elements;
    const key = given(name.value);
    if (holds === "set") post({ add: [key] }, `Added ${name.value}.`);
    else if (holds === "list") post({ push_right: [key] }, `Appended ${name.value}.`);
    else if (holds === "hash") post({ set: { [key]: given(value.value) } }, `Saved ${name.value}.`);
    else post({ add: { [key]: Number(value.value) } }, `${name.value} has score ${value.value}.`);
    event.target.reset();
  };
  return [
    h("h3", {}, `${type} of ${counted(found.size, word)}`),
    h(
      "form",
      { class: "row", onsubmit: submit },
      h(
        "label",
        {},
        heads.at(isRanked ? 1 : 0),
        h("input", { name: "name", required: true, spellcheck: "false" }),
      ),
      holds === "hash" &&
        h("label", { class: "wide" }, "Value", h("input", { name: "value", spellcheck: "false" })),
      holds === "zset" &&
        h("label", {}, "Score", h("input", { name: "value", type: "number", step: "any", required: true })),
      h("button", { disabled: isBusy }, { set: "Add", list: "Push" }[holds] ?? "Set"),
    ),
    h(
      "table",
      { class: `items ${holds}` },
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          heads.map((one) => h("th", { scope: "col" }, one)),
          h("td"),
        ),
      ),
      h(
        "tbody",
        {},
        rows.map((row) =>
          h(
            "tr",
            { key: row.place ?? row.name },
            row.cells.map((text) => h("td", {}, text)),
            h(
              "td",
              { class: "actions" },
              (holds === "hash" || holds === "zset") &&
                h(
                  "button",
                  {
                    type: "button",
                    class: "quiet",
                    "aria-label": `Edit ${shown(row.name)}`,
                    onclick: edit(row),
                  },
                  "Edit",
                ),
              h(
                "button",
                {
                  type: "button",
                  class: "quiet",
                  disabled: isBusy,
                  "aria-label": `Remove ${shown(row.name)}`,
                  onclick: () => post({ remove: [row.name] }, `Removed ${shown(row.name)}.`),
                },
                "Remove",
              ),
            ),
          ),
        ),
      ),
    ),
    h(
      "div",
      { class: "row pages" },
      found.start !== "0" &&
        h("button", { type: "button", disabled: isBusy, onclick: () => go("0") }, "First page"),
      found.cursor !== null &&
        h("button", { type: "button", disabled: isBusy, onclick: () => go(found.cursor) }, "Next page"),
    ),
  ];
}
