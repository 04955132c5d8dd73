// Exact buckets: the partitions without a majority, and the owner and voters of one partition.

import { h } from "./elements.js";
import { readable } from "./names.js";
import { count, counted, listed } from "./units.js";

const RANGES_MAX = 40;

/** Each exact bucket of the overview, with its partitions that have no majority. */
export const buckets = (exact, all) => [
  h("h3", {}, "Strongly consistent buckets"),
  h(
    "ul",
    { class: "exact" },
    exact.map(({ bucket, without_majority: lacking }) =>
      h(
        "li",
        {},
        h("a", { href: `#/keys/${bucket}` }, readable(bucket)),
        lacking.length
          ? [
              " has ",
              h("span", { class: "error" }, "no majority"),
              ` in ${count(lacking.length)} of ${counted(all, "partition")}.`,
              lacking.length < all && h("p", { class: "note" }, ranges(lacking)),
            ]
          : " has a majority in every partition.",
      ),
    ),
  ),
];

/** Ascending numbers as "1, 4–7 and 9". */
function ranges(numbers) {
  const found = [];
  for (const number of numbers) {
    if (found.at(-1)?.last === number - 1) found.at(-1).last = number;
    else found.push({ first: number, last: number });
  }
  const text = ({ first, last }) => (first < last ? `${first}–${last}` : `${first}`);
  const shown = found.slice(0, RANGES_MAX).map(text);
  const more = found.slice(RANGES_MAX).reduce((sum, { first, last }) => sum + last - first + 1, 0);
  return listed(more ? [...shown, `${count(more)} more`] : shown);
}

const ballotOf = ({ number, node }) => (number ? `${number} of ${node}` : "none");

/** The member `exact` of an explanation, in words. */
export function ownership({ owner, ballot, voters }) {
  const [now, next] = voters.map(listed);
  return h(
    "p",
    {},
    owner
      ? `${owner} is the partition's leader, with ballot ${ballot.number}.`
      : h("span", { class: "error" }, "The partition has no leader."),
    !owner && ballot.number > 0 && ` The last ballot is ${ballotOf(ballot)}.`,
    now && ` The voters are ${now}${next ? `, changing to ${next}` : ""}.`,
  );
}

/** Rows on each replica's state of the partition. `row` makes a row, and `at` shows a stamp. */
export function stateRows(row, at) {
  const of = (cell) => (one) => (one.exact ? cell(one.exact) : "–");
  const position = ({ ballot, stamp }) =>
    h("span", { title: `timestamp ${stamp}` }, `ballot ${ballotOf(ballot)}, ${at(stamp)}`);
  const cells = {
    Consensus: (one) => `${one.role === "owner" ? "leader" : one.role}${one.is_voter ? "" : ", non-voting"}`,
    Condition: (one) => h("span", { class: one.condition !== "sound" && "warning" }, one.condition),
    Position: (one) => (one.position.ballot.number ? position(one.position) : "none"),
    Promised: (one) => ballotOf(one.promised),
  };
  return Object.entries(cells).map(([name, cell]) => row(name, of(cell)));
}
