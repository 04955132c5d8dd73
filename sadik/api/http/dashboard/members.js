// A node's state and its part of the keys, in the same words on every page.

import { h } from "./elements.js";
import { percent } from "./units.js";

/** A node's entry in the overview. The layout's `up` may be old, because the layout is rarely read. */
export const memberOf = (overview, node) =>
  overview.nodes.find((member) => member.node === node) ?? { state: "dead" };

/** Whether a node is up, and how many of its processes are. */
export function presence({ state, processes = [] }) {
  const up = processes.filter((process) => process.state === "alive").length;
  if (!up || processes.length === 1) return state === "alive" ? "up" : "down";
  return up === processes.length ? `up, ${up} processes` : `${up} of ${processes.length} processes up`;
}

/** The state that follows a node's name in a table. */
export const stateLabel = (member, remark = "") =>
  h("span", { class: `state ${member.state}` }, ` ${presence(member)}${remark}`);

/** The part of all keys of which a node of the layout holds a replica. */
export const keysHeld = ({ partitions }, layout) =>
  partitions === layout.partitions ? "all keys" : `${percent(partitions / layout.partitions)} of the keys`;
