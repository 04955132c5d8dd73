// Strongly consistent buckets ("exact" in the API): partitions without a majority, and a partition's leader.

import { h } from "./elements.js";
import { readable } from "./names.js";
import { count, counted, listed } from "./units.js";

const RANGES_MAX = 40;

/** Each strongly consistent bucket of the overview, with its partitions that have no majority. */
export const strongBuckets = (buckets, partitionCount) => [
  h("h3", {}, "Strongly consistent buckets"),
  h(
    "ul",
    { class: "exact" },
    buckets.map(({ bucket, without_majority: lacking }) =>
      h(
        "li",
        {},
        h("a", { href: `#/keys/${bucket}` }, readable(bucket)),
        lacking.length
          ? [
              " has ",
              h("span", { class: "error" }, "no majority"),
              ` in ${count(lacking.length)} of ${counted(partitionCount, "partition")}.`,
              lacking.length < partitionCount && h("p", { class: "note" }, ranges(lacking)),
            ]
          : " has a majority in every partition.",
      ),
    ),
  ),
];

/** Ascending numbers as "1, 4–7 and 9". */
function ranges(numbers) {
  const spans = [];
  for (const number of numbers) {
    if (spans.at(-1)?.last === number - 1) spans.at(-1).last = number;
    else spans.push({ first: number, last: number });
  }
  const text = ({ first, last }) => (first < last ? `${first}–${last}` : `${first}`);
  const shown = spans.slice(0, RANGES_MAX).map(text);
  const more = spans.slice(RANGES_MAX).reduce((sum, { first, last }) => sum + last - first + 1, 0);
  return listed(more ? [...shown, `${count(more)} more`] : shown);
}

const ballotOf = ({ number, node }) => (number ? `${number} of ${node}` : "none");

/** The member `exact` of an explanation, in words. */
export function leadership({ owner, ballot, voters }) {
  const [current, next] = voters.map(listed);
  return h(
    "p",
    {},
    owner
      ? `${owner} is the partition's leader, with ballot ${ballot.number}.`
      : h("span", { class: "error" }, "The partition has no leader."),
    !owner && ballot.number > 0 && ` The last ballot is ${ballotOf(ballot)}.`,
    current && ` The voters are ${current}${next ? `, changing to ${next}` : ""}.`,
  );
}

/** Rows on each replica's state of the partition. `row` makes a row, and `formatTime` formats a timestamp. */
export function stateRows(row, formatTime) {
  const ifKnown = (cell) => (replica) => (replica.exact ? cell(replica.exact) : "–");
  const position = ({ ballot, stamp }) =>
    h("span", { title: `timestamp ${stamp}` }, `ballot ${ballotOf(ballot)}, ${formatTime(stamp)}`);
  const cells = {
    Consensus: (replica) =>
      `${replica.role === "owner" ? "leader" : replica.role}${replica.is_voter ? "" : ", non-voting"}`,
    Condition: (replica) =>
      h("span", { class: replica.condition !== "sound" && "warning" }, replica.condition),
    Position: (replica) => (replica.position.ballot.number ? position(replica.position) : "none"),
    Promised: (replica) => ballotOf(replica.promised),
  };
  return Object.entries(cells).map(([name, cell]) => row(name, ifKnown(cell)));
}
