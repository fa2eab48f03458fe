// Sends requests to a member's JSON gateway. Requests carry no cookies and follow no redirects.
// Paths are relative to the page, so a proxy may put a prefix before them.

import { credentials, keyspace } from "./session.js";

const TIMEOUT_MS = 10_000;
const UNAUTHENTICATED = 16;

/**
 * @typedef {object} Options
 * @property {string} [origin] Another member. The default is the one that serves the page.
 * @property {string} [keyspace] The default is the session's.
 * @property {string} [token] The default is the session's.
 * @property {boolean} [isAnonymous]
 * @property {number} [timeoutMs]
 * @property {number} [bytesMax] The largest response that is read.
 * @property {AbortSignal} [signal]
 */

/** A refusal by the member, or the lack of a response. */
export class GatewayError extends Error {
  /** @param {string} message @param {number} [code] The gRPC status code, if the member sent one. */
  constructor(message, code) {
    super(message);
    this.code = code;
  }
}

/** A response beyond `bytesMax`. */
export class TooLarge extends Error {
  message = "The response is too large for the console. Use corestone ctl.";
}

/** @param {unknown} error @param {string} reason A part of the member's message. */
export function isRefusal(error, reason) {
  return error instanceof GatewayError && error.message.includes(reason);
}

/** Whether a login would cure the error. @param {unknown} error */
export function needsLogin(error) {
  if (!(error instanceof GatewayError)) return false;
  const reasons = /invalid auth token|user name is empty|revision of auth store is old/;
  return error.code === UNAUTHENTICATED || reasons.test(error.message);
}

/** @param {unknown} cause @returns {never} */
function throwUnreachable(cause) {
  const isLate = cause instanceof DOMException && cause.name === "TimeoutError";
  throw new GatewayError(
    isLate ? "The member did not respond in time." : "The member cannot be reached.",
  );
}

/** @param {Response} response */
async function refusalOf(response) {
  const text = await response.text().catch(throwUnreachable);
  try {
    const body = JSON.parse(text);
    const { message, code } = body.message ? body : body.error;
    return new GatewayError(message, code);
  } catch {
    return new GatewayError(`HTTP status ${response.status}: ${text.slice(0, 200).trim()}`);
  }
}

/** Returns once the response has begun. @param {string} path @param {string} body @param {Options} options */
export async function open(path, body, options) {
  const headers = new Headers();
  const token = options.isAnonymous ? undefined : (options.token ?? credentials()?.token);
  const name = options.keyspace ?? keyspace;
  if (token) headers.set("authorization", token);
  if (name) headers.set("corestone-keyspace", name);
  const response = await fetch(`${options.origin || ".."}/v3/${path}`, {
    method: "POST",
    headers,
    body,
    signal: options.signal,
    credentials: "omit",
    redirect: "error",
  }).catch(throwUnreachable);
  if (!response.ok) throw await refusalOf(response);
  return response;
}

/**
 * @template {keyof Responses} Path
 * @param {Path} path @param {object} request @param {Options} options
 * @returns {Promise<Responses[Path]>}
 */
export async function send(path, request, options = {}) {
  const timeout = AbortSignal.timeout(options.timeoutMs ?? TIMEOUT_MS);
  const signal = options.signal ? AbortSignal.any([options.signal, timeout]) : timeout;
  const response = await open(path, JSON.stringify(request), { ...options, signal });
  if (!options.bytesMax) return response.json().catch(throwUnreachable);
  let bytesLeft = options.bytesMax;
  const limiter = new TransformStream({
    transform(chunk, output) {
      bytesLeft -= chunk.length;
      if (bytesLeft < 0) output.terminate();
      else output.enqueue(chunk);
    },
  });
  return new Response(response.body?.pipeThrough(limiter)).json().catch((cause) => {
    if (bytesLeft < 0) throw new TooLarge();
    throwUnreachable(cause);
  });
}
