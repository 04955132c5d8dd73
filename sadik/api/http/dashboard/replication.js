// How many replicas keys have and how many of them a request waits for, in words.

import { counted, listed } from "./units.js";

/** Property `n` of a bucket: a number, or one for each site. */
export const replicationText = (n) =>
  typeof n === "number"
    ? counted(n, "replica")
    : `replicas in ${listed(Object.entries(n).map(([site, count]) => `${site} (${count})`))}`;

const QUORUMS = { local: "a majority in the local site", each: "a majority in each site" };

/** Property `r` or `w`: a number, one of the words above, or null for the default. */
const quorum = (setting) =>
  QUORUMS[setting] ?? (setting === null ? "a majority" : counted(setting, "replica"));

/** The replicas that requests wait for, as a sentence. */
export const quorumText = (r, w, isStrong) =>
  isStrong
    ? "The bucket is strongly consistent, so a majority confirms every reply."
    : `Read quorum: ${quorum(r)}. Write quorum: ${quorum(w)}.`;
