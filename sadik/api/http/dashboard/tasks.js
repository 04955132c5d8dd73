// Runs a view's requests, and shows their results unless the user has moved on.

import { failureMessage } from "./api.js";

/**
 * A function that runs an asynchronous task for a view with this state. `state.busy` is true meanwhile, `state.failure` says
 * what went wrong, and the result is merged into the state. It is dropped if `state.target` has changed.
 */
export const taskRunner = (state) => async (cluster, task) => {
  const { target } = state;
  Object.assign(state, { busy: true, failure: "" });
  const changes = {};
  try {
    Object.assign(changes, await task());
  } catch (error) {
    changes.failure = failureMessage(error);
  }
  if (state.target !== target) return;
  Object.assign(state, changes, { busy: false });
  cluster.draw();
};
