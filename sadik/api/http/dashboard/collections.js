// Hashes, lists, sets and sorted sets: their elements page by page, and changes to them.

import { h } from "./elements.js";
import { fromBase64, preview } from "./names.js";
import { binaryString, getJson } from "./api.js";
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
export async function fetchPage(path, keyType, cursor = "0") {
  const query = `${path}?count=${ITEMS_MAX}&cursor=${cursor}${keyType === "zset" ? "&reverse=1" : ""}`;
  const page = { path, keyType, start: cursor };
  try {
    return { ...page, ...(await getJson(query)) };
  } catch (error) {
    if (error.problem?.code !== "ENCODING") throw error;
    return { ...page, ...(await getJson(`${query}&encoding=base64`)), isBase64: true };
  }
}

/**
 * The page with its forms.
 *
 * `go` shows another page by its cursor; `post` sends a change to the route, and says what is done.
 */
export function collectionPage(page, { go, post, isBusy }) {
  const { keyType, isBase64 } = page;
  const [type, noun, headings] = TYPES[keyType];
  const display = isBase64 ? (text) => preview(fromBase64(text)) : (text) => text;
  const encode = isBase64 ? (text) => btoa(binaryString(text)) : (text) => text;
  const isRanked = keyType === "zset" || keyType === "list";
  const first = isRanked ? Number(page.start) + (keyType === "zset" ? 1 : 0) : 0;
  const rows = page.fields
    ? Object.entries(page.fields).map(([field, text]) => ({
        name: field,
        cells: [display(field), display(text)],
      }))
    : (page.members ?? page.elements).map((element, index) => {
        if (keyType === "list")
          return { name: element, index, cells: [count(first + index), display(element)] };
        if (element.member === undefined) return { name: element, cells: [display(element)] };
        return {
          name: element.member,
          cells: [count(first + index), display(element.member), element.score],
        };
      });
  const edit = (row) => (event) => {
    const { elements } = event.target.closest("section").querySelector("form");
    const [name, value] = row.cells.slice(keyType === "zset" ? 1 : 0);
    elements.name.value = name;
    elements.value.value = value;
    elements.value.focus();
  };
  const submit = (event) => {
    event.preventDefault();
    const { name, value } = event.target.elements;
    const key = encode(name.value);
    if (keyType === "set") post({ add: [key] }, `Added ${name.value}.`);
    else if (keyType === "list") post({ push_right: [key] }, `Appended ${name.value}.`);
    else if (keyType === "hash") post({ set: { [key]: encode(value.value) } }, `Saved ${name.value}.`);
    else post({ add: { [key]: Number(value.value) } }, `${name.value} has score ${value.value}.`);
    event.target.reset();
  };
  return [
    h("h3", {}, `${type} of ${counted(page.size, noun)}`),
    h(
      "form",
      { class: "row", onsubmit: submit },
      h(
        "label",
        {},
        headings.at(isRanked ? 1 : 0),
        h("input", { name: "name", required: true, spellcheck: "false" }),
      ),
      keyType === "hash" &&
        h("label", { class: "wide" }, "Value", h("input", { name: "value", spellcheck: "false" })),
      keyType === "zset" &&
        h("label", {}, "Score", h("input", { name: "value", type: "number", step: "any", required: true })),
      h("button", { disabled: isBusy }, { set: "Add", list: "Push" }[keyType] ?? "Set"),
    ),
    h(
      "table",
      { class: `items ${keyType}` },
      h(
        "thead",
        {},
        h(
          "tr",
          {},
          headings.map((heading) => h("th", { scope: "col" }, heading)),
          h("td"),
        ),
      ),
      h(
        "tbody",
        {},
        rows.map((row) =>
          h(
            "tr",
            { key: row.index ?? row.name },
            row.cells.map((text) => h("td", {}, text)),
            h(
              "td",
              { class: "actions" },
              (keyType === "hash" || keyType === "zset") &&
                h(
                  "button",
                  {
                    type: "button",
                    class: "quiet",
                    "aria-label": `Edit ${display(row.name)}`,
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
                  "aria-label": `Remove ${display(row.name)}`,
                  onclick: () => post({ remove: [row.name] }, `Removed ${display(row.name)}.`),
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
      page.start !== "0" &&
        h("button", { type: "button", disabled: isBusy, onclick: () => go("0") }, "First page"),
      page.cursor !== null &&
        h("button", { type: "button", disabled: isBusy, onclick: () => go(page.cursor) }, "Next page"),
    ),
  ];
}
