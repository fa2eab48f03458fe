// Schedules the console's background work. Every task ends with its signal.

const PAUSE_MS_MAX = 5000;

/** Ends early if the signal is aborted. @param {number} ms @param {AbortSignal} [signal] @returns {Promise<void>} */
export function delay(ms, signal) {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, signal?.aborted ? 0 : ms);
    signal?.addEventListener("abort", end);
  });
}

/**
 * Returns a function that requests a run of `task`. Runs never overlap, and every request is
 * followed by a run. They are at least `pauseMs` apart, and further if they are slow.
 * @param {() => Promise<void>} task @param {number} pauseMs @param {AbortSignal} signal
 */
export function throttled(task, pauseMs, signal) {
  let [isRunning, isWanted] = [false, false];
  return async () => {
    isWanted = true;
    if (isRunning) return;
    isRunning = true;
    try {
      while (isWanted && !signal.aborted) {
        isWanted = false;
        const start = performance.now();
        await task();
        await delay(Math.max(pauseMs, Math.min(performance.now() - start, PAUSE_MS_MAX)), signal);
      }
    } finally {
      isRunning = false;
    }
  };
}

/** Returns a function that aborts the signal that it last returned, and returns a new one. @param {AbortSignal} parent */
export function successiveSignals(parent) {
  let controller = new AbortController();
  return () => {
    controller.abort();
    controller = new AbortController();
    return AbortSignal.any([parent, controller.signal]);
  };
}
