// Waits for a condition that has no event.

import { setTimeout } from "node:timers/promises";

export const DEADLINE_MS = 30_000;

/** Returns the result of `check` once it no longer throws, or throws its error at the deadline. */
export async function eventually(check, waitMs = DEADLINE_MS) {
  const deadline = Date.now() + waitMs;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await setTimeout(50);
    }
  }
}
