// Finds the shard that a key belongs to.
//
// A shard refuses the key of another before it looks at the token, so the search needs no login.

import { h } from "./dom.js";
import { isRefusal, needsLogin, send } from "./gateway.js";
import { linkTo } from "./links.js";
import { keyspace } from "./session.js";
import { failure } from "./widgets.js";

const SHARDS_MAX = 256;

/** Whether a request has named a sharded keyspace, but no shard. @param {unknown} error */
export function needsShard(error) {
  return isRefusal(error, "the keyspace is sharded");
}

/** @param {unknown} error */
function isWrongShard(error) {
  return isRefusal(error, "belongs to another shard");
}

/** The shard of the open keyspace, such as users/3, or undefined if none admits the key. @param {Bytes} key */
export async function shardOf(key) {
  const [name] = keyspace.split("/");
  const request = { key: btoa(key), count_only: true, serializable: true };
  for (let number = 0; number < SHARDS_MAX; number++) {
    const shard = `${name}/${number}`;
    try {
      await send("kv/range", request, { keyspace: shard, isAnonymous: true });
      return shard;
    } catch (error) {
      if (!isWrongShard(error)) return needsLogin(error) ? shard : undefined;
    }
  }
  return undefined;
}

/** Returns a function that draws the failure of a request for a key. @param {unknown} error @param {Bytes} key @param {Int64} [revision] */
export async function failureFor(error, key, revision) {
  const shard = isWrongShard(error) && (await shardOf(key));
  if (!shard) return () => failure(error);
  const href = linkTo({ key, revision, keyspace: shard });
  return () =>
    h(
      "p",
      { class: "failure", role: "alert" },
      `This key belongs to the shard ${shard}. `,
      href && h("a", { href }, "Open it there"),
    );
}
