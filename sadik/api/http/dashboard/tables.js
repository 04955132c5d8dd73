// Tables whose rows become cards on a phone: each cell has the name of its column with it.
//
// A column is [heading, CSS class, function that renders its cell]. The first column is the row's header.

import { h } from "./elements.js";

export const head = (columns) =>
  h(
    "thead",
    {},
    h(
      "tr",
      {},
      columns.map(([name, type]) => h("th", { scope: "col", class: type || null }, name)),
    ),
  );

/** A row for `entry`, which has a `node` or a `name`. */
export const row = ([[, , nameCell], ...others], entry) =>
  h(
    "tr",
    { key: entry.node ?? entry.name },
    h("th", { scope: "row" }, nameCell(entry)),
    others.map(([name, type, cell]) =>
      h("td", { "data-label": typeof name === "string" && name, class: type || null }, cell(entry)),
    ),
  );

export const table = (columns, rows) =>
  h(
    "table",
    { class: "cards" },
    head(columns),
    h(
      "tbody",
      {},
      rows.map((entry) => row(columns, entry)),
    ),
  );
